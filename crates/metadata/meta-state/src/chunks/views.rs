//! View changes. Each one increments the view version, leaves at least `min` members and never reuses a replica id.

use super::alloc::mint;
use super::index::Chunks;
use super::record::{ChunkRecord, get, tombstone_prefix};
use super::servers::is_known;
use crate::command::ViewChange;
use crate::kv::Kv;
use crate::outcome::{ViewRefusal, ViewResult};
use crate::table;
use marks::invariant;
use types::{ChunkId, CsId, Member, View, ViewVer};

enum Rejection {
    BelowMin,
    Refused(ViewRefusal),
}

/// Side effects of a view change.
#[derive(Default)]
struct Effects {
    /// Replicas that became obsolete.
    obsolete: Vec<Member>,
    /// Servers on which older replicas of the chunk were overwritten.
    overwritten: Vec<CsId>,
}

impl Chunks {
    /// Changes a chunk's view at log index `index`, if the view has version `ver` and the change is valid. `min` comes
    /// from the file's layout; the chunk's own `min` rises towards it as members are added.
    pub fn change_view<K: Kv>(
        &mut self,
        kv: &mut K,
        chunk: ChunkId,
        ver: ViewVer,
        change: &ViewChange,
        min: u8,
        index: u64,
    ) -> ViewResult {
        let Some(before) = get(kv, chunk) else { return ViewResult::Gone };
        if before.view.ver != ver {
            return ViewResult::Stale(before.view);
        }
        let mut after = before.clone();
        let effects = match apply_change(kv, &mut after, change) {
            Ok(e) => e,
            Err(Rejection::BelowMin) => return ViewResult::BelowMin(before.view),
            Err(Rejection::Refused(why)) => return ViewResult::Refused(before.view, why),
        };
        after.min = after.min.max(after.effective_min(min));
        invariant!(
            !has_valid_view(&before) || has_valid_view(&after),
            "a view keeps `min` members, each with its own server and id (I2): chunk {chunk}, {change:?}"
        );
        invariant!(after.view.ver > ver, "each change raises the view version: chunk {chunk}");
        self.write(kv, chunk, Some(&before), &after);
        for m in effects.obsolete {
            self.add_tombstone(kv, chunk, m, index);
        }
        for cs in effects.overwritten {
            table::delete_prefix(kv, &tombstone_prefix(cs, chunk));
        }
        ViewResult::Ok(after.view)
    }
}

fn has_valid_view(record: &ChunkRecord) -> bool {
    let is_unique = |member: Member| {
        record.replicas().filter(|other| other.cs == member.cs || other.replica() == member.replica()).count() == 1
    };
    record.view.members.len() >= usize::from(record.min.max(1)) && record.replicas().all(is_unique)
}

fn apply_change<K: Kv>(kv: &K, c: &mut ChunkRecord, change: &ViewChange) -> Result<Effects, Rejection> {
    let why = |x| Err(Rejection::Refused(x));
    let Some(ver) = c.view.ver.0.checked_add(1) else { return why(ViewRefusal::Exhausted) };
    let mut effects = Effects::default();
    match change {
        ViewChange::Drop(m) => {
            if !c.view.has(*m) {
                return why(ViewRefusal::NotMember(*m));
            }
            if c.view.members.len() <= usize::from(c.min) {
                return Err(Rejection::BelowMin);
            }
            c.view.members.retain(|x| x != m);
            effects.obsolete.push(*m);
        }
        ViewChange::JoinBegin(cs) => {
            if let Some(j) = c.view.joiner {
                return why(ViewRefusal::HasJoiner(j));
            }
            if !is_known(kv, *cs) {
                return why(ViewRefusal::UnknownServer(*cs));
            }
            if c.view.on(*cs).is_some() {
                return why(ViewRefusal::ServerTaken(*cs));
            }
            let Some(replica) = mint(c) else { return why(ViewRefusal::Exhausted) };
            c.view.joiner = Some(Member::new(*cs, replica));
        }
        ViewChange::JoinCommit(m) => {
            if c.view.joiner != Some(*m) {
                return why(ViewRefusal::NotJoiner(*m));
            }
            c.view.joiner = None;
            c.view.members.push(*m);
            effects.overwritten.push(m.cs);
        }
        ViewChange::JoinCancel(m) => {
            if c.view.joiner != Some(*m) {
                return why(ViewRefusal::NotJoiner(*m));
            }
            c.view.joiner = None;
            effects.obsolete.push(*m);
        }
        ViewChange::Replace { drop, add } => {
            for (i, m) in drop.iter().enumerate() {
                if !c.view.has(*m) || drop[..i].contains(m) {
                    return why(ViewRefusal::NotMember(*m));
                }
            }
            let joiner = c.view.joiner;
            if let Some(m) = add.iter().find(|m| joiner.is_some_and(|j| j.cs == m.cs)) {
                return why(ViewRefusal::ServerTaken(m.cs));
            }
            swap(kv, c, drop, add, &mut effects)?;
        }
        ViewChange::Reset { survivors } => {
            if !survivors.iter().any(|m| c.view.on(m.cs).is_some()) {
                return why(ViewRefusal::NoSurvivorInView);
            }
            let old = c.view.members.clone();
            let joiner = c.view.joiner;
            swap(kv, c, &old, survivors, &mut effects)?;
            if let Some(j) = joiner {
                c.view.joiner = None;
                if c.view.on(j.cs).is_none() {
                    effects.obsolete.push(j);
                }
            }
        }
    }
    c.view.ver = ViewVer(ver);
    Ok(effects)
}

/// Replaces `drop` with `add`. The caller has checked that `drop` lists distinct members.
fn swap<K: Kv>(
    kv: &K,
    c: &mut ChunkRecord,
    drop: &[Member],
    add: &[Member],
    effects: &mut Effects,
) -> Result<(), Rejection> {
    let why = |x| Err(Rejection::Refused(x));
    let old: View = c.view.clone();
    c.view.members.retain(|m| !drop.contains(m));
    for m in add {
        if !is_known(kv, m.cs) {
            return why(ViewRefusal::UnknownServer(m.cs));
        }
        if c.view.on(m.cs).is_some() {
            return why(ViewRefusal::ServerTaken(m.cs));
        }
        // A server never returns to a lower replica id.
        let had = old.on(m.cs).into_iter().chain(old.joiner.filter(|j| j.cs == m.cs)).map(|x| x.replica()).max();
        match c.minted.iter().position(|x| *x == m.replica()) {
            Some(at) if had.is_none_or(|x| x < m.replica()) => c.minted.remove(at),
            _ => return why(ViewRefusal::NotMinted(*m)),
        };
        c.view.members.push(*m);
        effects.overwritten.push(m.cs);
    }
    if c.view.members.len() < usize::from(c.min) {
        return Err(Rejection::BelowMin);
    }
    // A replica needs no tombstone if its server received a newer one, which overwrites it.
    effects.obsolete.extend(drop.iter().filter(|m| c.view.on(m.cs).is_none()));
    Ok(())
}
