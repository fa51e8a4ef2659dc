//! Reads the chunk servers' ledgers, which tell what has happened since the backup. Performs no I/O.

use crate::limits::RETRY_INTERVAL;
use meta_state::{AdminState, Command, SalvageStep, State};
use std::collections::{BTreeMap, BTreeSet};
use types::{CsId, Nanos};
use wire::admin::corrections::Correction;
use wire::admin::ledger::{
    Entry, Fact, Fork, LEDGER_LEVEL, Ledger, LedgerMsg, ServerState, Stamp, Subject, WEIGHT_MAX,
};

/// The servers of a large cluster have different parts of the ledger.
const MERGED_WEIGHT_MAX: usize = 8 * WEIGHT_MAX;

#[derive(Debug, Default)]
struct Listing {
    after: Option<Subject>,
    next_request: Nanos,
    is_complete: bool,
}

/// The history that was lost with the metadata, as far as the ledgers have it.
#[derive(Debug)]
pub(super) struct History {
    survey: u64,
    backup: Stamp,
    listings: BTreeMap<CsId, Listing>,
    ledger: Ledger,
}

impl History {
    /// `survey` must differ from the ids of earlier leaders.
    pub fn new(survey: u64, backup: Stamp) -> History {
        History { survey, backup, listings: BTreeMap::new(), ledger: Ledger::default() }
    }

    /// Returns the request to send to a running server, if one is due.
    pub fn request(&mut self, cs: CsId, now: Nanos) -> Option<LedgerMsg> {
        let listing = self.listings.entry(cs).or_default();
        if listing.is_complete || now < listing.next_request {
            return None;
        }
        listing.next_request = now + RETRY_INTERVAL;
        Some(LedgerMsg::Read { survey: self.survey, after: listing.after.clone() })
    }

    /// Takes a page, unless it is a duplicate or belongs to another survey.
    pub fn accept(&mut self, cs: CsId, (survey, after): (u64, Option<Subject>), entries: Vec<Entry>) {
        let is_expected = |l: &&mut Listing| survey == self.survey && l.after == after && !l.is_complete;
        let Some(listing) = self.listings.get_mut(&cs).filter(is_expected) else { return };
        let last = entries.last().map(|entry| entry.fact.subject());
        *listing = Listing { is_complete: last <= after, after: last, next_request: Nanos::ZERO };
        let is_needed = |entry: &Entry| entry.fact.file().is_none() || entry.stamp > self.backup;
        entries.into_iter().filter(is_needed).for_each(|entry| _ = self.ledger.merge(entry));
        self.ledger.shrink_to(MERGED_WEIGHT_MAX);
    }

    pub fn has_read(&self, cs: CsId) -> bool {
        self.listings.get(&cs).is_some_and(|listing| listing.is_complete)
    }

    /// False if the cluster has never kept a ledger, so that the absence of a fact proves nothing.
    pub fn is_known(&self) -> bool {
        !self.ledger.is_empty()
    }

    /// Returns the facts about files that are newer than the backup.
    pub fn file_facts(&self) -> impl Iterator<Item = &Fact> {
        self.ledger.entries(None).map(|entry| &entry.fact).filter(|fact| fact.file().is_some())
    }

    pub fn has_fact(&self, subject: &Subject) -> bool {
        self.ledger.get(subject).is_some()
    }

    fn cluster_entries(&self) -> impl Iterator<Item = &Entry> {
        self.ledger.entries(None).filter(|entry| entry.fact.file().is_none())
    }

    /// Returns the later restores of metadata from before `as_of`.
    pub fn older_restores(&self, as_of: i64) -> impl Iterator<Item = Fork> {
        self.cluster_entries().filter_map(move |entry| match entry.fact {
            Fact::Restored(fork) if fork.first_new_chunk.0 > self.backup.history && fork.as_of < as_of => Some(fork),
            _ => None,
        })
    }

    /// Returns the servers that were in service when the history ended.
    pub fn servers_in_service(&self) -> impl Iterator<Item = CsId> {
        self.cluster_entries().filter_map(|entry| match entry.fact {
            Fact::Server { cs, state: ServerState::InService } if entry.stamp > self.backup => Some(cs),
            _ => None,
        })
    }

    /// Returns the servers that may have data from after the backup, and have not listed it.
    pub fn absent_servers(&self, state: &State, has_listed: impl Fn(CsId) -> bool) -> BTreeSet<CsId> {
        // A server that was created but had not started at the backup counts only if a ledger names it.
        let started = state.servers().filter(|(_, server)| server.incarnation.is_some()).map(|(cs, _)| cs);
        let known = started.filter(|cs| state.admin_state(*cs) != AdminState::Dropped);
        let mut absent = BTreeSet::from_iter(known);
        for entry in self.cluster_entries() {
            match entry.fact {
                Fact::Server { cs, state: ServerState::Removed } => _ = absent.remove(&cs),
                Fact::Server { cs, state } if state == ServerState::InService || entry.stamp > self.backup => {
                    absent.insert(cs);
                }
                _ => {}
            }
        }
        absent.retain(|cs| !has_listed(*cs));
        absent
    }

    /// Returns the commands that give the state the history's feature level, revocations and servers. They do not wait for
    /// the other servers' ledgers, because a revoked key works until then.
    pub fn urgent_commands(&self, state: &State, time: i64) -> Vec<Command> {
        let is_level_due = self.is_known() && state.feature_level() < LEDGER_LEVEL;
        let revoked = BTreeMap::from_iter(state.revoked());
        let revocations = self.cluster_entries().filter_map(|entry| match &entry.fact {
            Fact::Revoked { name, version } if entry.stamp > self.backup && revoked.get(name) < Some(version) => {
                Some(SalvageStep::Correct(Correction::Revoke { name: name.clone(), version: *version }))
            }
            _ => None,
        });
        let servers = self.servers_in_service().filter(|cs| state.may_adopt(*cs)).map(|cs| SalvageStep::Adopt { cs });
        let level = is_level_due.then_some(Command::FeatureLevel { level: LEDGER_LEVEL });
        level.into_iter().chain(revocations.chain(servers).map(|step| Command::Salvage { step, time })).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::InodeId;

    #[test]
    fn only_the_facts_from_after_the_backup_count() {
        let (cs, stamp) = (CsId(1), |history, index| Stamp { history, index });
        let deleted = |n| Fact::Deleted { ino: InodeId(n) };
        let stamps = [stamp(0, 90), stamp(5, 20), stamp(5, 21), stamp(6, 3)];
        let entries = Vec::from_iter((1..).zip(stamps).map(|(n, stamp)| Entry { stamp, fact: deleted(n) }));
        let mut history = History::new(9, stamp(5, 20));
        assert_eq!(history.request(cs, Nanos::ZERO), Some(LedgerMsg::Read { survey: 9, after: None }));
        history.accept(cs, (8, None), Vec::new());
        history.accept(cs, (9, None), entries);
        assert!(!history.has_read(cs));
        history.accept(cs, (9, Some(Subject::Deletion(InodeId(4)))), Vec::new());
        assert!(history.has_read(cs) && history.request(cs, RETRY_INTERVAL).is_none());
        assert_eq!(Vec::from_iter(history.file_facts().cloned()), [deleted(3), deleted(4)]);
    }
}
