//! A link with latency between some hosts and all others. The distant hosts get a bridge of their own, and two threads carry the
//! Ethernet frames between the bridges. Unlike a [proxy](super::slow_link), this leaves the timeouts of TCP as they are.

use super::links::{BRIDGE, run_with_input};
use super::namespaces::Namespaces;
use anyhow::{Context, Result};
use nix::errno::Errno;
use nix::sys::socket::sockopt::{RcvBufForce, ReceiveTimeout};
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, bind, recv, send, setsockopt, socket,
};
use nix::sys::time::TimeVal;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

const FRAME_MAX: usize = 2048;
const QUEUED_FRAMES_MAX: usize = 16_384;
const ETHERNET_HEADER: usize = 14;

/// The threads end when this is dropped.
pub(super) struct LongLink {
    pub hosts: Vec<usize>,
    bridge: String,
    bytes: Arc<AtomicU64>,
}

impl LongLink {
    pub fn new(space: &Namespaces, number: usize, hosts: &[usize], delay: Duration) -> Result<LongLink> {
        let (bridge, bytes) = (format!("distant{number}"), Arc::<AtomicU64>::default());
        let ip = |lines: String| run_with_input(space.network_command("ip").args(["-batch", "-"]), &lines);
        ip(format!("link add {bridge} up type bridge forward_delay 0\n"))?;
        let open_end = |end: String, bridge: &str| {
            // With one segment per packet, no frame is larger than the MTU.
            ip(format!(
                "link add {end}-port gso_max_segs 1 type veth peer name {end}\nlink set {end}-port master {bridge} up\nlink set {end} arp off up\n"
            ))?;
            space.run_in_network(|| open(&end)).map(Arc::new)
        };
        let (near, far) = (open_end(format!("near{number}"), BRIDGE)?, open_end(format!("far{number}"), &bridge)?);
        carry(near.clone(), far.clone(), delay, Arc::downgrade(&bytes));
        carry(far, near, delay, Arc::downgrade(&bytes));
        Ok(LongLink { hosts: hosts.into(), bridge, bytes })
    }

    /// Moves the port of a host that has started `generation` times behind the link.
    pub fn attach(&self, space: &Namespaces, host: usize, generation: u32) -> Result<()> {
        let line = format!("link set host{host}-{generation} master {}\n", self.bridge);
        run_with_input(space.network_command("ip").args(["-batch", "-"]), &line)
    }

    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}

fn open(interface: &str) -> Result<OwnedFd> {
    let mut addresses = nix::ifaddrs::getifaddrs()?.filter(|entry| entry.interface_name == interface);
    let address =
        addresses.find_map(|entry| entry.address?.as_link_addr().copied()).context("the link has no address")?;
    let fd = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::EthAll)?;
    bind(fd.as_raw_fd(), &address)?;
    setsockopt(&fd, RcvBufForce, &(QUEUED_FRAMES_MAX * FRAME_MAX))?;
    setsockopt(&fd, ReceiveTimeout, &TimeVal::new(1, 0))?;
    Ok(fd)
}

fn carry(from: Arc<OwnedFd>, to: Arc<OwnedFd>, delay: Duration, bytes: Weak<AtomicU64>) {
    let (sender, queue) = sync_channel::<(Instant, Vec<u8>)>(QUEUED_FRAMES_MAX);
    std::thread::spawn(move || {
        for (due, mut frame) in queue {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            complete_checksum(&mut frame);
            _ = send(to.as_raw_fd(), &frame, MsgFlags::empty());
        }
    });
    std::thread::spawn(move || {
        let mut buffer = [0; FRAME_MAX];
        loop {
            match (recv(from.as_raw_fd(), &mut buffer, MsgFlags::empty()), bytes.upgrade()) {
                (Ok(length), Some(bytes)) => {
                    bytes.fetch_add(length as u64, Ordering::Relaxed);
                    _ = sender.try_send((Instant::now() + delay, buffer[..length].to_vec()));
                }
                (Err(Errno::EAGAIN | Errno::EINTR), Some(_)) => {}
                _ => return,
            }
        }
    });
}

/// Computes the checksum of a TCP or UDP packet over IPv4. The sender leaves that to the network card, and a virtual one skips it.
fn complete_checksum(frame: &mut [u8]) -> Option<()> {
    let (ethernet, packet) = frame.split_at_mut_checked(ETHERNET_HEADER)?;
    let header_length = usize::from(packet.first().filter(|_| ethernet[12..] == [8, 0])? & 15) * 4;
    let (header, segment) = packet.split_at_mut_checked(header_length)?;
    let protocol = *header.get(9)?;
    let field = match protocol {
        6 => 16..18,
        17 => 6..8,
        _ => return None,
    };
    segment.get_mut(field.clone())?.fill(0);
    let (words, rest) = segment.as_chunks::<16>();
    let mut last = [0; 16];
    last[..rest.len()].copy_from_slice(rest);
    // A sum in ones' complement is a remainder, so wide words give the same result.
    let addresses = u64::from_be_bytes(header.get(12..20)?.try_into().ok()?);
    let mut sum = u128::from(addresses) + u128::from(protocol) + segment.len() as u128;
    for word in words.iter().chain([&last]).map(|word| u128::from_be_bytes(*word)) {
        sum += (word >> 64) + (word & u128::from(u64::MAX));
    }
    segment[field].copy_from_slice(&(!((sum % 0xffff) as u16)).to_be_bytes());
    Some(())
}
