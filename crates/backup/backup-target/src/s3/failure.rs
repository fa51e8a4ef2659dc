//! Classifies failed requests by status, error code and error type.

use crate::{ErrorKind, Secret};
use jiff::Timestamp;
use std::io::ErrorKind::{BrokenPipe, ConnectionReset};

/// Stricter than Amazon's 15 minutes, because the repository's locks expire by the clocks of their holders.
const MAX_SKEW_SECONDS: i64 = 300;

/// Returns how far this host's clock is ahead of the `Date` header of a reply, if that exceeds the limit.
pub fn excessive_skew(date: &str, sent: Timestamp) -> Option<i64> {
    let server = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(date).ok()?;
    // The server read its clock at some point between the request and now.
    let local = server.max(sent).min(Timestamp::now());
    Some(local.as_second() - server.as_second()).filter(|seconds| seconds.abs() > MAX_SKEW_SECONDS)
}

/// MinIO reports an expired session token as an invalid one. Its tokens are JSON Web Tokens, which state when they expire.
pub fn has_expired(token: &Secret) -> bool {
    let expiry = || {
        let claims = data_encoding::BASE64URL_NOPAD.decode(token.expose().split('.').nth(1)?.as_bytes()).ok()?;
        let (_, rest) = str::from_utf8(&claims).ok()?.split_once("\"exp\":")?;
        rest.split([',', '}']).next()?.trim().parse::<i64>().ok()
    };
    expiry().is_some_and(|seconds| seconds <= Timestamp::now().as_second())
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
        (408 | 429 | 500 | 502..=504, _)
        | (_, "RequestTimeout" | "BadDigest" | "IncompleteBody" | "ConditionalRequestConflict" | "OperationAborted") => {
            ErrorKind::Unavailable(format!("HTTP status {status} {code}"))
        }
        _ => ErrorKind::Rejected { status, code },
    }
}

pub fn from_transport(error: ureq::Error, has_proxy: bool, is_large_upload: bool) -> ErrorKind {
    use ureq::Error as Http;
    let route = if has_proxy { ", through the proxy" } else { "" };
    match error {
        Http::BodyExceedsLimit(_) => ErrorKind::TooLarge,
        Http::Tls(reason) => ErrorKind::Tls(reason.into()),
        Http::Rustls(error) => ErrorKind::Tls(error.to_string()),
        // A server whose disk fills up during an upload replies and closes the connection, and the reply can get lost.
        Http::Io(error) if is_large_upload && matches!(error.kind(), ConnectionReset | BrokenPipe) => {
            ErrorKind::Unavailable(format!("{error}{route}; check whether the target is full"))
        }
        Http::Io(error) => match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
            Some(rustls::Error::DecryptError) | None => ErrorKind::Unavailable(format!("{error}{route}")),
            Some(error) => ErrorKind::Tls(error.to_string()),
        },
        Http::ConnectProxyFailed(reason) if reason.contains("responded 407") => ErrorKind::WrongProxyCredential,
        Http::Timeout(_) | Http::HostNotFound | Http::ConnectionFailed | Http::ConnectProxyFailed(_) => {
            ErrorKind::Unavailable(format!("{error}{route}"))
        }
        // The messages of the remaining errors may quote the signed URL.
        _ => ErrorKind::Unavailable("HTTP protocol error".into()),
    }
}
