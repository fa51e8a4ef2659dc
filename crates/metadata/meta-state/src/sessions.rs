//! Client sessions: live and blocked sessions, and the reply cache that makes retries idempotent.

use crate::kv::Kv;
use crate::outcome::{Refused, SessionRefusal};
use crate::table::{self, COUNTER_END, FENCE_WITNESSES, KeyBuf, KeyReader, Row, RowError, SESSION, SLOT, system};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use types::plural;
use types::{CsId, Incarnation, LeaseEpoch, OpId, SessionId};
use wire::names::{MetaError, MetaOutcome};
use wire::server::EndedSessions;

/// Number of slots per session. This limits both the operations in flight and the cached replies.
pub const SLOTS: u16 = 64;

/// The feature level from which sessions are retired above the low-water mark, and fences have witnesses.
pub const SESSION_RETIREMENT_LEVEL: u16 = 3;

/// The fence that ended a session.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Block {
    /// Epoch of the fence.
    pub epoch: LeaseEpoch,
    /// True once all leases of the session have been taken over.
    pub settled: bool,
    /// Time of the fence, in nanoseconds since 1970.
    pub time: i64,
}

/// The stored record of a session.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Session {
    /// Incarnation of the client.
    pub incarnation: Incarnation,
    /// True if the client's kernel may cache pages under a lease.
    pub may_cache: bool,
    /// Time at which the session was opened, in nanoseconds since 1970.
    pub opened: i64,
    /// Time at which the session was last resumed.
    pub resumed: i64,
    /// Set if the session is permanently blocked.
    pub block: Option<Block>,
}
impl Row for Session {}

#[derive(Serialize, Deserialize)]
struct SlotRow {
    seq: u32,
    reply: Result<MetaOutcome, MetaError>,
}
impl Row for SlotRow {}

#[derive(Serialize, Deserialize)]
struct WitnessRow(Vec<CsId>);
impl Row for WitnessRow {}

/// The chunk servers that are known to have stored a session's fence. They are committed in rounds, and a server may have
/// accepted the session's records until its own round.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Witnesses {
    /// Each with its round, counted from 0.
    servers: BTreeMap<CsId, u32>,
    rounds: u32,
}

impl Witnesses {
    /// Returns the number of rounds.
    pub fn rounds(&self) -> u32 {
        self.rounds
    }

    /// Returns the round in which a server became a witness.
    pub fn round_of(&self, cs: CsId) -> Option<u32> {
        self.servers.get(&cs).copied()
    }

    /// Whether the server is a witness of any round.
    pub fn contains(&self, cs: CsId) -> bool {
        self.servers.contains_key(&cs)
    }

    /// Whether `first` is a witness, and `second` is none or became one in a later round.
    pub fn precedes(&self, first: CsId, second: CsId) -> bool {
        self.round_of(first).is_some_and(|round| self.round_of(second).is_none_or(|other| round < other))
    }

    /// Returns the witnesses of all rounds, in id order.
    pub fn servers(&self) -> Vec<CsId> {
        self.servers.keys().copied().collect()
    }
}

/// The result of checking an operation against its session and the reply cache.
#[derive(Debug)]
pub enum Admission {
    /// The operation is new and must be applied.
    New,
    /// The operation was already applied, with this reply.
    Replay(Result<MetaOutcome, MetaError>),
    /// The slot has advanced to this sequence number.
    Stale(u32),
    /// The session is unknown or blocked.
    Gone,
    /// The slot number is out of range.
    NoSlot,
}

/// In-memory indexes over the session table, built when the state is opened.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Sessions {
    live: BTreeMap<Incarnation, SessionId>,
    blocked: BTreeMap<SessionId, Block>,
    // Sessions that are live or not yet settled. The low-water mark cannot pass them.
    pinned: BTreeSet<SessionId>,
}

fn key(s: SessionId) -> KeyBuf {
    KeyBuf::table(SESSION).u64(s.0)
}
fn witness_key(s: SessionId) -> KeyBuf {
    KeyBuf::table(FENCE_WITNESSES).u64(s.0)
}
fn slots(s: SessionId) -> KeyBuf {
    KeyBuf::table(SLOT).u64(s.0)
}

