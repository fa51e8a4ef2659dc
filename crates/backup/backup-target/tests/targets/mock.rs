//! An S3 server in memory that injects faults. It also acts as a proxy for itself, and does not check signatures.

use backup_target::{Credentials, S3, S3Config, Secret};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// Rejects the request with a status and an error code.
    Reject(u16, &'static str),
    /// Replies with a status, additional header lines and a body.
    Raw(u16, &'static str, &'static str),
    /// Replies with status 200 and this body.
    Body(&'static str),
    /// Executes the request, but replies with status 504.
    GatewayTimeout,
    /// Executes the request, and closes the connection.
    LostReply,
    /// Executes the request, and sends half of the announced body.
    ShortBody,
    /// Sends nothing until the client gives up.
    Stall,
}

#[derive(Clone)]
pub struct Request {
    pub method: String,
    /// Without the bucket.
    pub key: String,
    pub query: BTreeMap<String, String>,
    pub headers: BTreeMap<String, String>,
}

pub struct State {
    pub objects: BTreeMap<String, Vec<u8>>,
    /// When each object was last uploaded, by `clock`.
    pub modified: BTreeMap<String, jiff::Timestamp>,
    pub clock: Arc<dyn Fn() -> jiff::Timestamp + Send + Sync>,
    /// These objects are listed with the storage class `GLACIER`, and cannot be read.
    pub archived: BTreeSet<String>,
    pub page_size: usize,
    pub clock_offset_seconds: i64,
    pub faults: Box<dyn FnMut(&Request) -> Option<Fault> + Send>,
    pub last_request: Option<Request>,
    is_stopped: bool,
}

pub struct Server {
    pub address: SocketAddr,
    state: Arc<Mutex<State>>,
}

impl Server {
    pub fn start() -> Self {
        Self::start_with(|stream| stream)
    }

    /// `wrap` can add TLS to each connection.
    pub fn start_with<S: Read + Write + Send + 'static>(wrap: impl Fn(TcpStream) -> S + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let state = Arc::new(Mutex::new(State {
            objects: BTreeMap::new(),
            modified: BTreeMap::new(),
            clock: Arc::new(jiff::Timestamp::now),
            archived: BTreeSet::new(),
            page_size: 1000,
            clock_offset_seconds: 0,
            faults: Box::new(|_| None),
            last_request: None,
            is_stopped: false,
        }));
        let server = Self { address: listener.local_addr().unwrap(), state: state.clone() };
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten().take_while(|_| !state.lock().unwrap().is_stopped) {
                _ = stream.set_nodelay(true);
                let (mut stream, state) = (BufReader::new(wrap(stream)), state.clone());
                std::thread::spawn(move || while let Ok(true) = serve(&mut stream, &state) {});
            }
        });
        server
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub fn inject(&self, faults: impl FnMut(&Request) -> Option<Fault> + Send + 'static) {
        self.state().faults = Box::new(faults);
    }

    /// Every secret contains the word `hidden`.
    pub fn config(&self) -> S3Config {
        let credentials = Credentials {
            access_key: Secret::new("hidden-id"),
            secret_key: Secret::new("hidden-key"),
            session_token: Some(Secret::new("hidden-token")),
        };
        let endpoint = format!("http://{}", self.address);
        S3Config { retry_delay: Duration::ZERO, ..S3Config::new(&endpoint, "bucket", credentials) }
    }

    pub fn target(&self) -> Arc<S3> {
        Arc::new(S3::new(self.config()).unwrap())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Ok(mut state) = self.state.lock() {
            state.is_stopped = true;
            _ = TcpStream::connect(self.address);
        }
    }
}

