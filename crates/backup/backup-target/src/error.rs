//! Why a target failed. No error contains a credential or a signed URL.

use std::io;

#[derive(Debug, thiserror::Error)]
#[error("{subject}: {kind}")]
pub struct Error {
    /// The path or URL of the object, or the name of the invalid setting.
    pub subject: String,
    pub kind: ErrorKind,
}

#[derive(Debug, thiserror::Error)]
pub enum ErrorKind {
    #[error("the object does not exist")]
    NotFound,
    #[error("the object already exists")]
    AlreadyExists,
    #[error("the object ends before the requested range does")]
    OutOfRange,
    #[error("the object or listing exceeds the size limit")]
    TooLarge,
    #[error("the name must be a relative path of letters, digits, `.`, `_` and `-`")]
    InvalidName,
    #[error("{0}")]
    InvalidSetting(&'static str),
    #[error("the target directory does not exist; create it, or mount its file system")]
    MissingDirectory,
    #[error("the directory no longer holds the repository that was opened; mount its file system, and try again")]
    Replaced,
    #[error("the bucket does not exist; create it, or correct its name")]
    MissingBucket,
    #[error("the bucket is in another region or at another endpoint; check AWS_REGION and AWS_ENDPOINT_URL")]
    WrongRegion,
    #[error("the credential has expired; renew the access key or the session token")]
    ExpiredCredential,
    #[error("the server rejected the credential; check the access key, the secret key and the session token")]
    WrongCredential,
    #[error("access denied; check the permissions on the target")]
    AccessDenied,
    #[error(
        "the object is archived (InvalidObjectState); restore the objects under data/ from their storage class with the \
         provider's tools, and exclude them from the bucket's lifecycle rules"
    )]
    Archived,
    /// `seconds` is positive if this host is ahead, and absent if the server did not reveal the difference.
    #[error("the clocks of this host and the server differ {}; synchronise both with NTP", describe_skew(*.seconds))]
    ClockSkew { seconds: Option<i64> },
    #[error("the target is full; add space or raise its quota")]
    Full,
    #[error("TLS failed: {0}; if the server uses a private CA, give its certificate with AWS_CA_BUNDLE")]
    Tls(String),
    #[error("the proxy rejected its user name or password; check HTTPS_PROXY or HTTP_PROXY")]
    WrongProxyCredential,
    /// A failure that may pass. A write or deletion may have taken effect, or may still do so.
    #[error("the server is unavailable: {0}")]
    Unavailable(String),
    #[error("the server rejected the request with HTTP status {}", describe_status(*.status, .code))]
    Rejected { status: u16, code: String },
    #[error("invalid S3 reply: {0}")]
    InvalidReply(&'static str),
    #[error("{0}")]
    Io(io::Error),
}

impl ErrorKind {
    pub fn at(self, subject: impl ToString) -> Error {
        Error { subject: subject.to_string(), kind: self }
    }
}

impl From<io::Error> for ErrorKind {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::NotFound => Self::NotFound,
            io::ErrorKind::UnexpectedEof => Self::OutOfRange,
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::Full,
            io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => Self::AccessDenied,
            _ => Self::Io(error),
        }
    }
}

fn describe_skew(seconds: Option<i64>) -> String {
    seconds.map_or("too much".into(), |seconds| format!("by {} seconds", seconds.unsigned_abs()))
}

fn describe_status(status: u16, code: &str) -> String {
    match (status, code) {
        // This is how servers answer plain HTTP on a TLS port.
        (400, "") => "400; if the server expects TLS, its address must start with https://".into(),
        (_, "") => status.to_string(),
        _ => format!("{status} {code}"),
    }
}