impl Sessions {
    /// Reads and validates every row of this module, and builds the indexes.
    pub fn open<K: Kv>(kv: &K) -> Result<Sessions, RowError> {
        let mut x = Sessions::default();
        table::read_all::<Session, K>(kv, SESSION, |mut k, row| {
            let id = SessionId(k.u64()?);
            x.update_indexes(id, &row);
            k.end(())
        })?;
        table::read_all::<SlotRow, K>(kv, SLOT, |mut k, _| {
            k.u64()?;
            k.u16()?;
            k.end(())
        })?;
        table::read_all::<WitnessRow, K>(kv, FENCE_WITNESSES, |mut k, _| {
            k.u64()?;
            let _later_round = k.u32();
            k.end(())
        })?;
        Ok(x)
    }

    fn update_indexes(&mut self, id: SessionId, s: &Session) {
        match s.block {
            None => {
                self.live.insert(s.incarnation, id);
                self.pinned.insert(id);
            }
            Some(b) => {
                if self.live.get(&s.incarnation) == Some(&id) {
                    self.live.remove(&s.incarnation);
                }
                self.blocked.insert(id, b);
                if b.settled {
                    self.pinned.remove(&id);
                } else {
                    self.pinned.insert(id);
                }
            }
        }
    }

    fn write<K: Kv>(&mut self, kv: &mut K, id: SessionId, s: &Session) {
        table::put(kv, &key(id), s);
        self.update_indexes(id, s);
    }

    /// Returns the live session of this incarnation, creating it if necessary.
    pub fn open_session<K: Kv>(
        &mut self,
        kv: &mut K,
        incarnation: Incarnation,
        may_cache: bool,
        time: i64,
    ) -> Result<SessionId, SessionRefusal> {
        if !incarnation.is_some() {
            return Err(SessionRefusal::Invalid);
        }
        if let Some(&id) = self.live.get(&incarnation)
            && let Some(mut s) = get(kv, id)
        {
            // The flag is never cleared: once pages may have been cached, a takeover must account for them.
            if may_cache && !s.may_cache {
                s.may_cache = true;
                self.write(kv, id, &s);
            }
            return Ok(id);
        }
        let id = table::counter(kv, system::NEXT_SESSION, 1);
        if id >= COUNTER_END {
            return Err(SessionRefusal::Invalid);
        }
        table::set_counter(kv, system::NEXT_SESSION, id + 1);
        let id = SessionId(id);
        self.write(kv, id, &Session { incarnation, may_cache, opened: time, resumed: time, block: None });
        Ok(id)
    }

    /// Resumes a live session of the same incarnation.
    pub fn resume<K: Kv>(
        &mut self,
        kv: &mut K,
        id: SessionId,
        incarnation: Incarnation,
        time: i64,
    ) -> Result<SessionId, SessionRefusal> {
        match get(kv, id) {
            Some(s) if s.block.is_some() => Err(SessionRefusal::Gone),
            None => Err(SessionRefusal::Gone),
            Some(s) if s.incarnation != incarnation => Err(SessionRefusal::OtherIncarnation(s.incarnation)),
            Some(mut s) => {
                s.resumed = time;
                self.write(kv, id, &s);
                Ok(id)
            }
        }
    }

    /// Blocks a session permanently. Blocking it again with a higher epoch makes it unsettled again.
    pub fn block<K: Kv>(&mut self, kv: &mut K, id: SessionId, epoch: LeaseEpoch, time: i64) -> Result<(), Refused> {
        let mut s = get(kv, id).ok_or(Refused::SessionGone)?;
        if s.block.is_none_or(|b| b.epoch < epoch) {
            s.block = Some(Block { epoch, settled: false, time });
            self.write(kv, id, &s);
            // The cached replies are no longer needed, because every operation of the session is now rejected.
            table::delete_prefix(kv, &slots(id));
        }
        Ok(())
    }

