//! A target in an S3 bucket. It uses only `PutObject`, `GetObject`, `ListObjectsV2` and `DeleteObject`.

mod agent;
mod client;
mod config;
mod failure;
mod xml;

pub use client::RetryObserver;
pub use config::{Addressing, Credentials, S3Config};

use crate::{Error, ErrorKind, MAX_LISTED_OBJECTS, Object, RequestCounts, Target, name};
use client::{Client, Reply, Request};
use failure::Failure;
use md5::{Digest, Md5};
use rusty_s3::Method;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

const MAX_PAGE_BYTES: usize = 16 << 20;
const MAX_PAGES: usize = 50_000;

pub struct S3 {
    client: Client,
    /// Empty, or ends in a slash.
    prefix: String,
    has_conditional_writes: AtomicBool,
    read_patience_ms: AtomicU64,
}

impl S3 {
    /// Checks the settings without sending a request.
    pub fn new(config: S3Config) -> Result<Self, Error> {
        let mut prefix = config.prefix.trim_matches('/').to_string();
        if !prefix.is_empty() {
            name::check_prefix(&prefix).map_err(|kind| kind.at("S3 prefix"))?;
            prefix.push('/');
        }
        Ok(Self {
            client: Client::new(config)?,
            prefix,
            has_conditional_writes: AtomicBool::new(true),
            read_patience_ms: AtomicU64::new(0),
        })
    }

    pub fn with_observer(mut self, observer: impl RetryObserver + 'static) -> Self {
        self.client.observer = Some(Box::new(observer));
        self
    }

    fn access<T>(&self, name: &str, action: impl FnOnce(&str) -> Result<T, Failure>) -> Result<T, Error> {
        let key = format!("{}{name}", self.prefix);
        name::check(name).map_err(Failure::from).and_then(|()| action(&key)).map_err(|Failure { kind, reply }| Error {
            subject: format!("{}{key}", self.client.bucket_url),
            kind,
            reply,
        })
    }

    fn list_page(&self, prefix: &str, token: Option<&str>) -> Result<xml::Page, Failure> {
        let mut query = Vec::from_iter(token.map(|token| ("continuation-token", token)));
        query.extend([("list-type", "2"), ("prefix", prefix)]);
        let request = Request { query: &query, max_reply_bytes: MAX_PAGE_BYTES, ..Request::new(Method::Get, "") };
        self.client.call(&request, |reply| match reply.excessive_skew {
            // Taking a lock needs a listing, so a host with a wrong clock cannot get one.
            Some(seconds) => Err(ErrorKind::ClockSkew { seconds: Some(seconds) }),
            None => xml::parse_page(&reply.body).ok_or_else(|| ErrorKind::Unavailable("invalid S3 listing".into())),
        })
    }
}

impl Target for S3 {
    fn create(&self, name: &str, data: &[u8]) -> Result<(), Error> {
        // The signature does not cover the body, and buckets with Object Lock require a checksum.
        let digest = data_encoding::BASE64.encode(&Md5::digest(data));
        let checksum = ("content-md5", digest.as_str());
        self.access(name, |key| {
            let put = |headers: &[(&str, &str)]| {
                self.client.call(&Request { headers, body: data, ..Request::new(Method::Put, key) }, |_| Ok(()))
            };
            if self.has_conditional_writes.load(Relaxed) {
                match put(&[checksum, ("if-none-match", "*")]) {
                    // Backblaze B2 sends that code with status 501, and Alibaba OSS with 400.
                    Err(Failure { kind: ErrorKind::Rejected { status, code }, .. })
                        if status == 501 || code == "NotImplemented" =>
                    {
                        self.has_conditional_writes.store(false, Relaxed)
                    }
                    result => return result,
                }
            }
            put(&[checksum])
        })?;
        self.client.counter.lock().bytes_written += data.len() as u64;
        Ok(())
    }

