//! Collects the facts that a restore must not undo, and sends them to the chunk servers. See
//! `docs/internals/protocols/ledger.md`.

mod delivery;
mod facts;

use crate::background::{Cursor, JobStatus};
use crate::context::Context;
use crate::servers::ChunkServers;
use delivery::{Delivery, Outbox};
use host::node::Effects;
use meta_state::{Command, Outcome};
use std::collections::BTreeMap;
use std::ops::Bound;
use types::{CsId, InodeId, Nanos, NodeId};
use wire::admin::ledger::{Entry, Fact, LEDGER_LEVEL, LedgerMsg, ServerState};

pub(crate) use facts::given_up_key;

/// The most files with deleted snapshots that one sweep examines.
const FILES_PER_SWEEP: usize = 256;
/// The longest that a file's data is kept from being freed because a running server has not stored a fact about it.
const HOLD_MAX: Nanos = Nanos::from_secs(5);

/// Followers collect facts too, so that a change of leader loses none.
#[derive(Default)]
pub(crate) struct Publisher {
    outbox: Outbox,
    term: Term,
}

/// What only the leader needs.
#[derive(Default)]
struct Term {
    delivery: Delivery,
    /// The trust version whose revocations have been collected.
    trust_version: u64,
    /// The latest restore has been collected, if there was one.
    has_fork: bool,
    /// The trim round of each file whose deleted snapshots have been collected.
    rounds: BTreeMap<InodeId, u64>,
    cursor: Cursor<InodeId>,
    /// The files with a recent fact: its number in the outbox, and when the wait for it ends.
    unconfirmed: BTreeMap<InodeId, (u64, Nanos)>,
}

impl Publisher {
    pub fn begin_term(&mut self) {
        self.term = Term::default();
    }

    pub fn on_applied(&mut self, cx: &Context, command: &Command, outcome: &Outcome) {
        let mut found = Vec::new();
        facts::of_command(&cx.state, command, outcome, &mut found);
        if !found.is_empty() && cx.state.feature_level() >= LEDGER_LEVEL {
            found.into_iter().for_each(|fact| self.add(cx, fact));
        }
    }

    fn add(&mut self, cx: &Context, fact: Fact) {
        let file = fact.file().filter(|_| cx.is_leader());
        let number = self.outbox.add(Entry { stamp: cx.state.stamp(), fact });
        self.term.unconfirmed.extend(file.map(|ino| (ino, (number, cx.now + HOLD_MAX))));
    }

    /// Whether the chunk servers do not know yet why a part of the file is no longer needed, so that it must not be freed.
    pub fn is_unconfirmed(&self, cx: &Context, ino: InodeId) -> bool {
        let is_new = |round| self.term.rounds.get(&ino) != Some(&round);
        cx.state.feature_level() >= LEDGER_LEVEL
            && !cx.state.file_snapshots().is_only_for_directories(ino)
            && (self.term.unconfirmed.contains_key(&ino)
                || cx.state.file_snapshots().get(ino).is_some_and(|file| file.needs_trim && is_new(file.trim_round)))
    }

    pub fn status(&self) -> JobStatus {
        JobStatus::new("ledger").with_cursor(&self.term.cursor).with_pending(self.term.unconfirmed.len() as u64)
    }

    pub fn on_stored(&mut self, cs: CsId, id: u64) {
        self.term.delivery.on_stored(cs, id);
    }

    /// The sweep must not run during a restore, because it would replace facts that the restore has yet to read.
    pub fn sweep(&mut self, cx: &Context, servers: &ChunkServers, fx: &mut Effects) {
        if cx.state.feature_level() < LEDGER_LEVEL {
            return;
        }
        self.collect_servers_and_keys(cx, servers);
        if !std::mem::replace(&mut self.term.has_fork, true)
            && let Some(fork) = cx.state.fork()
        {
            self.add(cx, Fact::Restored(fork));
        }
        self.collect_deleted_snapshots(cx);
        let running = servers.iter().filter(|(_, server)| server.is_running(cx.now));
        let running = Vec::from_iter(running.map(|(cs, server)| (*cs, server.incarnation)));
        let send = |cs, message: LedgerMsg| fx.send.push((NodeId::Cs(cs), message.into()));
        let stored = self.term.delivery.sweep(&self.outbox, &running, (cx.term(), cx.now), send);
        self.term.unconfirmed.retain(|_, (number, until)| *number > stored && cx.now < *until);
    }

    fn collect_servers_and_keys(&mut self, cx: &Context, servers: &ChunkServers) {
        let in_service = |cs| Fact::Server { cs, state: ServerState::InService };
        // A server that was just dropped may still be listed.
        let is_new = |cs: &CsId| !self.outbox.has_server(*cs) && facts::exists(&cx.state, *cs);
        let mut found = Vec::from_iter(servers.ids().filter(is_new).map(in_service));
        let version = cx.state.trust_version();
        if std::mem::replace(&mut self.term.trust_version, version) != version {
            let revoked = cx.state.revoked().map(|(name, version)| Fact::Revoked { name, version });
            found.extend(revoked.filter(|fact| !self.outbox.contains(fact)));
        }
        found.into_iter().for_each(|fact| self.add(cx, fact));
    }

    /// A file stays marked for trimming until this has been confirmed, so a new leader finds it too.
    fn collect_deleted_snapshots(&mut self, cx: &Context) {
        let files = cx.state.file_snapshots();
        let after = self.term.cursor.position_or_start();
        let batch = Vec::from_iter(files.trimming_after(after).take(FILES_PER_SWEEP));
        let last = batch.get(FILES_PER_SWEEP - 1).copied();
        let range = (Bound::Excluded(after), last.map_or(Bound::Unbounded, Bound::Included));
        self.term.rounds.extract_if(range, |ino, _| batch.binary_search(ino).is_err()).for_each(drop);
        self.term.cursor.advance_or_finish(last);
        for (ino, file) in batch.into_iter().filter_map(|ino| Some((ino, files.get(ino)?))) {
            // The fact about the directory covers its files, whose own would push the others out of the ledger.
            if !files.is_only_for_directories(ino)
                && self.term.rounds.insert(ino, file.trim_round) != Some(file.trim_round)
            {
                self.add(cx, facts::of_snapshots(&cx.state, ino, file.highest));
            }
        }
    }
}