    /// Records that all takeovers for a blocked session have finished.
    pub fn settle<K: Kv>(&mut self, kv: &mut K, id: SessionId) -> Result<(), Refused> {
        // An unknown session was settled earlier and has since been removed.
        let Some(mut s) = get(kv, id) else { return Ok(()) };
        let block = s.block.as_mut().ok_or(Refused::SessionLive)?;
        block.settled = true;
        self.write(kv, id, &s);
        table::delete_prefix(kv, &witness_key(id));
        Ok(())
    }

    /// Closes a live session.
    pub fn close<K: Kv>(&mut self, kv: &mut K, id: SessionId) -> Result<(), Refused> {
        let s = get(kv, id).filter(|s| s.block.is_none()).ok_or(Refused::SessionGone)?;
        if self.live.get(&s.incarnation) == Some(&id) {
            self.live.remove(&s.incarnation);
        }
        self.pinned.remove(&id);
        kv.delete(&key(id));
        table::delete_prefix(kv, &slots(id));
        Ok(())
    }

    /// Raises the low-water mark towards `to`, stopping at the first pinned session, and removes the settled sessions
    /// below it. Returns the removed sessions.
    pub fn raise_low_water<K: Kv>(&mut self, kv: &mut K, to: SessionId) -> Vec<SessionId> {
        let next = SessionId(table::counter(kv, system::NEXT_SESSION, 1));
        let new = to.min(self.pinned.first().copied().unwrap_or(next)).min(next);
        if new <= low_water(kv) {
            return Vec::new();
        }
        table::set_counter(kv, system::LOW_WATER, new.0);
        let below: Vec<SessionId> = self.blocked.range(..new).map(|(id, _)| *id).collect();
        self.retire(kv, &below)
    }

    /// Removes those of `ids` that are settled, and returns them.
    pub fn retire<K: Kv>(&mut self, kv: &mut K, ids: &[SessionId]) -> Vec<SessionId> {
        let mut removed = Vec::new();
        for id in ids {
            if !self.pinned.contains(id) && self.blocked.remove(id).is_some() {
                kv.delete(&key(*id));
                removed.push(*id);
            }
        }
        removed
    }

    /// Returns the sessions that are closed, settled or retired.
    pub fn ended<K: Kv>(&self, kv: &K) -> EndedSessions {
        EndedSessions { below: SessionId(table::counter(kv, system::NEXT_SESSION, 1)), except: self.pinned.clone() }
    }

    /// Removes all sessions, and continues at id `next`. Chunk servers reject every earlier session.
    pub fn end_all<K: Kv>(&mut self, kv: &mut K, next: SessionId) {
        table::delete_prefix(kv, &[SESSION]);
        table::delete_prefix(kv, &[SLOT]);
        table::delete_prefix(kv, &[FENCE_WITNESSES]);
        table::set_counter(kv, system::NEXT_SESSION, next.0);
        table::set_counter(kv, system::LOW_WATER, next.0);
        *self = Sessions::default();
    }

