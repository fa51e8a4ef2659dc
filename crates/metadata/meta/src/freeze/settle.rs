//! One round of `Settle` requests: the replicas flush, promise a higher epoch if asked to, and report their positions.

use host::node::Effects;
use std::collections::BTreeMap;
use types::{CsId, LeaseEpoch, Nanos, NodeId, Seq};
use wire::versions::{Unsettled, VersionMsg};

/// The epoch and the sequence number of a replica's last record, as on the wire.
pub(crate) type Position = (LeaseEpoch, Seq);

/// What a server has reported about one replica.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Report<K> {
    pub key: K,
    pub cs: CsId,
    /// `None` if the server could not settle the replica.
    pub position: Option<Position>,
}

/// The request to one server. Its reply lists the positions in the same order.
struct Request<K> {
    replicas: Vec<Unsettled>,
    keys: Vec<K>,
}

pub(crate) struct SettleRound<K> {
    /// The epoch that the replicas promise. It also identifies the replies.
    epoch: LeaseEpoch,
    resend_interval: Nanos,
    sent_at: Option<Nanos>,
    awaited: BTreeMap<CsId, Request<K>>,
    /// In the order of arrival.
    reports: Vec<Report<K>>,
}

impl<K> SettleRound<K> {
    /// `epoch` must be newly minted.
    pub fn new(epoch: LeaseEpoch, resend_interval: Nanos) -> Self {
        SettleRound { epoch, resend_interval, sent_at: None, awaited: BTreeMap::new(), reports: Vec::new() }
    }

    /// Adds a replica, whose report will carry `key`.
    pub fn add(&mut self, cs: CsId, replica: Unsettled, key: K) {
        debug_assert!(
            self.sent_at.is_none(),
            "a reply is matched by order, so a request never changes once it is sent"
        );
        let request = self.awaited.entry(cs).or_insert_with(|| Request { replicas: Vec::new(), keys: Vec::new() });
        request.replicas.push(replica);
        request.keys.push(key);
    }

    /// Has a server flush even if none of its replicas is added.
    pub fn add_server(&mut self, cs: CsId) {
        self.awaited.entry(cs).or_insert_with(|| Request { replicas: Vec::new(), keys: Vec::new() });
    }

    pub fn give_up_on(&mut self, is_selected: impl Fn(CsId) -> bool) {
        self.awaited.retain(|cs, _| !is_selected(*cs));
    }

    pub fn is_complete(&self) -> bool {
        self.awaited.is_empty()
    }

    pub fn send_if_due(&mut self, now: Nanos, fx: &mut Effects) {
        if self.sent_at.is_none_or(|sent_at| now.since(sent_at) >= self.resend_interval) {
            self.sent_at = Some(now);
            for (cs, request) in &self.awaited {
                let settle = VersionMsg::Settle { epoch: self.epoch, replicas: request.replicas.clone() };
                fx.send.push((NodeId::Cs(*cs), settle.into()));
            }
        }
    }

    /// A replica that the reply omits counts as not settled.
    pub fn on_reply(&mut self, cs: CsId, epoch: LeaseEpoch, positions: &[Option<Position>]) {
        if epoch == self.epoch
            && let Some(request) = self.awaited.remove(&cs)
        {
            let positions = positions.iter().copied().chain(std::iter::repeat(None));
            let reports = request.keys.into_iter().zip(positions).map(|(key, position)| Report { key, cs, position });
            self.reports.extend(reports);
        }
    }

    pub fn into_reports(self) -> Vec<Report<K>> {
        self.reports
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{ChunkId, ReplicaId, Term};

    #[test]
    fn a_round_repeats_its_requests_and_takes_one_reply_from_each_server() {
        let epoch = LeaseEpoch::new(Term(1), 2);
        let replica = Unsettled { chunk: ChunkId(7), replica: ReplicaId(1), needs_promise: true };
        let mut round = SettleRound::new(epoch, Nanos::from_millis(200));
        for (cs, key) in [(1, 'a'), (1, 'b'), (2, 'c')] {
            round.add(CsId(cs), replica, key);
        }
        let sent = |round: &mut SettleRound<char>, millis| {
            let mut fx = Effects::default();
            round.send_if_due(Nanos::from_millis(millis), &mut fx);
            fx.send.len()
        };
        assert_eq!([sent(&mut round, 0), sent(&mut round, 199)], [2, 0]);

        let position = Some((epoch, Seq(9)));
        round.on_reply(CsId(2), LeaseEpoch::new(Term(1), 1), &[position]);
        round.on_reply(CsId(1), epoch, &[position]);
        round.on_reply(CsId(1), epoch, &[position, position]);
        assert_eq!(sent(&mut round, 200), 1, "a reply to an earlier round does not count");
        assert!(!round.is_complete());

        round.give_up_on(|cs| cs == CsId(2));
        assert!(round.is_complete());
        let report = |key, position| Report { key, cs: CsId(1), position };
        assert_eq!(round.into_reports(), [report('a', position), report('b', None)]);
    }
}
