//! Uses the server as a client does, from the loopback address.

mod nfs;
mod smb;

pub use smb::{PROBE_UID, PROBE_USER};

use super::connections;
use rustix::io::Errno;
use rustix::net::{self, SocketType, sockopt};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::time::Duration;

/// Only root can connect from these. They lie above the ports of well-known services.
const PRIVILEGED_PORTS: std::ops::Range<u16> = 665..1024;
const REPLY_MAX: usize = 1 << 16;

/// What to ask the server for.
pub enum Probe {
    Nfs { share: String },
    Smb { shares: Vec<String>, nt_hash: [u8; 16] },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Health {
    Serving,
    /// The server has answered that it does not serve a share, with this explanation.
    Refusing(String),
    Silent,
    /// The server is not known to be at fault. For example, the host lacks ports, or an option demands encryption.
    Unknown(String),
}

pub fn loopback(server: IpAddr) -> IpAddr {
    if server.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() }
}

fn connect_from(port: u16, server: SocketAddr, limit: Duration) -> io::Result<TcpStream> {
    let socket = connections::socket(server.ip(), SocketType::STREAM)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    // Samba admits the loopback address whatever the share allows, and would log every refusal of another.
    net::bind(&socket, &SocketAddr::new(loopback(server.ip()), port))?;
    // This limits the time to connect too.
    sockopt::set_socket_timeout(&socket, sockopt::Timeout::Send, Some(limit))?;
    net::connect(&socket, &server).map_err(|e| match e {
        Errno::INPROGRESS => ErrorKind::TimedOut.into(),
        other => io::Error::from(other),
    })?;
    let stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(limit))?;
    Ok(stream)
}

fn connect_as_root(server: SocketAddr, limit: Duration) -> io::Result<TcpStream> {
    let is_taken = |e: &io::Error| matches!(e.kind(), ErrorKind::AddrInUse | ErrorKind::AddrNotAvailable);
    let mut attempts = PRIVILEGED_PORTS.map(|port| connect_from(port, server, limit));
    attempts.find(|result| !result.as_ref().is_err_and(is_taken)).unwrap_or(Err(ErrorKind::AddrInUse.into()))
}

/// Sends a message and returns the reply. Both protocols put 32 bits before a message, with `flags` and its length.
fn exchange(stream: &mut TcpStream, flags: u32, message: &[u8]) -> io::Result<Vec<u8>> {
    stream.write_all(&[&(flags | message.len() as u32).to_be_bytes(), message].concat())?;
    receive(stream, flags)
}

fn receive(stream: &mut TcpStream, flags: u32) -> io::Result<Vec<u8>> {
    let mut header = [0; 4];
    stream.read_exact(&mut header)?;
    let mut reply = vec![0; ((u32::from_be_bytes(header) & !flags) as usize).min(REPLY_MAX)];
    stream.read_exact(&mut reply).map(|()| reply)
}

/// Returns the bytes at an offset of a reply.
fn field<const N: usize>(reply: &[u8], offset: usize) -> io::Result<[u8; N]> {
    let bytes = reply.get(offset..).and_then(<[u8]>::first_chunk);
    bytes.copied().ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "the reply is too short"))
}

impl Probe {
    /// `limit` applies to each reply.
    pub fn run(&self, server: SocketAddr, limit: Duration) -> Health {
        let result = match self {
            Probe::Nfs { share } => connect_as_root(server, limit).and_then(|stream| nfs::read_root(stream, share)),
            Probe::Smb { shares, nt_hash } => {
                connect_from(0, server, limit).and_then(|stream| smb::connect_to_all(stream, shares, nt_hash))
            }
        };
        health_of(result)
    }
}

fn health_of(result: io::Result<Health>) -> Health {
    result.unwrap_or_else(|e| match e.kind() {
        ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::ConnectionRefused => Health::Silent,
        _ => Health::Unknown(e.to_string()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    const PROBE: Probe = Probe::Smb { shares: Vec::new(), nt_hash: [0; 16] };

    #[test]
    fn a_listener_that_accepts_nothing_is_silent() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        assert_eq!(PROBE.run(listener.local_addr().unwrap(), Duration::from_millis(20)), Health::Silent);
    }

    /// Returns a client of a server that reads one message with these flags, and answers it with `reply`.
    fn client_of(flags: u32, reply: Vec<u8>) -> TcpStream {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let mut stream = listener.accept().unwrap().0;
        std::thread::spawn(move || {
            receive(&mut stream, flags).unwrap();
            stream.write_all(&[&(flags | reply.len() as u32).to_be_bytes(), &reply[..]].concat()).unwrap();
        });
        client
    }

    #[test]
    fn the_status_of_an_nfs_reply_decides() {
        let health = |status: u32| {
            let reply = [&[0; 24][..], &status.to_be_bytes()].concat();
            nfs::read_root(client_of(1 << 31, reply), "data").unwrap()
        };
        assert_eq!(health(0), Health::Serving);
        assert!(matches!(health(2), Health::Refusing(_)));
    }

    #[test]
    fn an_nfs_server_that_does_not_answer_is_silent() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = connect_from(0, listener.local_addr().unwrap(), Duration::from_millis(20));
        assert_eq!(health_of(stream.and_then(|stream| nfs::read_root(stream, "data"))), Health::Silent);
    }

    #[test]
    fn a_server_that_answers_a_request_of_the_announced_length_is_not_silent() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let server = std::thread::spawn(move || {
            let mut stream = listener.accept().unwrap().0;
            let request = receive(&mut stream, 0).unwrap();
            stream.write_all(b"\0\0\0\x05reply").unwrap();
            let mut surplus = Vec::new();
            stream.read_to_end(&mut surplus).unwrap();
            (request.len(), surplus)
        });
        assert!(matches!(PROBE.run(address, Duration::from_secs(120)), Health::Unknown(_)));
        // The header, and a negotiation with one dialect.
        assert_eq!(server.join().unwrap(), (64 + 38, Vec::new()));
    }

    #[test]
    fn a_server_that_closes_the_connection_is_not_silent() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let server = std::thread::spawn(move || drop(listener.accept().unwrap()));
        assert!(matches!(PROBE.run(address, Duration::from_secs(120)), Health::Unknown(_)));
        server.join().unwrap();
    }
}
