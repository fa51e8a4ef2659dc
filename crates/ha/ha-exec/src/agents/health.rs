//! The health checks of the built-in process agent: a command, a TCP connection and an HTTP request.

use super::{Outcome, duration, misconfigured, process};
use crate::Site;
use crate::command::{self, time_until};
use ha::health::{CHECK_ATTEMPTS, CHECK_PAUSE, CHECK_TIMEOUT, Endpoint, Url};
use ha::work::{Call, CallResult};
use ha_policy::model::{Millis, ReturnCode, Task};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::str::FromStr;
use std::time::{Duration, Instant};

/// The pause between the checks of a service that is starting.
const START_PAUSE: Duration = Duration::from_millis(200);
/// How long the rest of an HTTP reply is read.
const DRAIN_TIME: Duration = Duration::from_millis(100);
/// The length of `HTTP/1.1 200`.
const STATUS_BYTES: usize = 12;

enum Check<'a> {
    Command(&'a str),
    Tcp(Endpoint),
    Http(Url),
}

/// Runs `operation`, and if that finds the process running, the resource's checks. A start waits until they pass, and a
/// monitor fails only if they fail several times in a row.
pub fn verify(site: &Site, call: &Call, operation: impl Fn(&Call) -> Outcome) -> Outcome {
    let until = command::deadline(duration(call.timeout));
    let (attempts, pause) = match call.task {
        Task::Start => (u32::MAX, START_PAUSE),
        Task::Monitor if call.interval != Millis::ZERO => (CHECK_ATTEMPTS, CHECK_PAUSE),
        _ => return operation(call),
    };
    let (checks, timeout) = (checks(call)?, timeout(call)?);
    let mut result = operation(call)?;
    for attempt in 1..=attempts {
        if !result.is(ReturnCode::OK) {
            break;
        }
        let passes = |check: &Check| check.run(site, call, command::deadline(timeout).min(until));
        let Err(reason) = checks.iter().try_for_each(passes) else { break };
        if attempt == attempts || time_until(until) <= 2 * pause {
            return Err(CallResult::error(format!("the health check failed: {reason}")));
        }
        std::thread::sleep(pause);
        result = operation(&Call { task: Task::Monitor, ..call.clone() })?;
    }
    Ok(result)
}

fn checks(call: &Call) -> Result<Vec<Check<'_>>, CallResult> {
    fn parsed<T: FromStr<Err = &'static str>>(call: &Call, name: &str) -> Result<Option<T>, CallResult> {
        let value = call.resource.parameter(name).map(str::parse).transpose();
        value.map_err(|expected| misconfigured(format!("the parameter `{name}` is invalid: {expected}")))
    }
    let command = call.resource.parameter("check_command").map(Check::Command);
    let (tcp, http) = (parsed(call, "check_tcp")?.map(Check::Tcp), parsed(call, "check_http")?.map(Check::Http));
    Ok([tcp, http, command].into_iter().flatten().collect())
}

fn timeout(call: &Call) -> Result<Duration, CallResult> {
    let Some(text) = call.resource.parameter("check_timeout") else { return Ok(CHECK_TIMEOUT) };
    let timeout = Millis::parse(text).filter(|timeout| *timeout > Millis::ZERO).map(duration);
    timeout.ok_or_else(|| misconfigured("the parameter `check_timeout` is invalid: expected a duration such as 5s"))
}

impl Check<'_> {
    fn run(&self, site: &Site, call: &Call, until: Instant) -> Result<(), String> {
        match self {
            Check::Tcp(server) => {
                connect(server, until).map(drop).map_err(|e| format!("cannot connect to {server}: {e}"))
            }
            Check::Http(url) => match request(url, until) {
                Ok(200..=399) => Ok(()),
                Ok(status) => Err(format!("{url} returned the status {status}")),
                Err(e) if e.kind() == ErrorKind::WouldBlock => Err(format!("{url} did not reply in time")),
                Err(e) => Err(format!("cannot get {url}: {e}")),
            },
            Check::Command(script) => {
                let words = ["/bin/sh", "-c", script].map(String::from).into();
                let words = process::as_user(site, call, words, until).map_err(|failure| failure.describe())?;
                let mut command = site.command(&words[0]);
                command.args(&words[1..]).current_dir(call.resource.parameter("directory").unwrap_or("/"));
                match command::run(&mut command, "", time_until(until)) {
                    Ok(output) if output.code() == Some(0) => Ok(()),
                    Ok(output) => Err(format!("check command: {}", output.describe())),
                    Err(e) => Err(format!("cannot run the check command: {e}")),
                }
            }
        }
    }
}

/// Sockets refuse a timeout of zero.
fn socket_timeout(until: Instant) -> Duration {
    time_until(until).max(Duration::from_millis(1))
}

fn connect(server: &Endpoint, until: Instant) -> io::Result<TcpStream> {
    let mut result = Err(ErrorKind::AddrNotAvailable.into());
    for address in (server.host.as_str(), server.port).to_socket_addrs()? {
        result = result.or_else(|_| TcpStream::connect_timeout(&address, socket_timeout(until)));
    }
    result
}

/// Returns the status code of the reply.
fn request(url: &Url, until: Instant) -> io::Result<u16> {
    let mut stream = connect(&url.server, until)?;
    stream.set_write_timeout(Some(socket_timeout(until)))?;
    let request = format!("GET {} HTTP/1.0\r\nHost: {}\r\nUser-Agent: pstorage\r\n\r\n", url.path, url.server);
    stream.write_all(request.as_bytes())?;
    let mut reply = [0; STATUS_BYTES];
    for byte in reply.chunks_mut(1) {
        stream.set_read_timeout(Some(socket_timeout(until)))?;
        stream.read_exact(byte)?;
    }
    // A server logs an error if the connection is reset before it has sent its reply.
    stream.set_read_timeout(Some(DRAIN_TIME))?;
    let drained_at = command::deadline(DRAIN_TIME);
    while Instant::now() < drained_at && stream.read(&mut [0; 4096]).is_ok_and(|count| count > 0) {}
    let status = str::from_utf8(&reply).ok().and_then(|line| line.strip_prefix("HTTP/1.")?.get(2..)?.parse().ok());
    status.ok_or_else(|| io::Error::other("the reply is not HTTP"))
}
