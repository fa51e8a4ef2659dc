//! Signs, sends, counts and retries S3 requests.

use super::failure::Failure;
use super::{S3Config, agent, failure, xml};
use crate::counts::Counter;
use crate::{Error, ErrorKind, ServerReply};
use jiff::Timestamp;
use rusty_s3::Method;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use url::Url;

const SIGNATURE_SECONDS: u64 = 900;
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);
/// The longest delay that a server can ask for.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(60);
const CANCELLATION_INTERVAL: Duration = Duration::from_millis(100);

/// Learns of requests that will be repeated, and can end the retries.
pub trait RetryObserver: Send + Sync {
    fn on_retry(&self, cause: &ErrorKind);
    /// While this holds, a request fails with its last error instead of being repeated.
    fn is_cancelled(&self) -> bool;
}
const MAX_ERROR_BYTES: usize = 64 << 10;
/// A server that rejects a large upload closes the connection, which would hide its reason. From this size on, the client
/// therefore waits for `100 Continue`.
const EXPECT_CONTINUE_BYTES: usize = 128 << 10;

pub struct Request<'a> {
    pub method: Method,
    /// Empty for a listing.
    pub key: &'a str,
    /// Sorted by name, as the signature requires.
    pub query: &'a [(&'a str, &'a str)],
    /// In lower case and sorted by name.
    pub headers: &'a [(&'a str, &'a str)],
    pub body: &'a [u8],
    pub max_reply_bytes: usize,
    pub patience: Duration,
}

impl<'a> Request<'a> {
    pub fn new(method: Method, key: &'a str) -> Self {
        Self {
            method,
            key,
            query: &[],
            headers: &[],
            body: &[],
            max_reply_bytes: MAX_ERROR_BYTES,
            patience: Duration::ZERO,
        }
    }
}

/// A reply with a 2xx status.
pub struct Reply {
    pub body: Vec<u8>,
    pub content_range: Option<String>,
    pub excessive_skew: Option<i64>,
}

pub struct Client {
    pub observer: Option<Box<dyn RetryObserver>>,
    config: S3Config,
    agent: ureq::Agent,
    pub bucket_url: Url,
    pub counter: Counter,
    pub is_versioned: AtomicBool,
}

impl Client {
    pub fn new(config: S3Config) -> Result<Self, Error> {
        let bucket_url = config.bucket_url()?;
        let agent = agent::build(&config, bucket_url.scheme() == "https")?;
        Ok(Self {
            config,
            agent,
            bucket_url,
            counter: Counter::default(),
            observer: None,
            is_versioned: AtomicBool::new(false),
        })
    }

    /// Repeats the request while it or `decode` fails with [`ErrorKind::Unavailable`], up to the configured limit and for at least
    /// the request's patience.
    pub fn call<T>(&self, request: &Request, decode: impl Fn(Reply) -> Result<T, ErrorKind>) -> Result<T, Failure> {
        let (started, mut delay, mut attempt) = (Instant::now(), self.config.retry_delay, 0);
        loop {
            let result = self.send(request).and_then(|reply| Ok(decode(reply)?));
            let may_retry = attempt < self.config.retries || started.elapsed() < request.patience;
            let failure = match result {
                Err(failure) if may_retry && matches!(failure.kind, ErrorKind::Unavailable(_)) => failure,
                result => return result,
            };
            // Jitter keeps parallel uploads from retrying in step.
            let percent = 50 + (RandomState::new().hash_one(attempt) % 51) as u32;
            let requested = failure.reply.as_ref().and_then(|reply| reply.retry_after).unwrap_or_default();
            self.wait_for_retry((delay / 100 * percent).max(requested.min(MAX_RETRY_AFTER)), failure)?;
            self.counter.lock().retries += 1;
            delay = delay.saturating_mul(2).min(MAX_RETRY_DELAY);
            attempt = attempt.saturating_add(1);
        }
    }

    /// Fails with `cause` if the observer cancels.
    fn wait_for_retry(&self, mut remaining: Duration, cause: Failure) -> Result<(), Failure> {
        self.observer.iter().for_each(|observer| observer.on_retry(&cause.kind));
        while !self.observer.as_ref().is_some_and(|observer| observer.is_cancelled()) {
            if remaining.is_zero() {
                return Ok(());
            }
            std::thread::sleep(remaining.min(CANCELLATION_INTERVAL));
            remaining = remaining.saturating_sub(CANCELLATION_INTERVAL);
        }
        Err(cause)
    }

