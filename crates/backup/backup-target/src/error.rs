//! Why a target failed. No error contains a credential or a signed URL.

use std::{fmt, io};

#[derive(Debug, thiserror::Error)]
pub struct Error {
    /// The path or URL of the object, or the name of the invalid setting.
    pub subject: String,
    pub kind: ErrorKind,
    /// What an S3 server has said, if it has refused the request.
    pub reply: Option<Box<ServerReply>>,
}

impl Error {
    /// Garage and Backblaze B2 refuse an upload beyond a quota as they refuse one that is not permitted.
    pub fn may_be_quota(&self) -> bool {
        matches!(self.kind, ErrorKind::AccessDenied) && self.reply.as_ref().is_some_and(|reply| reply.is_to_upload)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.subject, self.kind)?;
        if self.may_be_quota() {
            f.write_str(", and whether the bucket has reached its quota")?;
        }
        let Some(reply) = &self.reply else { return Ok(()) };
        // These kinds have the status and the code in their own text.
        let is_repeated = matches!(self.kind, ErrorKind::Unavailable(_) | ErrorKind::Rejected { .. });
        let code = (!is_repeated).then(|| format!("HTTP status {} {}", reply.status, reply.code).trim_end().to_owned());
        let message = reply.message.as_ref().map(|message| format!("\"{message}\""));
        let region = reply.region.as_ref().filter(|_| matches!(self.kind, ErrorKind::WrongRegion));
        let region = region.map(|region| format!("the bucket's region is {region}"));
        let details = Vec::from_iter([code, message, region].into_iter().flatten());
        if details.is_empty() { Ok(()) } else { write!(f, " ({})", details.join(", ")) }
    }
}

/// The parts of an S3 server's refusal that are safe to show.
#[derive(Clone, Debug, Default)]
pub struct ServerReply {
    pub status: u16,
    /// Empty if the reply has none.
    pub code: String,
    pub message: Option<String>,
    pub region: Option<String>,
    /// The value of the header `Retry-After`.
    pub retry_after: Option<std::time::Duration>,
    pub is_to_upload: bool,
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
        "the object is archived; restore the objects under data/ from their storage class with the \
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
    #[error(
        "the server does not speak TLS on this port; if it expects plain HTTP, its address must start with http://"
    )]
    NotTls,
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
        Error { subject: subject.to_string(), kind: self, reply: None }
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
