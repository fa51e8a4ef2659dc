//! The HTTP status and the response of an error.

use http_server::{Failure, JSON, Response};
use manage::ErrorKind;
use operations::Cause;
use schemars::JsonSchema;
use serde_json::json;

/// In seconds.
const RETRY_AFTER: &str = "2";

/// Each status of an error, with its kinds and its meaning.
pub(crate) const STATUSES: [(u16, &str); 14] = [
    (400, "`invalid-input`: the request does not match this document."),
    (401, "`login`: the token is missing, wrong or revoked."),
    (
        403,
        "`permission-denied`: the role, the scope or the server's key does not allow it, or it is from another host without TLS.",
    ),
    (404, "`not-found`: a named object does not exist."),
    (409, "`exists`: the name is taken. `in-use`: it is attached, or another object depends on it. `busy`: try again."),
    (411, "`invalid-input`: a JSON body needs a `Content-Length`."),
    (413, "`invalid-input`: the JSON body exceeds 16 KiB."),
    (422, "`invalid-input`: the request does not fit the object."),
    (431, "`invalid-input`: the headers exceed 16 KiB."),
    (500, "`other`: no other kind applies."),
    (501, "`unsupported`: the servers' release or the feature level lacks the operation."),
    (503, "`no-quorum`: the cluster has no leader. `busy`: too many requests are running. Try again."),
    (504, "`timed-out`: the time limit has passed. The change may still take effect."),
    (507, "`no-space`: the cluster, a quota or a snapshot store has too little space."),
];

/// Why a request has failed.
#[derive(Clone, Debug)]
pub struct Error {
    status: u16,
    kind: &'static str,
    message: String,
    /// The methods that the path has.
    allowed: Option<String>,
}

#[derive(JsonSchema)]
pub(crate) struct ErrorResponse {
    #[expect(dead_code, reason = "the type only describes the response")]
    error: operations::Error,
}

fn status_of(cause: Cause) -> u16 {
    match cause {
        Cause::Malformed => 400,
        Cause::Overloaded | Cause::Kind(ErrorKind::NoQuorum) => 503,
        Cause::Kind(ErrorKind::NotFound) => 404,
        Cause::Kind(ErrorKind::Exists | ErrorKind::InUse | ErrorKind::Busy | ErrorKind::Cancelled) => 409,
        Cause::Kind(ErrorKind::NoSpace) => 507,
        Cause::Kind(ErrorKind::InvalidInput) => 422,
        Cause::Kind(ErrorKind::Unsupported) => 501,
        Cause::Kind(ErrorKind::PermissionDenied) => 403,
        Cause::Kind(ErrorKind::TimedOut) => 504,
        Cause::Kind(_) => 500,
    }
}

impl Error {
    pub fn of(kind: ErrorKind, message: impl AsRef<str>) -> Error {
        operations::Error::of(kind, message).into()
    }

    pub(crate) fn malformed(message: impl AsRef<str>) -> Error {
        operations::Error::malformed(message).into()
    }

    pub fn wrong_method(allowed: &str) -> Error {
        Error { status: 405, allowed: Some(allowed.into()), ..Error::malformed(format!("use one of {allowed}")) }
    }

    pub fn status(&self) -> u16 {
        self.status
    }

    pub fn message(&self) -> &str {
        &self.message
    }
}

impl From<operations::Error> for Error {
    fn from(error: operations::Error) -> Error {
        let cause = error.cause();
        Error { status: status_of(cause), kind: cause.name(), message: error.message().into(), allowed: None }
    }
}

impl From<Failure> for Error {
    fn from(Failure { status, message, .. }: Failure) -> Error {
        let kind = match status {
            401 => return Error { kind: "login", status, message, allowed: None },
            403 => ErrorKind::PermissionDenied,
            400..500 => ErrorKind::InvalidInput,
            503 => ErrorKind::Busy,
            504 => ErrorKind::TimedOut,
            _ => ErrorKind::Other,
        };
        Error { status, ..Error::of(kind, message) }
    }
}

impl From<Error> for Response {
    fn from(Error { status, kind, message, allowed }: Error) -> Response {
        let body = json!({ "error": { "kind": kind, "message": message } });
        let response = Response::new(status, JSON, format!("{body}\n"));
        let is_busy = kind == Cause::Kind(ErrorKind::Busy).name();
        match allowed {
            Some(methods) => response.allowing(&methods),
            None if status == 401 => response.with_header("WWW-Authenticate", "Bearer"),
            None if status == 503 || is_busy => response.with_header("Retry-After", RETRY_AFTER),
            None => response,
        }
    }
}
