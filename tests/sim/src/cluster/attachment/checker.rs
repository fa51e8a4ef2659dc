//! Checks the guarantees of exclusive volumes against a history.

use super::history::{CONTESTED, History, Interval, Read, Tick, Write};
use crate::cluster::snapshots::model::INITIAL_VALUE;

pub fn check(history: &History) -> Result<(), String> {
    fenced_writes_fail(history)?;
    only_commands_fence(history)?;
    writers_take_turns(history)?;
    history.reads.iter().try_for_each(|read| is_current(history, read))
}

fn fenced_writes_fail(history: &History) -> Result<(), String> {
    for Write { guest, start, acknowledged, .. } in &history.writes {
        let Some(((end, session), fenced)) = acknowledged.zip(history.guests[*guest].fenced) else { continue };
        // The reply to a write that was complete before the fence can wait in a gateway that is frozen or cut off.
        let may_be_late = *start < fenced && history.session_ends.get(&session.0).is_some_and(|ended| *ended < fenced);
        if end > fenced && !may_be_late {
            return Err(format!("guest {guest} was fenced at {fenced}, but its write from {start} succeeded at {end}"));
        }
    }
    Ok(())
}

fn only_commands_fence(history: &History) -> Result<(), String> {
    for (pid, guest) in history.guests.iter().enumerate() {
        let Some((at, error)) = &guest.error else { continue };
        let is_cause = |fence: &Interval| fence.start < *at && fence.end > guest.started;
        if guest.volume != CONTESTED || guest.is_reader || !history.fences.iter().any(is_cause) {
            return Err(format!("no command has fenced guest {pid}, but it failed at {at}: {error}"));
        }
    }
    Ok(())
}

/// No guest writes both before and after another one, except in a migration.
fn writers_take_turns(history: &History) -> Result<(), String> {
    // The first acknowledgement, and the start of the last write that succeeded.
    let mut spans = vec![(Tick::MAX, 0); history.guests.len()];
    for write in history.writes.iter().filter(|write| history.guests[write.guest].volume == CONTESTED) {
        if let Some((end, _)) = write.acknowledged {
            let span = &mut spans[write.guest];
            *span = (span.0.min(end), span.1.max(write.start));
        }
    }
    let has_migrated = |guest: usize| {
        let (started, admitted) = (history.guests[guest].started, history.guests[guest].admitted.unwrap_or(Tick::MAX));
        history.migrations.iter().any(|migration| migration.start < admitted && started < migration.end)
    };
    for (a, b) in (0..spans.len()).flat_map(|b| (0..b).map(move |a| (a, b))) {
        if spans[a].0 < spans[b].1 && spans[b].0 < spans[a].1 && !has_migrated(a) && !has_migrated(b) {
            return Err(format!("guests {a} and {b} have written at the same time: {:?}, {:?}", spans[a], spans[b]));
        }
    }
    Ok(())
}

/// A read must not return a value that had been overwritten, nor reveal a write of a guest that was fenced before an earlier
/// read.
fn is_current(history: &History, read: &Read) -> Result<(), String> {
    let is_here = |write: &&Write| write.block == read.block && history.guests[write.guest].volume == read.volume;
    let index = read.value.checked_sub(1).filter(|_| read.value != INITIAL_VALUE);
    let (complete, fenced) = match index.map(|index| history.writes.get(index as usize)) {
        None => (0, Tick::MAX),
        Some(write) => {
            let write = write.filter(is_here).ok_or_else(|| format!("{read:?} returned what nobody wrote there"))?;
            let fenced = history.guests[write.guest].fenced.unwrap_or(Tick::MAX);
            (write.acknowledged.map_or(fenced, |(end, _)| end.min(fenced)), fenced)
        }
    };
    let overwrites =
        |write: &&Write| write.start > complete && write.acknowledged.is_some_and(|(end, _)| end < read.start);
    if let Some(newer) = history.writes.iter().filter(is_here).find(overwrites) {
        return Err(format!("{read:?} is older than {newer:?}"));
    }
    let is_same_block = |other: &&Read| (other.volume, other.block) == (read.volume, read.block);
    let has_missed = |other: &&Read| other.start > fenced && other.end < read.start && other.value != read.value;
    match history.reads.iter().filter(is_same_block).find(has_missed) {
        Some(other) => Err(format!("{read:?} revealed a write that was fenced at {fenced}, before {other:?}")),
        None => Ok(()),
    }
}
