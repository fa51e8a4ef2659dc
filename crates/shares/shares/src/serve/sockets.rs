//! Lists the host's TCP sockets.

use host::netlink::{Socket, u16_at};
use rustix::net::AddressFamily;
use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};

/// From `linux/netlink.h`, `linux/sock_diag.h` and `netinet/in.h`.
const DUMP: u16 = 0x300;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const IPPROTO_TCP: u8 = 6;

/// With the kernel's numbers.
#[derive(Clone, Copy)]
pub enum State {
    Established = 1,
    Listening = 10,
}

/// A socket's own address and that of its peer.
type Ends = (SocketAddr, SocketAddr);

fn address_of(ip: &[u8], port: u16) -> Option<SocketAddr> {
    let v4 = <[u8; 4]>::try_from(ip).map(IpAddr::from);
    let ip = v4.or_else(|_| <[u8; 16]>::try_from(ip).map(IpAddr::from)).ok()?;
    Some(SocketAddr::new(ip.to_canonical(), port))
}

/// Parses a `struct inet_diag_msg`.
fn parse_reply(body: &[u8], family: AddressFamily) -> Option<Ends> {
    let length = if family == AddressFamily::INET { 4 } else { 16 };
    let end = |ip: usize, port: usize| address_of(body.get(ip..ip + length)?, u16::from_be(u16_at(body, port)?));
    end(8, 4).zip(end(24, 6))
}

/// Asks sock_diag(7) for the sockets of a port.
fn dump(family: AddressFamily, port: u16, state: State) -> io::Result<Vec<Ends>> {
    // A `struct inet_diag_req_v2`.
    let states = 1u32 << state as u32;
    let query = [&[family.as_raw() as u8, IPPROTO_TCP, 0, 0][..], &states.to_ne_bytes(), &port.to_be_bytes(), &[0; 46]];
    let replies = Socket::sock_diag()?.request(SOCK_DIAG_BY_FAMILY, DUMP, &query.concat())?;
    Ok(replies.iter().filter_map(|body| parse_reply(body, family)).collect())
}

/// Parses an address of `/proc/net/tcp` or `tcp6`, which consists of 32-bit words in the host's byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let word = |at: usize| Some(u32::from_str_radix(ip.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    let bytes = (0..ip.len()).step_by(8).map(word).collect::<Option<Vec<_>>>()?.concat();
    address_of(&bytes, u16::from_str_radix(port, 16).ok()?)
}

/// This is for kernels without sock_diag. On a busy host, it takes hundreds of milliseconds.
fn read_table(path: &str, state: State) -> Vec<Ends> {
    let ends = |line: &str| {
        let mut fields = line.split_whitespace().skip(1);
        let (own, peer, found) = (fields.next()?, fields.next()?, fields.next()?);
        (u8::from_str_radix(found, 16) == Ok(state as u8)).then(|| parse_address(own).zip(parse_address(peer)))?
    };
    std::fs::read_to_string(path).unwrap_or_default().lines().filter_map(ends).collect()
}

/// Returns the remote addresses of the sockets in a state.
pub fn peers(local: SocketAddr, state: State) -> BTreeSet<SocketAddr> {
    let list = |(family, table)| dump(family, local.port(), state).unwrap_or_else(|_| read_table(table, state));
    let all = [(AddressFamily::INET, "/proc/net/tcp"), (AddressFamily::INET6, "/proc/net/tcp6")].map(list);
    all.into_iter().flatten().filter(|(own, _)| *own == local).map(|(_, peer)| peer).collect()
}

/// Returns how many TCP connections this host has accepted. Unlike the list of sockets, that is cheap to read.
pub fn accepted_count() -> Option<u64> {
    let counters = std::fs::read_to_string("/proc/net/snmp").ok()?;
    let mut lines = counters.lines().filter(|line| line.starts_with("Tcp:")).map(str::split_whitespace);
    let (names, values) = (lines.next()?, lines.next()?);
    names.zip(values).find(|(name, _)| *name == "PassiveOpens")?.1.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn listeners_and_their_clients_are_found() {
        // The second is a socket of IPv6, as those of NFS-Ganesha are.
        for (address, family, table) in [
            ("127.0.0.1:0", AddressFamily::INET, "/proc/net/tcp"),
            ("[::ffff:127.0.0.1]:0", AddressFamily::INET6, "/proc/net/tcp6"),
        ] {
            let listener = match TcpListener::bind(address) {
                Err(_) if family == AddressFamily::INET6 => continue,
                listener => listener.unwrap(),
            };
            let server = SocketAddr::from(([127, 0, 0, 1], listener.local_addr().unwrap().port()));
            let before = accepted_count().unwrap();
            let stream = TcpStream::connect(server).unwrap();
            let (_accepted, client) = (listener.accept().unwrap(), stream.local_addr().unwrap());
            assert!(accepted_count().unwrap() > before);
            assert_eq!(peers(server, State::Listening).len(), 1);
            assert_eq!(peers(server, State::Established), [client].into());
            assert!(dump(family, server.port(), State::Established).unwrap().contains(&(server, client)));
            assert!(read_table(table, State::Established).contains(&(server, client)));
        }
    }
}
