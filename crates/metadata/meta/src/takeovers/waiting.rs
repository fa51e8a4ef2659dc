//! The chunks that wait for an unresponsive server after a power loss, and when they may continue without it. See
//! `docs/internals/protocols/power-loss.md`.

use crate::chunk_set::ChunkSet;
use crate::context::Context;
use crate::servers::ChunkServers;
use replica::takeover::Wait;
use std::collections::BTreeMap;
use types::{ChunkId, CsId, InodeId, Nanos, SessionId};
use wire::coordination::{BootId, Origin};
use wire::settings::POWER_LOSS_WAIT;

/// An operator's consent must not apply to a later power loss.
const CONSENT_LIFETIME: Nanos = Nanos::from_secs(600);
/// The most chunks that one sweep releases.
const RELEASED_PER_SWEEP: usize = 1024;
/// The most chunks of which one sweep checks that they still exist.
const CHECKED_PER_SWEEP: usize = 64;

/// These chunks hold no running takeover, so that the others get their turn.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    chunks: ChunkSet,
    by_cause: BTreeMap<Wait, ChunkSet>,
    /// The servers that an operator no longer waits for, and until when.
    consent: BTreeMap<CsId, Nanos>,
    /// When a server last returned from a power loss.
    last_return: Nanos,
}

impl Waiting {
    pub fn chunks(&self) -> &ChunkSet {
        &self.chunks
    }

    pub fn by_cause(&self) -> impl Iterator<Item = (&Wait, &ChunkSet)> {
        self.by_cause.iter()
    }

    pub(super) fn into_entries(self) -> impl Iterator<Item = ()> + Send + 'static {
        self.by_cause.into_values().chain([self.chunks]).flat_map(ChunkSet::into_entries)
    }

    pub(super) fn insert(&mut self, ino: InodeId, chunk: ChunkId, wait: Wait) {
        self.chunks.insert(ino, chunk);
        self.by_cause.entry(wait).or_default().insert(ino, chunk);
    }

    pub(super) fn remove(&mut self, chunk: ChunkId) {
        if self.chunks.contains(&chunk) {
            self.chunks.remove(&chunk);
            self.by_cause.values_mut().for_each(|chunks| chunks.remove(&chunk));
            self.by_cause.retain(|_, chunks| !chunks.is_empty());
        }
    }

    pub fn on_server_returned(&mut self, now: Nanos) {
        self.last_return = now;
    }

    /// Lets chunks continue without a server. Returns false if they already could.
    pub fn consent(&mut self, now: Nanos, cs: CsId) -> bool {
        self.consent.insert(cs, now + CONSENT_LIFETIME).is_none()
    }

    /// Returns when chunks may give up the writes that they wait for, or `None` if they need an operator's consent.
    pub fn end_of(&self, cx: &Context, wait: &Wait) -> Option<Nanos> {
        if wait.servers.iter().all(|cs| self.consent.contains_key(cs)) {
            return Some(Nanos::ZERO);
        }
        let seconds = cx.state.setting(POWER_LOSS_WAIT.name).and_then(|text| POWER_LOSS_WAIT.parse(&text).ok());
        let delay = Nanos::from_secs(seconds.filter(|seconds| *seconds > 0)?);
        let are_gone = wait.writers.iter().all(|writer| has_restarted(cx, *writer)) || !cx.rules.writers_have_restarted;
        are_gone.then(|| self.last_return.max(cx.leader_since()) + delay)
    }

    /// Removes and returns chunks whose takeover can get further now.
    pub(super) fn release(&mut self, cx: &Context, servers: &ChunkServers) -> Vec<(InodeId, ChunkId)> {
        self.consent.retain(|cs, until| cx.now < *until && !servers.is_running(cx, *cs));
        let is_over = |wait: &&Wait| {
            wait.servers.iter().any(|cs| servers.is_running(cx, *cs))
                || self.end_of(cx, wait).is_some_and(|end| end <= cx.now)
        };
        let over: Vec<Wait> = self.by_cause.keys().filter(is_over).cloned().collect();
        let mut released = Vec::new();
        for wait in over {
            let Some(mut chunks) = self.by_cause.remove(&wait) else { continue };
            while released.len() < RELEASED_PER_SWEEP
                && let Some((ino, chunk)) = chunks.next_in_turn()
            {
                chunks.remove(&chunk);
                self.chunks.remove(&chunk);
                released.push((ino, chunk));
            }
            self.by_cause.extend((!chunks.is_empty()).then_some((wait, chunks)));
        }
        for _ in 0..self.chunks.len().min(CHECKED_PER_SWEEP) {
            if let Some((ino, chunk)) = self.chunks.next_in_turn().filter(|(_, chunk)| cx.state.chunk(*chunk).is_none())
            {
                self.remove(chunk);
                released.push((ino, chunk));
            }
        }
        released
    }
}

/// Whether the host of a session is known to have booted since, so that none of the programs that used the session is left.
fn has_restarted(cx: &Context, session: SessionId) -> bool {
    let all = cx.state.coordination();
    let origin = all.origins.get(session).or_else(|| all.closed_sessions.get(session));
    let Some(Origin { name, boot: Some(boot) }) = origin else { return false };
    let is_other = |other: BootId| other != *boot && other != BootId::UNKNOWN;
    let by_agent = all.nodes.by_name(name).is_some_and(|(_, node)| node.is_online() && is_other(node.identity.boot));
    let is_later = |(other, origin): (SessionId, &Origin)| {
        other > session && origin.name == *name && origin.boot.is_some_and(is_other)
    };
    !cx.is_session_live(session) && (by_agent || all.origins.iter().chain(all.closed_sessions.iter()).any(is_later))
}