    fn read(&self, name: &str, limit: usize) -> Result<Vec<u8>, Error> {
        let reply = self.access(name, |key| {
            self.client.call(&Request { max_reply_bytes: limit, ..Request::new(Method::Get, key) }, Ok)
        })?;
        self.client.counter.lock().bytes_read += reply.body.len() as u64;
        Ok(reply.body)
    }

    fn read_range(&self, name: &str, offset: u64, length: usize) -> Result<Vec<u8>, Error> {
        if length == 0 {
            return Ok(Vec::new());
        }
        let data = self.access(name, |key| {
            let last = offset.checked_add(length as u64 - 1).ok_or(ErrorKind::OutOfRange)?;
            let range = format!("bytes={offset}-{last}");
            let headers = [("range", range.as_str())];
            let patience = Duration::from_millis(self.read_patience_ms.load(Relaxed));
            let request =
                Request { headers: &headers, max_reply_bytes: length, patience, ..Request::new(Method::Get, key) };
            match self.client.call(&request, |reply| decode_range(reply, offset, length)) {
                Err(Failure { kind: ErrorKind::TooLarge, .. }) => Err(WRONG_RANGE.into()),
                result => result,
            }
        })?;
        self.client.counter.lock().bytes_read += length as u64;
        Ok(data)
    }

    fn list(&self, directory: &str) -> Result<Vec<Object>, Error> {
        self.access(directory, |key| {
            let prefix = format!("{key}/");
            let (mut objects, mut token) = (Vec::new(), None);
            for _ in 0..MAX_PAGES {
                let page = self.list_page(&prefix, token.as_deref())?;
                // Some tools represent a directory by an object whose key ends in a slash.
                for object in page.objects.iter().filter(|object| !object.name.ends_with('/')) {
                    if !object.name.starts_with(&prefix) {
                        return Err(
                            ErrorKind::InvalidReply("the listing has a key outside the requested prefix").into()
                        );
                    }
                    objects.push(Object { name: object.name[self.prefix.len()..].into(), ..*object });
                }
                match page.next_token {
                    _ if objects.len() > MAX_LISTED_OBJECTS => break,
                    None => return Ok(objects),
                    next if next == token => return Err(ErrorKind::InvalidReply("the listing does not advance").into()),
                    next => token = next,
                }
            }
            Err(ErrorKind::TooLarge.into())
        })
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        self.access(name, |key| match self.client.call(&Request::new(Method::Delete, key), |_| Ok(())) {
            Err(Failure { kind: ErrorKind::NotFound, .. }) => Ok(()),
            result => result,
        })
    }

    fn set_read_patience(&self, patience: Duration) {
        self.read_patience_ms.store(patience.as_millis().try_into().unwrap_or(u64::MAX), Relaxed);
    }

    fn is_versioned(&self) -> bool {
        self.client.is_versioned.load(Relaxed)
    }

    fn request_counts(&self) -> RequestCounts {
        *self.client.counter.lock()
    }
}

const WRONG_RANGE: ErrorKind = ErrorKind::InvalidReply("the server did not return the requested range");

/// Distinguishes a short object, which is permanent, from a short reply, which is worth a retry.
fn decode_range(reply: Reply, offset: u64, length: usize) -> Result<Vec<u8>, ErrorKind> {
    let parse = |header: &str| {
        let (range, size) = header.strip_prefix("bytes ")?.split_once('/')?;
        Some((range.split_once('-')?.0.parse::<u64>().ok()?, size.parse::<u64>().ok()?))
    };
    let (first, size) = match &reply.content_range {
        Some(header) => parse(header).ok_or(WRONG_RANGE)?,
        None => (0, reply.body.len() as u64),
    };
    if size.saturating_sub(offset) < length as u64 {
        Err(ErrorKind::OutOfRange)
    } else if first != offset {
        Err(WRONG_RANGE)
    } else if reply.body.len() < length {
        Err(ErrorKind::Unavailable("the reply was truncated".into()))
    } else {
        Ok(reply.body)
    }
}
