//! Resets the TCP connections that clients still have to a failed node.
//!
//! A client that waits for a reply sends nothing, and would notice the failure only at its own timeout. The cluster therefore
//! stores the connections, and the next server sends each a *tickle ACK* with a wrong sequence number. The client answers with
//! the right numbers, and the kernel, which does not know the connection, resets it.

use super::Repeated;
use super::sockets::{State, accepted_count, peers};
use crate::{Protocol, Share};
use anyhow::{Context, Result, bail};
use nix::sys::socket::{setsockopt, sockopt::IpTransparent};
use rustix::io::Errno;
use rustix::net::{self, AddressFamily, SendFlags, SocketFlags, SocketType, ipproto, sockopt};
use session::link::Link;
use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};
use types::InodeId;
use wire::names::{MetaOp, MetaOutcome, XattrMode};

/// The extended attribute of the share's own directory with the clients' addresses, one per line.
const XATTR: &str = wire::attributes::SHARE_CONNECTIONS.name;
/// So many addresses fit into an extended attribute.
const CONNECTIONS_MAX: usize = 1300;
/// A packet may be lost, or its answer may still go to the old node.
const TICKLES: u32 = 3;
const TICKLE_INTERVAL: Duration = Duration::from_secs(1);
/// The host may accept many connections, so a new one hastens a scan only after this multiple of the last one's duration.
const SCAN_PAUSE_FACTOR: u32 = 10;

pub struct Connections {
    record: InodeId,
    server: SocketAddr,
    /// The previous server's connections, until they have been reset.
    inherited: BTreeSet<SocketAddr>,
    /// What the cluster has, and what is being sent to it.
    stored: BTreeSet<SocketAddr>,
    sent: BTreeSet<SocketAddr>,
    update: Repeated,
    /// The result of [`accepted_count`] before the last scan, and from when another may be hastened.
    accepted: Option<u64>,
    next_early_scan: Instant,
    tickles_left: u32,
    next_tickle: Instant,
}

pub fn socket(ip: IpAddr, kind: SocketType) -> io::Result<OwnedFd> {
    let family = if ip.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    Ok(net::socket_with(family, kind, SocketFlags::CLOEXEC, Some(ipproto::TCP))?)
}

/// Fails with a remedy if the server could not listen.
pub fn check_port(share: &Share) -> Result<()> {
    let (address, socket) = (share.address, socket(share.address.ip(), SocketType::STREAM)?);
    sockopt::set_socket_reuseaddr(&socket, true)?;
    // Samba sets this, so it can listen beside the host's own Samba.
    sockopt::set_socket_reuseport(&socket, share.protocol() == Protocol::Smb)?;
    let units = if share.protocol() == Protocol::Nfs { "nfs-ganesha or nfs-server" } else { "smbd" };
    match net::bind(&socket, &address) {
        Err(Errno::ADDRINUSE) => bail!(
            "another server on this host listens on port {} of all addresses; disable the service {units}, or bind it to \
             the host's own address",
            address.port()
        ),
        result => result.with_context(|| format!("cannot listen on {address}")),
    }
}

/// Sets up a server's listening socket so that a client notices a failure even if its connection has not been recorded.
pub fn protect_new_connections(listener: OwnedFd) -> Result<()> {
    // A client repeats a request that has not been acknowledged, and the next server's kernel then resets the connection. By
    // default, the kernel acknowledges the first requests at once.
    sockopt::set_tcp_quickack(&listener, false)?;
    // A node that is cut off from the cluster can still get connections, but cannot record them. It removes the address while it
    // stops the server, and must still be able to tell those clients that their connections are closed.
    Ok(setsockopt(&listener, IpTransparent, &true)?)
}

