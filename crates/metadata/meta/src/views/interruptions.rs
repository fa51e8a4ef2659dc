//! Remembers why joins have ended without a new member, so that `status` can name the cause when that repeats.

use std::collections::BTreeMap;
use types::{ChunkId, Nanos};
use wire::Refusal;

/// A join that is not repeated within this time does not count as failing.
const TTL: Nanos = Nanos::from_secs(15);
/// Further joins are reported without a cause.
const CHUNKS_MAX: usize = 4096;

/// Why a join has ended without a new member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Interruption {
    /// The joining replica's server has refused a request of the leader.
    Refused(Refusal),
    /// The sequencer, in the lease holder or the leader, has cancelled the join without saying why.
    Cancelled,
    /// The joining replica's server is dead, leaving or full.
    ServerUnavailable,
    TimedOut,
    /// The last record is unknown, because a writer has not returned its lease.
    LastRecordUnknown,
    Writer,
    Takeover,
    Deleted,
}

impl Interruption {
    pub fn describe(self) -> &'static str {
        match self {
            Interruption::Refused(Refusal::NoSpace) => "the new replica's disk is full",
            Interruption::Refused(Refusal::Failed) => "the new replica's disk has failed",
            Interruption::Refused(Refusal::Fenced) => "the new replica's server has seen a newer lease",
            Interruption::Refused(Refusal::Unclean | Refusal::BadCrc) => "the new replica is damaged",
            Interruption::Refused(_) => "the new replica has missed writes",
            Interruption::Cancelled => "the new replica's server has refused a request, or has not answered in time",
            Interruption::ServerUnavailable => "the new replica's server is down, full or being removed",
            Interruption::TimedOut => "the copy has made no progress",
            Interruption::LastRecordUnknown => "the client that wrote the file has lost its lease",
            Interruption::Writer => "a client has begun to write the file",
            Interruption::Takeover => "a takeover of the chunk has interrupted the copy",
            Interruption::Deleted => "the chunk was deleted",
        }
    }
}

/// The latest interruption of each chunk's join.
#[derive(Default)]
pub(crate) struct Interruptions(BTreeMap<ChunkId, (Nanos, Interruption)>);

impl Interruptions {
    pub fn record(&mut self, now: Nanos, chunk: ChunkId, cause: Interruption) {
        if self.0.len() < CHUNKS_MAX || self.0.contains_key(&chunk) {
            self.0.insert(chunk, (now, cause));
        }
    }

    pub fn take(&mut self, chunk: ChunkId) -> Option<Interruption> {
        self.0.remove(&chunk).map(|(_, cause)| cause)
    }

    pub fn expire(&mut self, now: Nanos) {
        self.0.retain(|_, (at, _)| now.since(*at) < TTL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_bounded_and_expires() {
        let (mut interruptions, now) = (Interruptions::default(), Nanos::from_secs(1));
        let beyond = ChunkId(CHUNKS_MAX as u64);
        (0..=beyond.0).for_each(|id| interruptions.record(now, ChunkId(id), Interruption::Writer));
        interruptions.record(now, ChunkId(0), Interruption::Takeover);
        assert_eq!(interruptions.take(beyond), None);
        assert_eq!(interruptions.take(ChunkId(0)), Some(Interruption::Takeover));
        interruptions.expire(now + TTL);
        assert_eq!(interruptions.take(ChunkId(1)), None);
    }
}
