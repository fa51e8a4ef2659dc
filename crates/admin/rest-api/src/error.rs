//! The error of a request, and its HTTP status.

use http_server::{Failure, JSON, Response};
use manage::ErrorKind;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;
use terminal::escape;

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
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Error {
    /// One of `not-found`, `exists`, `in-use`, `busy`, `no-space`, `no-quorum`, `invalid-input`, `unsupported`,
    /// `permission-denied`, `timed-out`, `cancelled`, `login` and `other`. More may be added.
    kind: &'static str,
    /// The cause and the next step, for people.
    message: String,
    #[serde(skip)]
    status: u16,
    /// The methods that the path has.
    #[serde(skip)]
    allowed: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct ErrorResponse {
    error: Error,
}

fn classify(kind: ErrorKind) -> (&'static str, u16) {
    match kind {
        ErrorKind::NotFound => ("not-found", 404),
        ErrorKind::Exists => ("exists", 409),
        ErrorKind::InUse => ("in-use", 409),
        ErrorKind::Busy => ("busy", 409),
        ErrorKind::Cancelled => ("cancelled", 409),
        ErrorKind::NoSpace => ("no-space", 507),
        ErrorKind::NoQuorum => ("no-quorum", 503),
        ErrorKind::InvalidInput => ("invalid-input", 422),
        ErrorKind::Unsupported => ("unsupported", 501),
        ErrorKind::PermissionDenied => ("permission-denied", 403),
        ErrorKind::TimedOut => ("timed-out", 504),
        _ => ("other", 500),
    }
}

impl Error {
    pub fn of(kind: ErrorKind, message: impl AsRef<str>) -> Error {
        let (kind, status) = classify(kind);
        Error { kind, status, message: escape::text(message.as_ref()).into(), allowed: None }
    }

    pub(crate) fn malformed(message: impl AsRef<str>) -> Error {
        Error { status: 400, ..Error::of(ErrorKind::InvalidInput, message) }
    }

    pub(crate) fn not_found(message: impl AsRef<str>) -> Error {
        Error::of(ErrorKind::NotFound, message)
    }

    pub(crate) fn overloaded(message: impl AsRef<str>) -> Error {
        Error { status: 503, ..Error::of(ErrorKind::Busy, message) }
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

    pub(crate) fn is(&self, kind: ErrorKind) -> bool {
        self.kind == classify(kind).0
    }
}

/// Unlike the commands, the web server has a sandbox.
const DIRECTORY_ADVICE: &str = "As a service, the web server may not use directories itself. Add the target as root with \
    `pstorage backup target add`, and check that this host runs its agent and the unit pstorage-backups";

impl From<manage::Error> for Error {
    fn from(error: manage::Error) -> Error {
        if error.is_directory_target_denied() {
            return Error::of(ErrorKind::PermissionDenied, format!("{error:#}. {DIRECTORY_ADVICE}"));
        }
        Error::of(error.kind(), name_fields(&format!("{error:#}")))
    }
}

/// Replaces the options that a message recommends with the fields of the same names. Quoted commands stay as they are.
fn name_fields(message: &str) -> String {
    let replace = |text: String, name: &&str| text.replace(&format!("--{name}"), &format!("`{name}`"));
    let parts = message.split('`').enumerate().map(|(index, part)| match index % 2 {
        0 => ["force", "from", "insecure", "iqn", "node", "resume"].iter().fold(part.into(), replace),
        _ => part.into(),
    });
    Vec::from_iter(parts).join("`").replace("AWS_CA_BUNDLE", "`ca_certificates`")
}

impl From<anyhow::Error> for Error {
    fn from(error: anyhow::Error) -> Error {
        manage::Error::from(error).into()
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Error {
        Error::of(ErrorKind::Other, format!("the server has failed: {error}"))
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
    fn from(error: Error) -> Response {
        let response =
            Response::new(error.status, JSON, format!("{}\n", json!(ErrorResponse { error: error.clone() })));
        match &error.allowed {
            Some(methods) => response.allowing(methods),
            None if error.status == 401 => response.with_header("WWW-Authenticate", "Bearer"),
            None if error.status == 503 || error.is(ErrorKind::Busy) => {
                response.with_header("Retry-After", RETRY_AFTER)
            }
            None => response,
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn advice_names_fields_instead_of_options() {
        let advice = super::name_fields("run `pstorage volume detach a--force --force`, or add --force");
        assert_eq!(advice, "run `pstorage volume detach a--force --force`, or add `force`");
    }
}