    /// Returns the blocked sessions that are not yet retired, in id order.
    pub fn blocked(&self) -> impl Iterator<Item = (SessionId, Block)> + '_ {
        self.blocked.iter().map(|(s, b)| (*s, *b))
    }

    /// Returns the number of live sessions.
    pub fn live_count(&self) -> u64 {
        self.live.len() as u64
    }

    /// Returns the live session of a client incarnation.
    pub fn by_incarnation(&self, incarnation: Incarnation) -> Option<SessionId> {
        self.live.get(&incarnation).copied()
    }

    /// Checks the invariants of the session table and that the indexes match it.
    pub fn check<K: Kv>(&self, kv: &K) -> Result<(), String> {
        if Sessions::open(kv).map_err(|e| e.to_string())? != *self {
            return Err("session index differs from the table".into());
        }
        let next = table::counter(kv, system::NEXT_SESSION, 1);
        let mut live = 0;
        for (id, s) in all(kv) {
            if id.0 == 0 || id.0 >= next {
                return Err(format!("session {id} was never allocated"));
            }
            if id < low_water(kv) {
                return Err(format!("session {id} is below the low-water mark"));
            }
            live += u64::from(s.block.is_none());
        }
        if live != self.live_count() {
            return Err(format!(
                "{} live, but {} client incarnations have a session",
                plural::phrase(live, "session is", "sessions are"),
                self.live_count()
            ));
        }
        for (k, _) in table::scan::<SlotRow, K>(kv, &[SLOT]) {
            let mut r = KeyReader::new(&k);
            let (id, slot) = (SessionId(r.u64().unwrap_or_default()), r.u16().unwrap_or(SLOTS));
            if slot >= SLOTS || get(kv, id).is_none_or(|s| s.block.is_some()) {
                return Err(format!("slot {slot} of session {id} is out of range, or the session is not live"));
            }
        }
        for (k, _) in table::scan::<WitnessRow, K>(kv, &[FENCE_WITNESSES]) {
            let id = SessionId(KeyReader::new(&k).u64().unwrap_or_default());
            if self.blocked.get(&id).is_none_or(|b| b.settled) {
                return Err(format!("session {id} has witnesses, but no fence in progress"));
            }
        }
        Ok(())
    }
}

/// Records the witnesses of an unsettled fence. The first list stands, because a server that acknowledges the fence
/// later may have accepted records in the meantime.
pub fn record_witnesses<K: Kv>(kv: &mut K, id: SessionId, servers: &[CsId]) {
    let is_unsettled = get(kv, id).and_then(|s| s.block).is_some_and(|b| !b.settled);
    if is_unsettled && witnesses(kv, id).is_none() {
        table::put(kv, &witness_key(id), &WitnessRow(servers.to_vec()));
    }
}

/// Records those of the servers that are no witnesses yet as the next round of a fence that has a first one.
pub fn add_witnesses<K: Kv>(kv: &mut K, id: SessionId, servers: &[CsId]) {
    let Some(known) = witnesses(kv, id) else { return };
    let added = Vec::from_iter(servers.iter().copied().filter(|cs| !known.contains(*cs)));
    if !added.is_empty() {
        table::put(kv, &witness_key(id).u32(known.rounds), &WitnessRow(added));
    }
}

/// Returns the witnesses of an unsettled fence, if they have been chosen.
pub fn witnesses<K: Kv>(kv: &K, id: SessionId) -> Option<Witnesses> {
    let mut all = Witnesses::default();
    for (_, row) in table::scan::<WitnessRow, K>(kv, &witness_key(id)) {
        all.servers.extend(row.0.into_iter().map(|cs| (cs, all.rounds)));
        all.rounds += 1;
    }
    (all.rounds > 0).then_some(all)
}

/// Returns a live or blocked session.
pub fn get<K: Kv>(kv: &K, id: SessionId) -> Option<Session> {
    table::get(kv, &key(id))
}

/// Returns all sessions in id order.
pub fn all<K: Kv>(kv: &K) -> impl Iterator<Item = (SessionId, Session)> {
    table::scan(kv, &[SESSION]).map(|(k, s)| (SessionId(KeyReader::new(&k).u64().unwrap_or_default()), s))
}

/// Returns the low-water mark. Sessions below it are rejected.
pub fn low_water<K: Kv>(kv: &K) -> SessionId {
    SessionId(table::counter(kv, system::LOW_WATER, 0))
}

/// Decides whether an operation is new, a retry or invalid.
pub fn admit<K: Kv>(kv: &K, id: OpId) -> Admission {
    if get(kv, id.session).is_none_or(|s| s.block.is_some()) {
        return Admission::Gone;
    }
    if id.slot >= SLOTS {
        return Admission::NoSlot;
    }
    match table::get::<SlotRow, K>(kv, &slots(id.session).u16(id.slot)) {
        Some(s) if s.seq == id.seq => Admission::Replay(s.reply),
        Some(s) if s.seq > id.seq => Admission::Stale(s.seq),
        None if id.seq == 0 => Admission::Stale(0),
        _ => Admission::New,
    }
}

