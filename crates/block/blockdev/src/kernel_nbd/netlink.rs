//! Blocking calls to a generic netlink family.

use rustix::io::retry_on_intr;
use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use zerocopy::{FromBytes, Immutable, IntoBytes};

/// From `linux/netlink.h` and `linux/genetlink.h`.
const REQUEST_WITH_ACK: u16 = 1 | 4;
const ERROR: u16 = 2;
const NESTED: u16 = 1 << 15;
const CONTROLLER: u16 = 16;
const GET_FAMILY: u8 = 3;
const FAMILY_ID: u16 = 1;
const FAMILY_NAME: u16 = 2;
const ALIGNMENT: usize = 4;

/// `struct nlmsghdr` and the next four bytes, which hold a `struct genlmsghdr` or an error code.
#[derive(FromBytes, IntoBytes, Immutable)]
#[repr(C)]
struct Header {
    length: u32,
    kind: u16,
    flags: u16,
    sequence: u32,
    port: u32,
    first: [u8; 4],
}

/// An encoded list of attributes.
#[derive(Default)]
pub(super) struct Attributes(Vec<u8>);

impl Attributes {
    fn bytes(mut self, kind: u16, value: &[u8]) -> Attributes {
        self.0.extend([(ALIGNMENT + value.len()) as u16, kind].as_bytes());
        self.0.extend(value);
        self.0.resize(self.0.len().next_multiple_of(ALIGNMENT), 0);
        self
    }

    pub fn u32(self, kind: u16, value: u32) -> Attributes {
        self.bytes(kind, value.as_bytes())
    }

    pub fn u64(self, kind: u16, value: u64) -> Attributes {
        self.bytes(kind, value.as_bytes())
    }

    pub fn text(self, kind: u16, value: &str) -> Attributes {
        self.bytes(kind, &[value.as_bytes(), &[0]].concat())
    }

    pub fn nested(self, kind: u16, inner: Attributes) -> Attributes {
        self.bytes(kind | NESTED, &inner.0)
    }

    /// Returns the value of an attribute that must be present and have `N` bytes.
    pub fn get<const N: usize>(&self, wanted: u16) -> io::Result<[u8; N]> {
        let mut rest = &self.0[..];
        while let Ok(([length, kind], _)) = <[u16; 2]>::read_from_prefix(rest) {
            let Some(value) = rest.get(ALIGNMENT..length.into()) else { break };
            if kind == wanted {
                return value.try_into().map_err(|_| malformed());
            }
            rest = rest.get(usize::from(length).next_multiple_of(ALIGNMENT)..).unwrap_or_default();
        }
        Err(malformed())
    }
}

fn malformed() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the kernel's netlink reply is malformed")
}

pub(super) struct Family {
    socket: OwnedFd,
    id: u16,
}

impl Family {
    /// Fails with [`ErrorKind::NotFound`] if the kernel does not know the family.
    pub fn open(name: &str) -> io::Result<Family> {
        let protocol = Some(net::netlink::GENERIC);
        let socket = net::socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, protocol)?;
        let controller = Family { socket, id: CONTROLLER };
        let id = controller.call(GET_FAMILY, &Attributes::default().text(FAMILY_NAME, name))?.get(FAMILY_ID)?;
        Ok(Family { id: u16::from_ne_bytes(id), ..controller })
    }

    /// Runs a command, and returns the attributes of its reply, if it has one.
    pub fn call(&self, command: u8, attributes: &Attributes) -> io::Result<Attributes> {
        let length = (size_of::<Header>() + attributes.0.len()) as u32;
        let first = [command, 1, 0, 0];
        let header = Header { length, kind: self.id, flags: REQUEST_WITH_ACK, sequence: 0, port: 0, first };
        let message = [header.as_bytes(), &attributes.0].concat();
        retry_on_intr(|| net::send(&self.socket, &message, SendFlags::empty()))?;
        let (mut reply, mut buffer) = (Attributes::default(), vec![0; 16 << 10]);
        // The reply and the acknowledgement are separate datagrams.
        loop {
            let (length, _) = retry_on_intr(|| net::recv(&self.socket, &mut buffer[..], RecvFlags::empty()))?;
            let (header, body) = Header::read_from_prefix(&buffer[..length]).map_err(|_| malformed())?;
            match (header.kind, i32::from_ne_bytes(header.first)) {
                (ERROR, 0) => return Ok(reply),
                (ERROR, code) => return Err(io::Error::from_raw_os_error(code.saturating_neg())),
                _ => reply = Attributes(body.to_vec()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_resolves_known_families_only() {
        assert_eq!(Family::open("nlctrl").unwrap().id, CONTROLLER);
        assert_eq!(Family::open("no-such-family").err().unwrap().kind(), ErrorKind::NotFound);
    }
}
