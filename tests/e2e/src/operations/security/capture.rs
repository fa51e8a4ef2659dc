//! Everything that hosts send to each other, as somebody who listens at the switch gets it, put together to streams.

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
use testkit::hosts::Space;

/// The longest packet that virtual links carry, and more.
const PACKET: usize = 128 << 10;
/// A packet that leaves the switch (packet(7)): it was seen when it came.
const OUTGOING: u8 = 4;

/// Both addresses and ports.
type Flow = [u8; 12];

/// Listens until it is ended.
pub(super) struct Capture {
    enough: Arc<AtomicBool>,
    thread: JoinHandle<Result<Heard>>,
}
/// What was heard.
pub(super) struct Heard(BTreeMap<Flow, Vec<u8>>);

impl Capture {
    /// Begins, at the network of `switch`.
    pub fn begin(switch: &Space) -> Result<Capture> {
        let all = switch.within(|| {
            let flags = SockFlag::SOCK_CLOEXEC;
            let all = socket(AddressFamily::Packet, SockType::Raw, flags, SockProtocol::EthAll).context("listen")?;
            setsockopt(&all, sockopt::RcvBufForce, &(256 << 20))?;
            setsockopt(&all, sockopt::ReceiveTimeout, &TimeVal::new(0, 100_000))?;
            Ok(all)
        })?;
        let enough = Arc::new(AtomicBool::new(false));
        let told = enough.clone();
        Ok(Capture { enough, thread: std::thread::spawn(move || listen(&all, &told)) })
    }
    pub fn end(self) -> Result<Heard> {
        self.enough.store(true, Ordering::Relaxed);
        self.thread.join().map_err(|_| anyhow!("who listens panicked"))?
    }
}

fn listen(all: &OwnedFd, enough: &AtomicBool) -> Result<Heard> {
    let (mut heard, mut packet) = (Heard(BTreeMap::new()), vec![0; PACKET]);
    loop {
        match recvfrom::<LinkAddr>(all.as_raw_fd(), &mut packet) {
            Ok((n, from)) if from.is_some_and(|f| f.pkttype() != OUTGOING) => heard.take(&packet[..n]),
            Ok(_) | Err(nix::Error::EINTR) => {}
            // Only when nothing more is there.
            Err(nix::Error::EAGAIN) if enough.load(Ordering::Relaxed) => return Ok(heard),
            Err(nix::Error::EAGAIN) => {}
            Err(e) => return Err(e).context("listen"),
        }
    }
}

impl Heard {
    /// Ethernet, IPv4 (RFC 791), TCP (RFC 9293); other packets carry nothing of ours.
    fn take(&mut self, packet: &[u8]) {
        let part = || -> Option<(Flow, &[u8])> {
            let ip = packet.get(14..).filter(|ip| ip.first().is_some_and(|b| b >> 4 == 4) && ip.get(9) == Some(&6))?;
            let whole = usize::from(u16::from_be_bytes([*ip.get(2)?, *ip.get(3)?]));
            // Large segments have no length of their own.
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
    /// Can these bytes be read in it?
    pub fn has(&self, what: &[u8]) -> bool {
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
            p.extend([0; 6]); // what fills a short frame up is none of it
            p
        };
        let mut h = Heard(BTreeMap::new());
        for p in [packet(1, b"pass"), packet(2, b"xxxx"), packet(1, b""), packet(1, b"word")] {
            h.take(&p);
        }
        (0..57).for_each(|n| h.take(&packet(3, b"cut")[..n]));
        assert!(h.has(b"password") && !h.has(b"passxxxx"));
        assert_eq!(h.bytes(), 12);
    }
}