/// Returns a TCP header with the flag ACK, and sequence numbers of zero.
fn tickle_ack(from: SocketAddr, to: SocketAddr) -> Vec<u8> {
    let octets = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let ports = [from.port(), to.port()].map(u16::to_be_bytes).concat();
    // The header's length, the flag, a window of 1,024 bytes, the checksum and the urgent pointer.
    let mut header = [&ports[..], &[0; 8], &[0x50, 0x10, 4, 0, 0, 0, 0, 0]].concat();
    // The pseudo-headers of both versions add up to the addresses, the protocol and the length.
    let summed = [octets(from), octets(to), vec![0, 6, 0, 20], header.clone()].concat();
    let sum: u32 = summed.chunks(2).map(|word| u32::from(word[0]) << 8 | u32::from(word[1])).sum();
    let fold = |sum: u32| (sum & 0xffff) + (sum >> 16);
    header[16..18].copy_from_slice(&(!fold(fold(sum)) as u16).to_be_bytes());
    header
}

impl Connections {
    pub fn load(link: &mut Link, record: InodeId, server: SocketAddr) -> Result<Connections> {
        let stored: BTreeSet<SocketAddr> = match link.meta(MetaOp::Getxattr { ino: record, name: XATTR.into() })? {
            Ok(MetaOutcome::Body(text)) => String::from_utf8_lossy(&text).lines().flat_map(str::parse).collect(),
            _ => BTreeSet::new(),
        };
        let (sent, update, next_tickle) = (BTreeSet::new(), Repeated::new(), Instant::now());
        let tickles_left = if stored.is_empty() { 0 } else { TICKLES };
        let (inherited, accepted, next_early_scan) = (stored.clone(), None, Instant::now());
        Ok(Connections {
            record,
            server,
            inherited,
            stored,
            sent,
            update,
            accepted,
            next_early_scan,
            tickles_left,
            next_tickle,
        })
    }

    pub fn has_listener(&self) -> bool {
        !peers(self.server, State::Listening).is_empty()
    }

    /// Resets the previous server's connections, and stores the present ones whenever they change.
    pub fn poll(&mut self, link: &mut Link) {
        if self.tickles_left > 0 && Instant::now() >= self.next_tickle {
            (self.tickles_left, self.next_tickle) = (self.tickles_left - 1, Instant::now() + TICKLE_INTERVAL);
            if let Err(e) = self.tickle() {
                tracing::warn!("cannot reset the clients' old connections: {e}");
            }
            if self.tickles_left == 0 {
                self.inherited.clear();
            }
        }
        // Until it is stored, a new connection would outlast a power loss.
        if Instant::now() >= self.next_early_scan && accepted_count() != self.accepted {
            self.update.hasten();
        }
        let store = || {
            let started = Instant::now();
            self.accepted = accepted_count();
            self.sent = peers(self.server, State::Established);
            self.next_early_scan = Instant::now() + started.elapsed() * SCAN_PAUSE_FACTOR;
            // The watchdog's connections come and go.
            self.sent.retain(|peer| !peer.ip().is_loopback());
            self.sent = self.sent.union(&self.inherited).copied().take(CONNECTIONS_MAX).collect();
            let value = self.sent.iter().map(|peer| format!("{peer}\n")).collect::<String>().into();
            let op = MetaOp::Setxattr { ino: self.record, name: XATTR.into(), value, mode: XattrMode::Either };
            (self.sent != self.stored).then_some(op)
        };
        if let Some(Ok(_)) = self.update.poll(link, store) {
            self.stored = std::mem::take(&mut self.sent);
        }
    }

    fn tickle(&self) -> io::Result<()> {
        let socket = socket(self.server.ip(), SocketType::RAW)?;
        net::bind(&socket, &SocketAddr::new(self.server.ip(), 0))?;
        for client in self.inherited.difference(&peers(self.server, State::Established)) {
            let (packet, to) = (tickle_ack(self.server, *client), SocketAddr::new(client.ip(), 0));
            // A client without a route must not keep the others waiting.
            let _ = net::sendto(&socket, &packet, SendFlags::DONTWAIT, &to);
        }
        Ok(())
    }
}
