//! Captures all traffic between the test hosts at their virtual switch and reassembles it into TCP streams.

use anyhow::{Context, Result, anyhow};
use nix::sys::socket::{
    AddressFamily, LinkAddr, SockFlag, SockProtocol, SockType, recvfrom, setsockopt, socket, sockopt,
};
use nix::sys::time::TimeVal;
use std::collections::BTreeMap;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use testkit::hosts::Namespaces;

/// Receive buffer size, larger than any packet on the virtual links.
const PACKET: usize = 128 << 10;
/// PACKET_OUTGOING from packet(7). Such packets were already captured on their way in.
const OUTGOING: u8 = 4;

/// Source and destination addresses and ports.
type Flow = [u8; 12];

/// A running packet capture.
pub(super) struct Capture {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Result<Streams>>,
}
/// The captured payload of each TCP flow.
pub(super) struct Streams(BTreeMap<Flow, Vec<u8>>);

impl Capture {
    /// Starts capturing in the network namespace `switch`.
    pub fn start(switch: &Namespaces) -> Result<Capture> {
        let all = switch.run_in_network(|| {
            let flags = SockFlag::SOCK_CLOEXEC;
            let all = socket(AddressFamily::Packet, SockType::Raw, flags, SockProtocol::EthAll)
                .context("failed to open a packet socket")?;
            setsockopt(&all, sockopt::RcvBufForce, &(256 << 20))?;
            setsockopt(&all, sockopt::ReceiveTimeout, &TimeVal::new(0, 100_000))?;
            Ok(all)
        })?;
        let stop = Arc::new(AtomicBool::new(false));
        let thread_stop = stop.clone();
        Ok(Capture { stop, thread: std::thread::spawn(move || listen(&all, &thread_stop)) })
    }
    pub fn finish(self) -> Result<Streams> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().map_err(|_| anyhow!("the capture thread panicked"))?
    }
}

fn listen(all: &OwnedFd, stop: &AtomicBool) -> Result<Streams> {
    let (mut streams, mut packet) = (Streams(BTreeMap::new()), vec![0; PACKET]);
    loop {
        match recvfrom::<LinkAddr>(all.as_raw_fd(), &mut packet) {
            Ok((n, from)) if from.is_some_and(|f| f.pkttype() != OUTGOING) => streams.add_packet(&packet[..n]),
            Ok(_) | Err(nix::Error::EINTR) => {}
            // Stop only once the socket is drained.
            Err(nix::Error::EAGAIN) if stop.load(Ordering::Relaxed) => return Ok(streams),
            Err(nix::Error::EAGAIN) => {}
            Err(e) => return Err(e).context("failed to receive a packet"),
        }
    }
}

impl Streams {
    /// Adds the payload of an Ethernet, IPv4 (RFC 791) and TCP (RFC 9293) packet. Other packets carry no pstorage
    /// traffic.
    fn add_packet(&mut self, packet: &[u8]) {
        let part = || -> Option<(Flow, &[u8])> {
            let ip = packet.get(14..).filter(|ip| ip.first().is_some_and(|b| b >> 4 == 4) && ip.get(9) == Some(&6))?;
            let whole = usize::from(u16::from_be_bytes([*ip.get(2)?, *ip.get(3)?]));
            // Large offloaded segments have a total length of zero.
            let ip = ip.get(..if whole == 0 { ip.len() } else { whole })?;
            let tcp = ip.get(usize::from(ip[0] & 15) * 4..)?;
            let data = tcp.get(usize::from(tcp.get(12)? >> 4) * 4..)?;
            let mut flow = [0; 12];
            flow[..8].copy_from_slice(&ip[12..20]);
            flow[8..].copy_from_slice(&tcp[..4]);
            Some((flow, data))
        };
        if let Some((flow, data)) = part().filter(|(_, data)| !data.is_empty()) {
            self.0.entry(flow).or_default().extend_from_slice(data);
        }
    }
    /// Returns whether any stream contains these bytes.
    pub fn contains(&self, what: &[u8]) -> bool {
        self.0.values().any(|stream| stream.windows(what.len()).any(|w| w == what))
    }
    pub fn bytes(&self) -> usize {
        self.0.values().map(Vec::len).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_become_streams() {
        let packet = |port: u8, data: &[u8]| {
            let mut p = vec![0; 14 + 20 + 20];
            (p[14], p[17], p[23], p[35], p[46]) = (0x45, 40 + data.len() as u8, 6, port, 0x50);
            p.extend_from_slice(data);
            p.extend([0; 6]); // Ethernet padding is not payload.
            p
        };
        let mut h = Streams(BTreeMap::new());
        for p in [packet(1, b"pass"), packet(2, b"xxxx"), packet(1, b""), packet(1, b"word")] {
            h.add_packet(&p);
        }
        (0..57).for_each(|n| h.add_packet(&packet(3, b"cut")[..n]));
        assert!(h.contains(b"password") && !h.contains(b"passxxxx"));
        assert_eq!(h.bytes(), 12);
    }
}
