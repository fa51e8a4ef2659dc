//! Finds addresses of running servers that cannot be reached. Otherwise the loss of an unused network would go unnoticed
//! until it is needed.

use crate::socket;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use types::{Nanos, NodeId};

/// The length of a round of probes, and of the pause after it. It allows for a retransmitted SYN, and is shorter than
/// the time that a server waits for a `Hello`.
pub(crate) const ROUND: Nanos = Nanos::from_millis(2500);
/// An address is reported as lost at most once in this time, so that a flapping link does not fill the event log.
const REPORT_INTERVAL: Nanos = Nanos::from_secs(600);

/// A change in the reachability of one address of a running server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PathEvent {
    pub server: NodeId,
    pub address: IpAddr,
    pub is_reachable: bool,
}

/// An attempt to connect, which is abandoned at the end of the round.
pub(crate) struct Probe {
    pub(crate) server: NodeId,
    pub(crate) address: IpAddr,
    /// The connection that showed the server to be running. The result counts only if it still works.
    pub(crate) witness: u64,
    socket: Option<OwnedFd>,
}

impl Probe {
    pub(crate) fn start(server: NodeId, address: SocketAddr, witness: u64) -> Probe {
        Probe { server, address: address.ip(), witness, socket: socket::dial(address).ok() }
    }
    pub(crate) fn has_connected(&self) -> bool {
        self.socket.as_ref().is_some_and(|fd| rustix::net::getpeername(fd).is_ok())
    }
}

/// An address that has been unreachable recently.
struct Outage {
    is_over: bool,
    is_reported: bool,
    last_report: Nanos,
}

/// Turns the results of probes into events.
#[derive(Default)]
pub(crate) struct Outages {
    all: BTreeMap<(NodeId, IpAddr), Outage>,
    events: Vec<PathEvent>,
}

impl Outages {
    pub(crate) fn record(&mut self, now: Nanos, server: NodeId, address: IpAddr, is_reachable: bool) {
        let event = PathEvent { server, address, is_reachable };
        match self.all.get_mut(&(server, address)) {
            None if is_reachable => {}
            None => {
                self.all.insert((server, address), Outage { is_over: false, is_reported: true, last_report: now });
                self.events.push(event);
            }
            Some(outage) => {
                outage.is_over = is_reachable;
                if is_reachable && std::mem::take(&mut outage.is_reported) {
                    self.events.push(event);
                } else if !is_reachable && !outage.is_reported && now.since(outage.last_report) >= REPORT_INTERVAL {
                    (outage.is_reported, outage.last_report) = (true, now);
                    self.events.push(event);
                }
            }
        }
    }
    /// Forgets the addresses that are no longer probed.
    pub(crate) fn retain(&mut self, is_probed: impl Fn(NodeId, IpAddr) -> bool) {
        self.all.retain(|(server, address), _| is_probed(*server, *address));
    }
    /// The number of addresses that are unreachable now.
    pub(crate) fn count(&self) -> usize {
        self.current().count()
    }
    pub(crate) fn current(&self) -> impl Iterator<Item = (NodeId, IpAddr)> {
        self.all.iter().filter(|(_, outage)| !outage.is_over).map(|(address, _)| *address)
    }
    pub(crate) fn take_events(&mut self) -> Vec<PathEvent> {
        std::mem::take(&mut self.events)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flapping_address_is_always_counted_but_rarely_reported() {
        let mut outages = Outages::default();
        let mut probe = |seconds, is_reachable| {
            outages.record(Nanos::from_secs(seconds), NodeId::Cs(types::CsId(1)), [10, 1, 0, 1].into(), is_reachable);
            (outages.take_events().pop().map(|event| event.is_reachable), outages.count())
        };
        assert_eq!([probe(0, true), probe(5, false), probe(10, false)], [(None, 0), (Some(false), 1), (None, 1)]);
        assert_eq!([probe(15, true), probe(20, false), probe(25, true)], [(Some(true), 0), (None, 1), (None, 0)]);
        assert_eq!(
            [probe(30, false), probe(605, false), probe(610, true)],
            [(None, 1), (Some(false), 1), (Some(true), 0)]
        );
    }
}
