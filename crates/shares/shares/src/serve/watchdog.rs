//! Notices a server that runs, but does not answer.
//!
//! The request needs no file. A server whose threads all wait for the cluster cannot answer it either, and a restart would not
//! help that server. Silence therefore counts only while the kernel has no request pending on the share's mounts.

use super::sandbox::{self, ROOT};
use crate::Protocol;
use anyhow::{Result, ensure};
use rustix::mount::{MountFlags, mount};
use rustix::net::{self, SocketType, sockopt};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The time between two probes, and the limit of each.
const INTERVAL: Duration = Duration::from_secs(5);
/// Probes are counted instead of seconds, so that a pause of the whole host is one miss.
const MISSES_MAX: u32 = 6;
/// Where the kernel's list of FUSE connections is mounted.
const CONNECTIONS: &str = "/run/pstorage-share/connections";

/// The thread ends when the server hangs.
pub struct Watchdog(Option<JoinHandle<()>>);

impl Watchdog {
    /// The server must be listening.
    pub fn start(protocol: Protocol, address: SocketAddr) -> Watchdog {
        let thread = pending_request_files().and_then(|files| {
            let is_waiting = move || files.iter().any(|file| std::fs::read(file).is_ok_and(|count| count != b"0\n"));
            let watch = move || wait_for_hang(INTERVAL, || is_silent(protocol, address, INTERVAL), is_waiting);
            std::thread::Builder::new().name("watchdog".into()).spawn(watch)
        });
        Watchdog(thread.inspect_err(|e| tracing::warn!("a server that hangs will not be noticed: {e}")).ok())
    }

    pub fn check(&self) -> Result<()> {
        ensure!(
            !self.0.as_ref().is_some_and(JoinHandle::is_finished),
            "the server has not answered for {} s, although it was not waiting for the cluster",
            (INTERVAL * MISSES_MAX).as_secs()
        );
        Ok(())
    }
}

/// Returns, for each mount of the share, the file with the number of its unanswered requests.
fn pending_request_files() -> io::Result<Vec<String>> {
    sandbox::create_directory(CONNECTIONS, 0o700)?;
    mount("fusectl", CONNECTIONS, "fusectl", MountFlags::NOSUID | MountFlags::NODEV, c"")?;
    let own = host::mountinfo::table()?.into_iter().filter(|mount| mount.point.starts_with(ROOT));
    let file = |number: &str| Some(format!("{CONNECTIONS}/{}/waiting", number.strip_prefix("0:")?));
    Ok(own.filter(|mount| mount.kind == "fuse.pstorage").filter_map(|mount| file(&mount.number)).collect())
}

fn wait_for_hang(interval: Duration, mut is_silent: impl FnMut() -> bool, mut is_waiting: impl FnMut() -> bool) {
    let mut misses = 0;
    while misses < MISSES_MAX {
        let started = Instant::now();
        misses = if is_silent() && !is_waiting() { misses + 1 } else { 0 };
        std::thread::sleep(interval.saturating_sub(started.elapsed()));
    }
}

fn request(protocol: Protocol) -> Vec<u8> {
    match protocol {
        // RFC 5531: a record of 40 bytes, with a call of procedure 0 (NULL) of program 100003, version 4, without credentials.
        Protocol::Nfs => [0x8000_0028, 1, 0, 2, 100_003, 4, 0, 0, 0, 0, 0].map(u32::to_be_bytes).concat(),
        // MS-SMB2: the length, a header of 64 bytes with command 0 (NEGOTIATE), and a body of 36 that offers the dialect 2.1.
        Protocol::Smb => {
            [&[0, 0, 0, 102][..], b"\xfeSMB", &[64, 0], &[0; 58], &[36, 0, 1, 0, 1, 0], &[0; 30], &[0x10, 2]].concat()
        }
    }
}

fn probe(protocol: Protocol, address: SocketAddr, limit: Duration) -> io::Result<()> {
    let socket = super::connections::socket(address.ip(), SocketType::STREAM)?;
    // Samba admits the loopback address whatever the share allows, and would log every refusal of another.
    let source: IpAddr = if address.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
    net::bind(&socket, &SocketAddr::new(source, 0))?;
    // This limits the time to connect too.
    sockopt::set_socket_timeout(&socket, sockopt::Timeout::Send, Some(limit))?;
    net::connect(&socket, &address).map_err(|e| match e {
        rustix::io::Errno::INPROGRESS => ErrorKind::TimedOut.into(),
        other => io::Error::from(other),
    })?;
    let mut stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(limit))?;
    stream.write_all(&request(protocol))?;
    // Closing with a part of the reply unread would reset the connection.
    stream.read(&mut [0; 1024]).map(drop)
}

/// A server that closes the connection is alive. Other errors are the host's, such as a lack of ports.
fn is_silent(protocol: Protocol, address: SocketAddr, limit: Duration) -> bool {
    probe(protocol, address, limit)
        .is_err_and(|e| matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::ConnectionRefused))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn a_listener_that_accepts_nothing_is_silent() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        assert!(is_silent(Protocol::Nfs, listener.local_addr().unwrap(), Duration::from_millis(20)));
    }

    #[test]
    fn a_server_that_answers_is_not_silent() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let server = std::thread::spawn(move || {
            let (mut stream, mut received) = (listener.accept().unwrap().0, [0; 106]);
            stream.read_exact(&mut received).unwrap();
            assert_eq!(usize::from(received[3]), request(Protocol::Smb).len() - 4);
            stream.write_all(b"reply").unwrap();
        });
        assert!(!is_silent(Protocol::Smb, address, Duration::from_secs(120)));
        server.join().unwrap();
    }

    #[test]
    fn an_answer_or_a_wait_for_the_cluster_starts_the_count_again() {
        let probes = std::cell::Cell::new(0);
        let is_silent = || probes.replace(probes.get() + 1) != 5;
        wait_for_hang(Duration::ZERO, is_silent, || (10..=100).contains(&probes.get()));
        assert_eq!(probes.get(), 100 + MISSES_MAX);
    }
}
