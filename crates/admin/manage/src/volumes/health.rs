//! Decides the health of a volume from what the leader and the servers of csnap stores report.

use csnap_engine::condition::Problem;
use csnap_engine::registry::{self, Report};
use volume_admin::volumes::rewrite;
use wire::volume::status::{Effect, Fault, Part};
use wire::volume::{Marks, StoreSummary};

/// Least severe first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Health {
    Healthy,
    /// It has fewer replicas or shards than wanted.
    Degraded,
    Unknown,
    /// It can be read, but some writes wait or fail.
    ReadOnly,
    /// An interrupted command has left it unusable.
    Incomplete,
    /// It has lost data.
    Damaged,
    /// Some of its data cannot be read now.
    Unavailable,
}

impl Health {
    pub const ALL: [Health; 7] = [
        Self::Healthy,
        Self::Degraded,
        Self::Unknown,
        Self::ReadOnly,
        Self::Incomplete,
        Self::Damaged,
        Self::Unavailable,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Health::Healthy => "healthy",
            Health::Degraded => "degraded",
            Health::Unknown => "unknown",
            Health::ReadOnly => "read-only",
            Health::Incomplete => "incomplete",
            Health::Damaged => "damaged",
            Health::Unavailable => "unavailable",
        }
    }
}

/// A health other than [`Health::Healthy`], with a sentence that gives the reason.
pub(super) type Finding = (Health, String);

pub(super) fn of_fault(volume: &str, Fault { effect, part }: Fault, has_csnap_store: bool) -> Finding {
    const ADVICE: &str = "`pstorage status` shows the cause";
    let data = match part {
        Part::Own | Part::NewChunks => "its data",
        Part::Base => "the data that it inherits from its base",
        Part::Store => "the data in its snapshot store",
    };
    match effect {
        Effect::Degraded => {
            (Health::Degraded, format!("Some of {data} has fewer replicas or shards than wanted; {ADVICE}."))
        }
        Effect::Unknown => (
            Health::Unknown,
            "The metadata leader does not know the state of all its chunks yet; try again shortly.".into(),
        ),
        Effect::WritesWait if part == Part::NewChunks => (
            Health::ReadOnly,
            format!("Writes that need a new chunk wait, because too few chunk servers run; {ADVICE}."),
        ),
        Effect::WritesWait if part == Part::Store && !has_csnap_store => (
            Health::ReadOnly,
            format!(
                "Writes over data that a snapshot shares fail, because its snapshots are at their limit; delete a snapshot, or see \
                 `pstorage volume snapshot-limit {volume}`."
            ),
        ),
        Effect::WritesWait => {
            (Health::ReadOnly, format!("Writes wait, because some of {data} has too few usable replicas; {ADVICE}."))
        }
        Effect::Damaged => (
            Health::Damaged,
            format!("Some of {data} was lost, and may be zeros or outdated; see `pstorage volume info {volume}`."),
        ),
        // The base may also be waiting for `volume recover`.
        Effect::Unreadable if part == Part::Base => {
            (Health::Unavailable, format!("Some of {data} cannot be read; {ADVICE}."))
        }
        Effect::Unreadable => (
            Health::Unavailable,
            format!("Some of {data} cannot be read, because too many replicas or shards are unavailable; {ADVICE}."),
        ),
        Effect::Lost => (
            Health::Damaged,
            format!("Some of {data} is lost, and cannot be read; `pstorage status` shows how to go on."),
        ),
    }
}

pub(super) fn of_interruption(volume: &str, operation: &str) -> Finding {
    if Marks::decode(operation.as_bytes()).mirror.is_some() {
        let reason = "A transfer to this copy was interrupted, and none is running; see `pstorage mirror status`.";
        return (Health::Incomplete, reason.into());
    }
    (Health::Incomplete, format!("It cannot be attached, because {}.", rewrite::explain(volume, operation)))
}

/// An origin needs its store's server in order to write, and a clone also in order to read.
pub(super) fn of_store(store: Option<&StoreSummary>, part: Part) -> Option<Finding> {
    const ADVICE: &str = "see `pstorage csnap status`";
    let Some(store) = store else {
        return Some((Health::Unknown, format!("The state of its snapshot store cannot be read; {ADVICE}.")));
    };
    let problem = Report::of(store).problem_kind();
    let is_down = registry::server_node(store).is_err() || matches!(problem, Some(Problem::Unusable { .. }));
    match part {
        Part::Base => is_down
            .then(|| (Health::Unavailable, format!("The snapshot store of its base is not being served; {ADVICE}."))),
        _ => (is_down || problem == Some(Problem::BlocksWrites))
            .then(|| (Health::ReadOnly, format!("Writes wait or fail because of its snapshot store; {ADVICE}."))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::coordination::Epoch;

    #[test]
    fn a_store_stops_the_writes_of_its_origin_and_the_reads_of_its_clones() {
        let health = |is_active: bool, problem: Option<&str>| {
            let status =
                serde_json::to_vec(&Report { problem: problem.map(String::from), ..Report::default() }).unwrap();
            let store = StoreSummary { name: Vec::new(), status, active: is_active.then(|| ("node".into(), Epoch(0))) };
            [Part::Store, Part::Base].map(|part| of_store(Some(&store), part).map(|(health, _)| health))
        };
        assert_eq!(health(true, None), [None, None]);
        assert_eq!(health(true, Some("writes fail: the snapshot store is full")), [Some(Health::ReadOnly), None]);
        assert_eq!(health(false, None), [Some(Health::ReadOnly), Some(Health::Unavailable)]);
    }
}