    fn send(&self, request: &Request) -> Result<Reply, Failure> {
        match request.method {
            Method::Put => self.counter.lock().writes += 1,
            Method::Delete => self.counter.lock().deletions += 1,
            _ if request.key.is_empty() => self.counter.lock().listings += 1,
            _ => self.counter.lock().reads += 1,
        }
        let from_transport = |error| {
            failure::from_transport(error, self.config.proxy.is_some(), request.body.len() >= EXPECT_CONTINUE_BYTES)
        };
        let sent = Timestamp::now();
        let mut response = self.exchange(request, &self.sign(request, sent)?).map_err(from_transport)?;
        let header = |name: &str| response.headers().get(name).and_then(|value| value.to_str().ok());
        let excessive_skew = header("date").and_then(|date| failure::excessive_skew(date, sent));
        let content_range = header("content-range").map(String::from);
        let region = header("x-amz-bucket-region").filter(|region| xml::is_word(region)).map(String::from);
        let retry_after = header("retry-after").and_then(|seconds| seconds.parse().ok()).map(Duration::from_secs);
        // A version id proves nothing, because some servers send one without keeping old versions.
        if matches!(request.method, Method::Delete) && header("x-amz-delete-marker") == Some("true") {
            self.is_versioned.store(true, Relaxed);
        }
        let status = response.status();
        let limit = if status.is_success() { request.max_reply_bytes } else { MAX_ERROR_BYTES };
        // The reader needs one spare byte to see the end of the body.
        let body = response.body_mut().with_config().limit((limit as u64).saturating_add(1)).read_to_vec();
        match body.map_err(from_transport) {
            Ok(body) if status.is_success() && body.len() > limit => Err(ErrorKind::TooLarge.into()),
            Ok(body) if status.is_success() => Ok(Reply { body, content_range, excessive_skew }),
            Err(error) if status.is_success() || !matches!(error, ErrorKind::TooLarge) => Err(error.into()),
            body => {
                let refusal = body.map(|body| xml::parse_refusal(&body)).unwrap_or_default();
                let credentials = &self.config.credentials;
                let reply = ServerReply {
                    status: status.as_u16(),
                    code: refusal.code.unwrap_or_default(),
                    message: refusal.message.and_then(|message| failure::safe_message(&message, credentials)),
                    region: region.or(refusal.region),
                    retry_after,
                    is_to_upload: matches!(request.method, Method::Put),
                };
                // MinIO reports an expired session token as an invalid one.
                let has_expired = || credentials.expiry().is_some_and(|time| time <= Timestamp::now());
                let kind = match failure::from_reply(
                    reply.status,
                    reply.code.clone(),
                    excessive_skew,
                    !request.body.is_empty(),
                ) {
                    ErrorKind::WrongCredential | ErrorKind::AccessDenied if has_expired() => {
                        ErrorKind::ExpiredCredential
                    }
                    kind => kind,
                };
                Err(Failure { kind, reply: Some(Box::new(reply)) })
            }
        }
    }

    fn sign(&self, request: &Request, now: Timestamp) -> Result<Url, ErrorKind> {
        let credentials = &self.config.credentials;
        Ok(rusty_s3::signing::sign(
            &now,
            request.method,
            self.bucket_url.join(&crate::name::encode(request.key)).map_err(|_| ErrorKind::InvalidName)?,
            credentials.access_key.expose(),
            credentials.secret_key.expose(),
            credentials.session_token.as_ref().map(|token| token.expose()),
            &self.config.region,
            SIGNATURE_SECONDS,
            request.query.iter().copied(),
            request.headers.iter().copied(),
        ))
    }

    fn exchange(&self, request: &Request, url: &Url) -> Result<ureq::http::Response<ureq::Body>, ureq::Error> {
        let mut builder = ureq::http::Request::builder().method(request.method.to_str()).uri(url.as_str());
        for (name, value) in request.headers {
            builder = builder.header(*name, *value);
        }
        if request.body.len() >= EXPECT_CONTINUE_BYTES {
            builder = builder.header("expect", "100-continue");
        }
        match request.method {
            Method::Put => self.agent.run(builder.body(request.body)?),
            _ => self.agent.run(builder.body(())?),
        }
    }
}
