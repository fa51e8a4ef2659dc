//! The connection between `pstorage dissolve` and a host manager. Unlike the cluster, it lasts until the host is done.

use super::{LocalHost, Outcome};
use crate::host_config::HostConfig;
use anyhow::{Context, Result};
use manage::dissolution::{Dissolution, Dissolutions};
use session::observer::Unattended;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a host waits for the connection, and again for the decision.
const DECISION_TIMEOUT: Duration = Duration::from_secs(60);
/// How long each side waits for the other to stop its services or to delete its data.
const WORK_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const OUTCOME_BYTES_MAX: u64 = 1 << 20;

type Value = [u8; 32];

fn hash(value: &Value) -> Value {
    let mut hash = Value::default();
    hash.copy_from_slice(&trust::digest(value));
    hash
}

/// Its hash opens a connection, and the secret itself commits. The cluster stores the hash of its hash.
pub(super) struct Secret(Value);

impl Secret {
    pub fn generate() -> Result<Secret> {
        let mut value = Value::default();
        for half in value.chunks_mut(16) {
            half.copy_from_slice(&host::random::nonzero_u128()?.to_le_bytes());
        }
        Ok(Secret(value))
    }

    pub fn digest(&self) -> Vec<u8> {
        hash(&hash(&self.0)).into()
    }
}

/// The command's end. A broken connection shows in [`Self::outcome`].
pub(super) struct Line(TcpStream);

impl Line {
    pub fn open(address: SocketAddr, secret: &Secret) -> io::Result<Line> {
        let mut stream = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?;
        stream.set_read_timeout(Some(2 * CONNECT_TIMEOUT))?;
        stream.write_all(&hash(&secret.0))?;
        stream.read_exact(&mut [0])?;
        stream.set_read_timeout(Some(WORK_TIMEOUT)).map(|()| Line(stream))
    }

    pub fn commit(&mut self, secret: &Secret) {
        _ = self.0.write_all(&secret.0);
    }

    pub fn wait_until_stopped(&mut self) {
        _ = self.0.read_exact(&mut [0]);
    }

    pub fn proceed(&mut self) {
        _ = self.0.write_all(&[0]);
    }

    pub fn outcome(self) -> Outcome {
        serde_json::from_reader(self.0.take(OUTCOME_BYTES_MAX))
            .unwrap_or_else(|_| Outcome { error: Some("it has not reported its result".into()), kept: Vec::new() })
    }
}

fn receive(stream: &mut TcpStream, timeout: Duration) -> Option<Value> {
    let mut value = Value::default();
    stream.set_read_timeout(Some(timeout)).and_then(|()| stream.read_exact(&mut value)).ok().map(|()| value)
}

/// Returns the command's connection once it has committed.
fn await_decision(listener: &TcpListener, digest: &[u8]) -> Option<TcpStream> {
    let started = Instant::now();
    while started.elapsed() < DECISION_TIMEOUT {
        let Ok((mut stream, _)) = listener.accept() else {
            std::thread::sleep(POLL_INTERVAL);
            continue;
        };
        // Clients of a chunk server that had this port may connect too.
        if let Some(opening) = receive(&mut stream, CONNECT_TIMEOUT).filter(|opening| hash(opening) == digest) {
            stream.write_all(&[0]).ok()?;
            return receive(&mut stream, DECISION_TIMEOUT).filter(|secret| hash(secret) == opening).map(|_| stream);
        }
    }
    None
}

/// The host manager's end, once the command has committed.
pub(crate) struct Committed {
    local: LocalHost,
    stream: TcpStream,
}

/// Answers a request for this host, if there is one, and waits for the decision.
pub(crate) fn prepare(requests: &mut Dissolutions, config: &HostConfig) -> Result<Option<Committed>> {
    let request = requests.poll(&[&config.name])?.pop();
    let Some((_, Dissolution::Requested { digest })) = request else { return Ok(None) };
    let local = LocalHost::examine(config)?;
    let ports = daemon::chunk_server_ports();
    let listener = ports.iter().rev().find_map(|port| TcpListener::bind((config.address, *port)).ok());
    let listener = listener.context("cannot answer `pstorage dissolve`, because no port for chunk servers is free")?;
    listener.set_nonblocking(true)?;
    let answer = Dissolution::Prepared { address: listener.local_addr()?, plan: local.plan()? };
    requests.set(&[&config.name], Some(&answer))?;
    Ok(await_decision(&listener, &digest).map(|stream| Committed { local, stream }))
}

impl Committed {
    /// It continues if the command has been interrupted.
    pub fn run(mut self, program: &Path) -> Result<()> {
        tracing::info!("the cluster is being dissolved");
        let stopped = self.local.stop_services();
        _ = self.stream.write_all(&[0]).and_then(|()| self.stream.set_read_timeout(Some(WORK_TIMEOUT)));
        _ = self.stream.read_exact(&mut [0]);
        let outcome = self.local.finish(stopped, program, &Unattended);
        outcome.kept.iter().for_each(|what| tracing::warn!("{what}"));
        match &outcome.error {
            Some(error) => tracing::error!("{error}; run `pstorage dissolve --this-host`"),
            None => tracing::info!("this host is no longer set up"),
        }
        _ = self.stream.write_all(&serde_json::to_vec(&outcome)?);
        // The command waits for the end of the connection. That is to mean that this process has exited.
        std::mem::forget(self.stream);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a host commits when `command` talks to it.
    fn commits(command: impl FnOnce(SocketAddr, &Secret)) -> bool {
        let (listener, secret) = (TcpListener::bind("127.0.0.1:0").unwrap(), Secret::generate().unwrap());
        std::thread::scope(|scope| {
            let host = scope.spawn(|| await_decision(&listener, &secret.digest()).is_some());
            command(listener.local_addr().unwrap(), &secret);
            host.join().unwrap()
        })
    }

    #[test]
    fn only_the_secret_of_the_request_commits() {
        let other = Secret::generate().unwrap();
        assert!(!commits(|address, secret| drop(Line::open(address, secret).unwrap())));
        assert!(!commits(|address, secret| Line::open(address, secret).unwrap().commit(&other)));
        assert!(!commits(|address, secret| Line::open(address, secret).unwrap().commit(&Secret(hash(&secret.0)))));
        assert!(commits(|address, secret| {
            assert!(Line::open(address, &other).is_err());
            Line::open(address, secret).unwrap().commit(secret);
        }));
    }
}