/// Serves one request, and returns whether the connection stays open.
fn serve(stream: &mut BufReader<impl Read + Write>, state: &Mutex<State>) -> io::Result<bool> {
    let lines: Vec<String> = stream.lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let Some((method, rest)) = lines.first().and_then(|line| line.split_once(' ')) else { return Ok(false) };
    if method == "CONNECT" {
        return stream.get_mut().write_all(b"HTTP/1.1 200 OK\r\n\r\n").map(|()| true);
    }
    let url = url::Url::parse("http://base").unwrap().join(rest.trim_end_matches(" HTTP/1.1")).unwrap();
    let headers = lines[1..].iter().filter_map(|line| line.split_once(": "));
    let request = Request {
        method: method.into(),
        key: url.path().strip_prefix("/bucket/").unwrap_or(&url.path()[1..]).into(),
        query: url.query_pairs().into_owned().collect(),
        headers: headers.map(|(name, value)| (name.to_lowercase(), value.into())).collect(),
    };
    if request.headers.contains_key("expect") {
        stream.get_mut().write_all(b"HTTP/1.1 100 Continue\r\n\r\n")?;
    }
    let mut upload = vec![0; request.headers.get("content-length").map_or(0, |length| length.parse().unwrap())];
    stream.read_exact(&mut upload)?;

    let mut state = state.lock().unwrap();
    let fault = (state.faults)(&request);
    let (mut status, headers, mut body) = match fault {
        Some(Fault::Reject(status, code)) => reject(&request, status, code),
        Some(Fault::Raw(status, headers, body)) => (status, headers.into(), body.into()),
        Some(Fault::Body(body)) => (200, String::new(), body.into()),
        _ => execute(&mut state, &request, upload),
    };
    let now = jiff::Timestamp::now() + jiff::SignedDuration::from_secs(state.clock_offset_seconds);
    state.last_request = Some(request);
    drop(state);

    let length = body.len();
    match fault {
        Some(Fault::LostReply) => return Ok(false),
        Some(Fault::Stall) => return io::copy(stream, &mut io::sink()).map(|_| false),
        Some(Fault::GatewayTimeout) => status = 504,
        Some(Fault::ShortBody) => body.truncate(length / 2),
        _ => {}
    }
    let date = now.strftime("%a, %d %b %Y %H:%M:%S GMT");
    let head = format!("HTTP/1.1 {status} Status\r\nDate: {date}\r\nContent-Length: {length}\r\n{headers}\r\n");
    stream.get_mut().write_all(&[head.as_bytes(), &body].concat())?;
    stream.get_mut().flush()?;
    Ok(body.len() == length)
}

/// A status, additional header lines and a body.
type Reply = (u16, String, Vec<u8>);

/// Like Amazon S3, this quotes the credential and the token.
fn reject(request: &Request, status: u16, code: &str) -> Reply {
    let quote = Vec::from_iter(request.query.iter().filter(|(name, _)| name.starts_with("X-Amz")));
    (status, String::new(), format!("<Error><Code>{code}</Code><Message>{quote:?}</Message></Error>").into())
}

fn execute(state: &mut State, request: &Request, upload: Vec<u8>) -> Reply {
    let done = |body: Vec<u8>| (200, String::new(), body);
    match (request.method.as_str(), state.objects.get(&request.key)) {
        ("PUT", Some(_)) if request.headers.contains_key("if-none-match") => reject(request, 412, "PreconditionFailed"),
        ("PUT", _) => {
            state.objects.insert(request.key.clone(), upload);
            state.modified.insert(request.key.clone(), (state.clock)());
            done(Vec::new())
        }
        ("DELETE", _) => {
            state.objects.remove(&request.key);
            done(Vec::new())
        }
        _ if request.key.is_empty() => done(list(state, request).into()),
        (_, None) => reject(request, 404, "NoSuchKey"),
        _ if state.archived.contains(&request.key) => reject(request, 403, "InvalidObjectState"),
        (_, Some(data)) => {
            let Some(range) = request.headers.get("range") else { return done(data.clone()) };
            let (first, last) = range.trim_start_matches("bytes=").split_once('-').unwrap();
            let (first, last): (usize, usize) = (first.parse().unwrap(), last.parse().unwrap());
            if first >= data.len() {
                return reject(request, 416, "InvalidRange");
            }
            let last = last.min(data.len() - 1);
            (206, format!("Content-Range: bytes {first}-{last}/{}\r\n", data.len()), data[first..=last].to_vec())
        }
    }
}

/// The continuation tokens need escaping both in XML and in a URL.
fn list(state: &State, request: &Request) -> String {
    let after = request.query.get("continuation-token").map_or("", |token| token.strip_prefix("&+=").unwrap());
    let prefix = &request.query["prefix"];
    let mut matches = state.objects.iter().filter(|(key, _)| key.starts_with(prefix) && key.as_str() > after);
    let (mut xml, mut last) = (String::new(), "");
    for (key, data) in matches.by_ref().take(state.page_size) {
        let class = if state.archived.contains(key) { "GLACIER" } else { "STANDARD" };
        xml += &format!("<Contents><Key>{key}</Key><Size>{}</Size><StorageClass>{class}</StorageClass>", data.len());
        xml.extend(state.modified.get(key).map(|time| format!("<LastModified>{time:.3}</LastModified>")));
        xml += "</Contents>";
        last = key;
    }
    xml += &format!("<IsTruncated>{}</IsTruncated>", matches.next().is_some());
    format!("<ListBucketResult>{xml}<NextContinuationToken>&amp;+={last}</NextContinuationToken></ListBucketResult>")
}
