//! Classifies failed requests by status, error code and error type.

use crate::{Credentials, ErrorKind, ServerReply};
use jiff::Timestamp;
use std::io::ErrorKind::{BrokenPipe, ConnectionReset};

/// Stricter than Amazon's 15 minutes, because the repository's locks expire by the clocks of their holders.
const MAX_SKEW_SECONDS: i64 = 300;
const MAX_MESSAGE_BYTES: usize = 300;
const MAX_WORD_BYTES: usize = 120;

/// Returns how far this host's clock is ahead of the `Date` header of a reply, if that exceeds the limit.
pub fn excessive_skew(date: &str, sent: Timestamp) -> Option<i64> {
    let server = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(date).ok()?;
    // The server read its clock at some point between the request and now.
    let local = server.max(sent).min(Timestamp::now());
    Some(local.as_second() - server.as_second()).filter(|seconds| seconds.abs() > MAX_SKEW_SECONDS)
}

/// A failed request.
pub struct Failure {
    pub kind: ErrorKind,
    pub reply: Option<Box<ServerReply>>,
}

impl From<ErrorKind> for Failure {
    fn from(kind: ErrorKind) -> Failure {
        Failure { kind, reply: None }
    }
}

/// Returns a server's message as one short line, unless it may quote a credential or the signed request.
pub fn safe_message(message: &str, credentials: &Credentials) -> Option<String> {
    let secrets = [&credentials.access_key, &credentials.secret_key].into_iter().chain(&credentials.session_token);
    let lower = message.to_lowercase();
    let is_quoting = lower.contains("x-amz-")
        || lower.contains("signature=")
        || secrets.into_iter().any(|secret| message.contains(secret.expose()));
    let words = Vec::from_iter(message.split_whitespace());
    // An encoded token is one long word.
    let is_plain = words.iter().all(|word| word.len() <= MAX_WORD_BYTES && word.bytes().all(|b| b.is_ascii_graphic()));
    (!is_quoting && is_plain && !words.is_empty()).then(|| words.join(" ").chars().take(MAX_MESSAGE_BYTES).collect())
}

pub fn from_reply(status: u16, code: String, skew: Option<i64>, is_upload: bool) -> ErrorKind {
    match (status, code.as_str()) {
        (_, "NoSuchBucket") => ErrorKind::MissingBucket,
        (_, "NoSuchKey") => ErrorKind::NotFound,
        (_, "InvalidObjectState") => ErrorKind::Archived,
        (_, "ExpiredToken" | "TokenRefreshRequired") => ErrorKind::ExpiredCredential,
        (_, "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "InvalidToken" | "InvalidTokenId") => {
            ErrorKind::WrongCredential
        }
        (507, _) | (_, "QuotaExceeded" | "XMinioStorageFull" | "XMinioAdminBucketQuotaExceeded") => ErrorKind::Full,
        (_, "RequestTimeTooSkewed") => ErrorKind::ClockSkew { seconds: skew },
        (301 | 307, _) | (_, "AuthorizationQueryParametersError" | "AuthorizationHeaderMalformed") => {
            ErrorKind::WrongRegion
        }
        // A signed URL outside its period of validity gets the same code as a missing permission.
        (400 | 403, _) if skew.is_some() => ErrorKind::ClockSkew { seconds: skew },
        (401 | 403, _) => ErrorKind::AccessDenied,
        (407, _) => ErrorKind::WrongProxyCredential,
        (412, _) => ErrorKind::AlreadyExists,
        (416, _) => ErrorKind::OutOfRange,
        // SeaweedFS and MinIO use these general codes when a disk fills up during an upload.
        (_, "InternalError" | "IncompleteBody") if is_upload => {
            ErrorKind::Unavailable(format!("HTTP status {status} {code}; check whether the target is full"))
        }
        // Cloudflare and other proxies use the statuses from 520 on.
        (408 | 429 | 500 | 502..=504 | 509 | 520..=599, _)
        | (
            _,
            "SlowDown"
            | "RequestTimeout"
            | "BadDigest"
            | "IncompleteBody"
            | "ConditionalRequestConflict"
            | "OperationAborted",
        ) => ErrorKind::Unavailable(format!("HTTP status {status} {code}")),
        _ => ErrorKind::Rejected { status, code },
    }
}

pub fn from_transport(error: ureq::Error, has_proxy: bool, is_large_upload: bool) -> ErrorKind {
    use ureq::Error as Http;
    let route = if has_proxy { ", through the proxy" } else { "" };
    match error {
        Http::BodyExceedsLimit(_) => ErrorKind::TooLarge,
        Http::Tls(reason) => ErrorKind::Tls(reason.into()),
        Http::Rustls(error) => from_tls(&error),
        // A server whose disk fills up during an upload replies and closes the connection, and the reply can get lost.
        Http::Io(error) if is_large_upload && matches!(error.kind(), ConnectionReset | BrokenPipe) => {
            ErrorKind::Unavailable(format!("{error}{route}; check whether the target is full"))
        }
        Http::Io(error) => match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
            Some(rustls::Error::DecryptError) | None => ErrorKind::Unavailable(format!("{error}{route}")),
            Some(error) => from_tls(error),
        },
        Http::ConnectProxyFailed(reason) if reason.contains("responded 407") => ErrorKind::WrongProxyCredential,
        Http::Timeout(_) | Http::HostNotFound | Http::ConnectionFailed | Http::ConnectProxyFailed(_) => {
            ErrorKind::Unavailable(format!("{error}{route}"))
        }
        // The messages of the remaining errors may quote the signed URL.
        _ => ErrorKind::Unavailable("HTTP protocol error".into()),
    }
}

fn from_tls(error: &rustls::Error) -> ErrorKind {
    match error {
        rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType) => ErrorKind::NotTls,
        _ => ErrorKind::Tls(error.to_string()),
    }
}