/// Caches the reply to an operation that was admitted as new.
pub fn cache_reply<K: Kv>(kv: &mut K, id: OpId, reply: &Result<MetaOutcome, MetaError>) {
    table::put(kv, &slots(id.session).u16(id.slot), &SlotRow { seq: id.seq, reply: reply.clone() });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::MemoryKv;
    use types::Term;

    fn e(n: u64) -> LeaseEpoch {
        LeaseEpoch::new(Term(1), n)
    }

    fn raise(x: &mut Sessions, kv: &mut MemoryKv, to: SessionId) -> SessionId {
        x.raise_low_water(kv, to);
        low_water(kv)
    }

    #[test]
    fn only_settled_sessions_are_retired_and_they_stay_ended() {
        let (mut kv, mut x) = (MemoryKv::default(), Sessions::default());
        let s: Vec<_> = (1..=4).map(|i| x.open_session(&mut kv, Incarnation(i), false, 0).unwrap()).collect();
        x.block(&mut kv, s[1], e(1), 0).unwrap();
        x.block(&mut kv, s[2], e(2), 0).unwrap();
        x.settle(&mut kv, s[2]).unwrap();
        x.close(&mut kv, s[3]).unwrap();
        assert_eq!(x.retire(&mut kv, &s), [s[2]]);
        assert_eq!(get(&kv, s[2]), None);
        assert_eq!(s.iter().map(|id| x.ended(&kv).contains(*id)).collect::<Vec<_>>(), [false, false, true, true]);
        assert!(!x.ended(&kv).contains(SessionId(5)), "the next session");
        x.check(&kv).unwrap();
    }

    #[test]
    fn the_first_witnesses_stand_until_the_session_is_settled() {
        let (mut kv, mut x) = (MemoryKv::default(), Sessions::default());
        let s = x.open_session(&mut kv, Incarnation(1), false, 0).unwrap();
        record_witnesses(&mut kv, s, &[CsId(1)]);
        assert_eq!(witnesses(&kv, s), None, "the session is live");
        x.block(&mut kv, s, e(1), 0).unwrap();
        record_witnesses(&mut kv, s, &[CsId(2)]);
        record_witnesses(&mut kv, s, &[CsId(2), CsId(3)]);
        assert_eq!(witnesses(&kv, s).unwrap().servers(), [CsId(2)]);
        add_witnesses(&mut kv, s, &[CsId(2)]);
        add_witnesses(&mut kv, s, &[CsId(1), CsId(2)]);
        let all = witnesses(&kv, s).unwrap();
        assert_eq!([1, 2, 3].map(|cs| all.round_of(CsId(cs))), [Some(1), Some(0), None]);
        assert_eq!(Sessions::open(&kv).as_ref(), Ok(&x));
        x.check(&kv).unwrap();
        x.settle(&mut kv, s).unwrap();
        assert_eq!(witnesses(&kv, s), None);
    }

    #[test]
    fn one_session_per_incarnation() {
        let (mut kv, mut x) = (MemoryKv::default(), Sessions::default());
        let a = x.open_session(&mut kv, Incarnation(7), false, 1).unwrap();
        assert_eq!(x.open_session(&mut kv, Incarnation(7), true, 2), Ok(a));
        assert!(get(&kv, a).unwrap().may_cache);
        let b = x.open_session(&mut kv, Incarnation(8), false, 3).unwrap();
        assert!(b > a);
        assert_eq!(x.resume(&mut kv, a, Incarnation(8), 4), Err(SessionRefusal::OtherIncarnation(Incarnation(7))));
        assert_eq!(x.resume(&mut kv, a, Incarnation(7), 4), Ok(a));
        assert_eq!(x.resume(&mut kv, SessionId(99), Incarnation(7), 4), Err(SessionRefusal::Gone));
        assert_eq!(x.open_session(&mut kv, Incarnation::NONE, false, 3), Err(SessionRefusal::Invalid));
        x.block(&mut kv, a, e(1), 5).unwrap();
        assert_eq!(x.resume(&mut kv, a, Incarnation(7), 6), Err(SessionRefusal::Gone));
        let c = x.open_session(&mut kv, Incarnation(7), false, 7).unwrap();
        assert!(c > b, "a blocked session is never reused");
        x.check(&kv).unwrap();
        x.close(&mut kv, c).unwrap();
        assert_eq!(x.close(&mut kv, c), Err(Refused::SessionGone));
        assert_eq!(x.close(&mut kv, a), Err(Refused::SessionGone));
        x.check(&kv).unwrap();
    }

    #[test]
    fn low_water_stops_at_live_or_unsettled_sessions() {
        let (mut kv, mut x) = (MemoryKv::default(), Sessions::default());
        let s: Vec<_> = (1..=4).map(|i| x.open_session(&mut kv, Incarnation(i), false, 0).unwrap()).collect();
        x.block(&mut kv, s[0], e(1), 0).unwrap();
        assert_eq!(raise(&mut x, &mut kv, s[3]), s[0]);
        assert_eq!(x.settle(&mut kv, s[1]), Err(Refused::SessionLive));
        x.settle(&mut kv, s[0]).unwrap();
        assert_eq!(raise(&mut x, &mut kv, s[3]), s[1]);
        assert_eq!(get(&kv, s[0]), None);
        assert_eq!(x.settle(&mut kv, s[0]), Ok(()), "a removed session counts as settled");
        x.block(&mut kv, s[1], e(2), 0).unwrap();
        x.settle(&mut kv, s[1]).unwrap();
        x.block(&mut kv, s[1], e(2), 0).unwrap();
        assert!(x.blocked().next().unwrap().1.settled, "the same fence again changes nothing");
        x.block(&mut kv, s[1], e(3), 0).unwrap();
        assert!(!x.blocked().next().unwrap().1.settled, "a new fence has to be settled again");
        assert_eq!(raise(&mut x, &mut kv, s[3]), s[1]);
        x.settle(&mut kv, s[1]).unwrap();
        x.close(&mut kv, s[2]).unwrap();
        assert_eq!(raise(&mut x, &mut kv, SessionId::GROUP), s[3]);
        assert_eq!(raise(&mut x, &mut kv, s[0]), s[3], "the mark never decreases");
        x.close(&mut kv, s[3]).unwrap();
        assert_eq!(raise(&mut x, &mut kv, SessionId::GROUP), SessionId(5), "the mark never passes the next session id");
        x.check(&kv).unwrap();
    }

    #[test]
    fn replies_are_cached_per_slot() {
        let (mut kv, mut x) = (MemoryKv::default(), Sessions::default());
        let s = x.open_session(&mut kv, Incarnation(1), false, 0).unwrap();
        let op = |slot, seq| OpId { session: s, slot, seq };
        assert!(matches!(admit(&kv, op(0, 1)), Admission::New));
        cache_reply(&mut kv, op(0, 1), &Ok(MetaOutcome::Done));
        cache_reply(&mut kv, op(1, 5), &Err(MetaError::Exists));
        assert!(matches!(admit(&kv, op(0, 1)), Admission::Replay(Ok(MetaOutcome::Done))));
        assert!(matches!(admit(&kv, op(0, 2)), Admission::New));
        assert!(matches!(admit(&kv, op(1, 5)), Admission::Replay(Err(MetaError::Exists))));
        assert!(matches!(admit(&kv, op(1, 4)), Admission::Stale(5)));
        assert!(matches!(admit(&kv, op(2, 0)), Admission::Stale(0)));
        assert!(matches!(admit(&kv, op(SLOTS, 1)), Admission::NoSlot));
        x.check(&kv).unwrap();
        x.block(&mut kv, s, e(1), 0).unwrap();
        assert!(matches!(admit(&kv, op(0, 2)), Admission::Gone));
        x.check(&kv).unwrap();
    }
}
