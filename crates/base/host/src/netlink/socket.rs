//! Requests and their replies (`struct nlmsghdr`).

use super::{ALIGNMENT, malformed, u16_at, u32_at};
use rustix::io::retry_on_intr;
use rustix::net::{self, AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

const HEADER_LEN: usize = 16;
/// From `linux/netlink.h`.
const REQUEST_WITH_ACK: u16 = 1 | 4;
const ERROR: u16 = 2;
const DONE: u16 = 3;

#[derive(Debug)]
pub struct Socket(OwnedFd);

impl Socket {
    /// Opens a socket for rtnetlink(7).
    pub fn route() -> io::Result<Socket> {
        Socket::open(None)
    }

    /// Opens a socket for sock_diag(7).
    pub fn sock_diag() -> io::Result<Socket> {
        Socket::open(Some(net::netlink::SOCK_DIAG))
    }

    pub(crate) fn open(protocol: Option<Protocol>) -> io::Result<Socket> {
        Ok(Socket(net::socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, protocol)?))
    }

    /// Sends a request, and returns the bodies of the replies that precede its acknowledgement or the end of its dump.
    pub fn request(&self, kind: u16, flags: u16, body: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        let (length, flags) = ((HEADER_LEN + body.len()) as u32, flags | REQUEST_WITH_ACK);
        let message = [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], body].concat();
        retry_on_intr(|| net::send(self, &message, SendFlags::empty()))?;
        let (mut replies, mut buffer) = (Vec::new(), vec![0; 64 << 10]);
        loop {
            let (count, _) = retry_on_intr(|| net::recv(self, &mut buffer[..], RecvFlags::empty()))?;
            let mut rest = &buffer[..count];
            while let Some((length, kind)) = u32_at(rest, 0).zip(u16_at(rest, 4)) {
                let body = rest.get(HEADER_LEN..length as usize).ok_or_else(malformed)?;
                match (kind, u32_at(body, 0).unwrap_or(0) as i32) {
                    (DONE | ERROR, 0) => return Ok(replies),
                    (DONE | ERROR, code) => return Err(io::Error::from_raw_os_error(code.saturating_neg())),
                    _ => replies.push(body.to_vec()),
                }
                rest = rest.get((length as usize).next_multiple_of(ALIGNMENT)..).unwrap_or_default();
            }
        }
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dump_of_the_links_has_the_loopback_interface() {
        let (get_link, dump, interface_name) = (18, 0x300, 3);
        let links = Socket::route().unwrap().request(get_link, dump, &[0; 16]).unwrap();
        assert!(links.iter().any(|link| crate::netlink::find_attribute(&link[16..], interface_name) == Some(b"lo\0")));
    }
}
