//! Passes descriptors to another process, in one datagram to an abstract Unix socket.
//!
//! Such sockets belong to a network namespace, so two processes reach each other exactly if they share their addresses. Any
//! of its processes can send to the socket, so the datagram carries a secret that the sender also reports on a trusted path.

use crate::channel::PeerEnd;
use rustix::net::{
    self, AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketAddrUnix, SocketFlags, SocketType,
};
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// The most datagrams that are examined, so that a flood cannot hold the receiver up.
const DATAGRAMS_MAX: usize = 16;
const CONTROL_LEN: usize = rustix::cmsg_space!(ScmRights(2));

fn address(name: u128) -> io::Result<SocketAddrUnix> {
    Ok(SocketAddrUnix::new_abstract_name(format!("pstorage-rings-{name:032x}").as_bytes())?)
}

fn socket() -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    Ok(net::socket_with(AddressFamily::UNIX, SocketType::DGRAM, flags, None)?)
}

/// A socket that receives one set of descriptors.
pub struct Mailbox(OwnedFd);

impl Mailbox {
    /// `name` must be random.
    pub fn bind(name: u128) -> io::Result<Mailbox> {
        let socket = socket()?;
        net::bind(&socket, &address(name)?)?;
        Ok(Mailbox(socket))
    }

    /// Returns the end that has already been sent with `secret`.
    pub fn receive(self, secret: u128) -> io::Result<PeerEnd> {
        self.receive_descriptors(secret).map(|[memory, socket]| PeerEnd { memory, socket })
    }

    /// Returns the descriptors that have already been sent with `secret`.
    pub fn receive_descriptors<const N: usize>(self, secret: u128) -> io::Result<[OwnedFd; N]> {
        for _ in 0..DATAGRAMS_MAX {
            let (mut text, mut space) = ([0; 16], [MaybeUninit::uninit(); CONTROL_LEN]);
            let mut control = RecvAncillaryBuffer::new(&mut space);
            net::recvmsg(&self.0, &mut [IoSliceMut::new(&mut text)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
            if text != secret.to_le_bytes() {
                continue;
            } else if let Some(RecvAncillaryMessage::ScmRights(fds)) = control.drain().next()
                && let Ok(fds) = Vec::from_iter(fds.take(N)).try_into()
            {
                return Ok(fds);
            }
            return Err(io::Error::other(
                "failed to receive a descriptor; raise the limit of open files (ulimit -n), or check the security policy",
            ));
        }
        Err(io::Error::other("another process is flooding the socket for the descriptors"))
    }

    /// Sends one or two descriptors to the mailbox with this name. It never blocks.
    pub fn send_descriptors(name: u128, secret: u128, fds: &[BorrowedFd<'_>]) -> io::Result<()> {
        let mut space = [MaybeUninit::uninit(); CONTROL_LEN];
        let mut control = SendAncillaryBuffer::new(&mut space);
        assert!(control.push(SendAncillaryMessage::ScmRights(fds)), "too many descriptors for one datagram");
        let text = secret.to_le_bytes();
        net::sendmsg_addr(socket()?, &address(name)?, &[IoSlice::new(&text)], &mut control, SendFlags::NOSIGNAL)?;
        Ok(())
    }
}

impl PeerEnd {
    /// Sends the descriptors to the [`Mailbox`] with this name. It never blocks.
    pub fn send(self, name: u128, secret: u128) -> io::Result<()> {
        Mailbox::send_descriptors(name, secret, &[self.memory.as_fd(), self.socket.as_fd()])
    }
}
