//! The error of an operation.

use manage::ErrorKind;
use schemars::JsonSchema;
use serde::Serialize;
use terminal::escape;

/// Like [`ErrorKind`], but it also tells apart the failures that occur before an operation starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    Kind(ErrorKind),
    /// The input does not match its type.
    Malformed,
    /// Too many operations are running.
    Overloaded,
}

impl Cause {
    pub fn kind(self) -> ErrorKind {
        match self {
            Cause::Kind(kind) => kind,
            Cause::Malformed => ErrorKind::InvalidInput,
            Cause::Overloaded => ErrorKind::Busy,
        }
    }

    /// Returns the name that programs see.
    pub fn name(self) -> &'static str {
        match self.kind() {
            ErrorKind::NotFound => "not-found",
            ErrorKind::Exists => "exists",
            ErrorKind::InUse => "in-use",
            ErrorKind::Busy => "busy",
            ErrorKind::Cancelled => "cancelled",
            ErrorKind::NoSpace => "no-space",
            ErrorKind::NoQuorum => "no-quorum",
            ErrorKind::InvalidInput => "invalid-input",
            ErrorKind::Unsupported => "unsupported",
            ErrorKind::PermissionDenied => "permission-denied",
            ErrorKind::TimedOut => "timed-out",
            _ => "other",
        }
    }
}

/// Why a request has failed.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Error {
    /// One of `not-found`, `exists`, `in-use`, `busy`, `no-space`, `no-quorum`, `invalid-input`, `unsupported`,
    /// `permission-denied`, `timed-out`, `cancelled`, `login` and `other`. More may be added.
    kind: &'static str,
    /// The cause and the next step, for people.
    message: String,
    #[serde(skip)]
    cause: Cause,
}

impl Error {
    fn new(cause: Cause, message: &str) -> Error {
        Error { kind: cause.name(), message: escape::text(message).into(), cause }
    }

    pub fn of(kind: ErrorKind, message: impl AsRef<str>) -> Error {
        Error::new(Cause::Kind(kind), message.as_ref())
    }

    pub fn malformed(message: impl AsRef<str>) -> Error {
        Error::new(Cause::Malformed, message.as_ref())
    }

    pub(crate) fn not_found(message: impl AsRef<str>) -> Error {
        Error::of(ErrorKind::NotFound, message)
    }

    pub(crate) fn overloaded(message: impl AsRef<str>) -> Error {
        Error::new(Cause::Overloaded, message.as_ref())
    }

    pub fn cause(&self) -> Cause {
        self.cause
    }

    pub fn message(&self) -> &str {
        &self.message
    }

    pub(crate) fn is(&self, kind: ErrorKind) -> bool {
        self.cause.kind() == kind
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

#[cfg(test)]
mod tests {
    #[test]
    fn advice_names_fields_instead_of_options() {
        let advice = super::name_fields("run `pstorage volume detach a--force --force`, or add --force");
        assert_eq!(advice, "run `pstorage volume detach a--force --force`, or add `force`");
    }
}
