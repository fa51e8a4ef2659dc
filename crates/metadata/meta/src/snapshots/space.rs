//! Measures the old content of the files that are being written under a limit, a quota or a policy, and enforces these.
//!
//! The snapshots of backups and mirrors count towards no limit. They are dropped only for a server that is nearly full.

use super::counted::{CountedContent, counted_snapshots};
use super::hidden::HiddenContent;
use crate::background::{Cursor, JobStatus, LastError};
use crate::context::Context;
use crate::leases::Leases;
use crate::servers::ChunkServers;
use crate::volumes::{self, backups::unused_base, mirrors};
use host::node::Effects;
use meta_state::SnapshottedFile;
use std::collections::{BTreeMap, BTreeSet};
use types::{ChunkId, CsId, InodeId, Nanos, NodeId};
use wire::details::ByteQuota;
use wire::file_snapshots::{Change, FullPolicy, SnapshotId};
use wire::versions::VersionMsg;
use wire::volume::{endangers_writes, is_internal_snapshot};

/// The least time between two measurements of one file.
const INTERVAL: Nanos = Nanos::from_secs(1);
const REPLY_TIMEOUT: Nanos = Nanos::from_secs(2);
/// The time for which the servers' reports may not show the space that a deletion has freed.
const REPORT_DELAY: Nanos = Nanos::from_secs(3);
/// A server with less free space than this, and than a tenth of its capacity, could be full before a deletion takes effect.
const HEADROOM: u64 = 2 << 30;

fn is_nearly_full(servers: &ChunkServers, cs: CsId) -> bool {
    servers.is_out_of_space(cs) || servers.get(cs).is_some_and(|s| s.free() < HEADROOM.min(s.space.capacity / 10))
}

/// A stricter test than [`is_nearly_full`].
fn is_about_to_fill(servers: &ChunkServers, cs: CsId) -> bool {
    servers.is_out_of_space(cs) || servers.get(cs).is_some_and(|s| endangers_writes(s.space.capacity, s.free()))
}

struct Measurement {
    ino: InodeId,
    id: u64,
    started: Nanos,
    awaited: BTreeSet<CsId>,
    /// The old content of all snapshots in the replicas.
    replicated: u64,
    /// The old content of the user's snapshots in the stripes.
    encoded: u64,
    /// The file has a writer, or has had one since it was last measured.
    has_writer: bool,
    /// Some of the old content is on a server that is nearly full.
    fills_server: bool,
    /// Some of the old content is on a server that is about to be full.
    endangers_writes: bool,
    /// One of its chunks is on a server that is nearly full.
    has_full_server: bool,
}

#[derive(Default)]
pub(super) struct SpaceMeter {
    running: Option<Measurement>,
    hidden: HiddenContent,
    counted: CountedContent,
    last_id: u64,
    /// The file that was measured last in this cycle.
    cursor: Cursor<InodeId>,
    last_error: Option<LastError>,
    /// No snapshot is dropped for a full server before this time.
    next_drop: Nanos,
    /// The last result for each file under a quota, with the quota's directory.
    under_quotas: BTreeMap<InodeId, (InodeId, u64)>,
    /// The files whose last result holds until they have a writer or another stamp.
    stamps: BTreeMap<InodeId, Stamp>,
}

/// What the result of a measurement depends on.
#[derive(PartialEq, Eq)]
struct Stamp {
    trim_round: u64,
    highest: u32,
    settings: (Option<u64>, FullPolicy),
    /// The modification and change times reveal a writer that has come and gone between two cycles.
    times: Option<(i64, i64)>,
}

impl Stamp {
    fn of(cx: &Context, ino: InodeId, file: &SnapshottedFile) -> Stamp {
        let settings = (file.settings.size_limit, file.settings.when_full);
        let times = cx.state.inode(ino).map(|inode| (inode.attr.mtime, inode.attr.ctime));
        Stamp { trim_round: file.trim_round, highest: file.highest, settings, times }
    }
}

/// The quota of the volumes' directory limits only their sizes.
fn quota(cx: &Context, ino: InodeId) -> Option<ByteQuota> {
    let mut quotas = cx.state.quotas(ino);
    quotas.retain(|quota| Some(quota.directory) != volumes::directory(&cx.state));
    ByteQuota::of(&quotas)
}

impl SpaceMeter {
    pub fn status(&self) -> JobStatus {
        JobStatus::new("measure-snapshots").with_cursor(&self.cursor).with_error(self.last_error.clone())
    }

    /// Starts the next measurement when it is due. `is_busy` says whether a file has a change on its way.
    pub fn sweep(
        &mut self,
        cx: &Context,
        servers: &ChunkServers,
        leases: &Leases,
        is_busy: impl Fn(InodeId) -> bool,
        fx: &mut Effects,
    ) -> Option<Change> {
        if let Some(late) = self.running.take_if(|running| cx.now.since(running.started) >= REPLY_TIMEOUT) {
            let message = format!("a chunk server did not report the space of inode {} in time", late.ino);
            self.last_error = Some(LastError::new(cx.now, message));
        }
        if self.running.is_some() || !self.cursor.is_running() && self.cursor.is_resting(cx.now) {
            return None;
        } else if !self.cursor.is_running() {
            self.cursor.schedule(cx.now + INTERVAL);
        }
        let files = cx.state.file_snapshots();
        let is_any_full = servers.ids().any(|cs| is_nearly_full(servers, cs));
        let is_due = |(ino, file): &(InodeId, &SnapshottedFile)| {
            let has_base = || unused_base(&cx.state, *ino).or_else(|| mirrors::unused_base(&cx.state, *ino)).is_some();
            let has_rule = file.settings.size_limit.is_some()
                || file.settings.when_full != FullPolicy::FailWrites
                || is_any_full && leases.writer(*ino).is_some() && has_base();
            let may_have_changed =
                || leases.writer(*ino).is_some() || self.stamps.get(ino) != Some(&Stamp::of(cx, *ino, file));
            // What the snapshots of a directory keep does not count towards a quota.
            let is_under_quota = || {
                quota(cx, *ino).is_some()
                    && !cx.state.is_snapshot_directory(*ino)
                    && (cx.state.content_owners(*ino).is_empty()
                        || cx.state.snapshots_of(*ino).any(|own| !own.name.is_empty()))
            };
            file.terms.is_full || file.terms.newest > 0 && may_have_changed() && (has_rule || is_under_quota())
        };
        let Some((ino, _)) =
            files.after(self.cursor.position_or_start()).filter(is_due).find(|(ino, _)| !is_busy(*ino))
        else {
            self.under_quotas.retain(|ino, _| files.terms(*ino).newest > 0);
            self.stamps.retain(|ino, _| files.terms(*ino).newest > 0);
            self.hidden.retain(|ino| files.terms(ino).newest > 0);
            self.counted.retain(|ino| files.terms(ino).newest > 0);
            self.cursor.finish();
            return None;
        };
        let times = cx.state.inode(ino).map(|inode| (inode.attr.mtime, inode.attr.ctime));
        let has_writer = leases.writer(ino).is_some() || self.stamps.get(&ino).is_some_and(|old| old.times != times);
        let is_whole = self.hidden.start(cx, servers, ino, fx) & self.counted.start(cx, servers, ino, has_writer, fx);
        // A file that is being written is measured once more afterwards.
        match files.get(ino).filter(|file| is_whole && leases.writer(ino).is_none() && !file.needs_trim) {
            Some(file) => self.stamps.insert(ino, Stamp::of(cx, ino, file)),
            None => self.stamps.remove(&ino),
        };
        self.cursor.advance(ino);
        self.last_id += 1;
        self.running = Some(Measurement::start(cx, servers, has_writer, ino, self.last_id, fx));
        self.conclude(cx)
    }

    pub fn on_reply(&mut self, cx: &Context, servers: &ChunkServers, cs: CsId, reply: VersionMsg) -> Option<Change> {
        let VersionMsg::Measured { id, bytes } = reply else {
            self.counted.on_reply(&reply);
            self.hidden.on_reply(reply);
            return self.conclude(cx);
        };
        let running = self.running.as_mut().filter(|running| running.id == id)?;
        if running.awaited.remove(&cs) {
            running.replicated += bytes;
            running.endangers_writes |= bytes > 0 && is_about_to_fill(servers, cs);
            running.fills_server |= bytes > 0 && is_nearly_full(servers, cs);
        }
        self.conclude(cx)
    }

    fn conclude(&mut self, cx: &Context) -> Option<Change> {
        let has_replies = self.hidden.is_complete() && self.counted.is_complete();
        let measured = self.running.take_if(|running| running.awaited.is_empty() && has_replies)?;
        let Measurement { ino, has_writer, fills_server, endangers_writes, has_full_server, .. } = measured;
        let file = cx.state.file_snapshots().get(ino)?;
        // The user has not asked for a backup's snapshot, so it must not make writes fail, whatever the policy is.
        if let Some(base) = (has_writer && has_full_server).then(|| unused_base(&cx.state, ino)).flatten() {
            return Some(Change::Delete(base));
        }
        let lacks_space = has_writer && fills_server && cx.now >= self.next_drop;
        // The same holds for a mirror. A working mirror frees its space soon, and a full transfer would need more of it.
        if let Some(base) = lacks_space.then(|| mirrors::unused_base(&cx.state, ino)).flatten() {
            match mirrors::activity(&cx.state, ino) {
                // The last deletion may free enough.
                _ if file.needs_trim => {}
                mirrors::Activity::Stopped => return Some(Change::Delete(base)),
                mirrors::Activity::Idle if endangers_writes => return Some(Change::Delete(base)),
                // The sender gives way by itself.
                mirrors::Activity::Idle | mirrors::Activity::Sending => {}
            }
        }
        let verdict = self.is_over(cx, &measured, file.settings.size_limit);
        let is_over = verdict == Some(true);
        if fills_server && file.needs_trim {
            self.next_drop = cx.now + REPORT_DELAY;
        }
        let may_drop = file.settings.when_full == FullPolicy::DropSnapshot && (is_over || lacks_space);
        match may_drop.then(|| victim(cx, ino, lacks_space)).flatten() {
            // The last deletion may free enough.
            Some(_) if file.needs_trim => None,
            Some(victim) => {
                self.next_drop = if lacks_space { cx.now + REPORT_DELAY } else { self.next_drop };
                Some(Change::Delete(victim))
            }
            None => {
                verdict.filter(|is_full| *is_full != file.terms.is_full).map(|is_full| Change::SetFull { ino, is_full })
            }
        }
    }

    /// Returns whether the user's snapshots exceed a limit or a quota, or `None` while that is being found out.
    fn is_over(&mut self, cx: &Context, measured: &Measurement, limit: Option<u64>) -> Option<bool> {
        let ino = measured.ino;
        let in_stripes = measured.encoded + self.hidden.bytes(ino);
        let exceeds = |meter: &mut Self, replicated: u64| {
            let bytes = in_stripes.saturating_add(replicated);
            limit.is_some_and(|limit| bytes > limit) | meter.exceeds_quota(cx, ino, bytes)
        };
        let counted = counted_snapshots(&cx.state, ino).len();
        let has_internal = cx.state.snapshots_of(ino).count() > counted;
        let is_total_over = exceeds(self, if has_internal && counted == 0 { 0 } else { measured.replicated });
        if !is_total_over || !has_internal || counted == 0 {
            self.counted.forget(ino);
            return Some(is_total_over);
        }
        let estimate = self.counted.estimate(ino);
        if !estimate.is_complete {
            self.stamps.remove(&ino);
        }
        let is_over = exceeds(self, estimate.bytes);
        (is_over || estimate.is_complete).then_some(is_over)
    }

    fn exceeds_quota(&mut self, cx: &Context, ino: InodeId, bytes: u64) -> bool {
        self.under_quotas.remove(&ino);
        let Some(ByteQuota { directory, left }) = quota(cx, ino) else { return false };
        self.under_quotas.insert(ino, (directory, bytes));
        self.under_quotas.values().filter(|(other, _)| *other == directory).map(|(_, bytes)| bytes).sum::<u64>() > left
    }
}

impl Measurement {
    /// Asks one running member of each chunk, if possible one that is nearly full.
    fn start(
        cx: &Context,
        all: &ChunkServers,
        has_writer: bool,
        ino: InodeId,
        id: u64,
        fx: &mut Effects,
    ) -> Measurement {
        let mut requests = BTreeMap::<CsId, Vec<ChunkId>>::new();
        for (_, chunk, record) in cx.state.all_chunks(ino) {
            let running = record.view.members.iter().filter(|member| all.is_running(cx, member.cs));
            if let Some(member) = running.min_by_key(|member| !is_nearly_full(all, member.cs)) {
                requests.entry(member.cs).or_default().push(chunk);
            }
        }
        let awaited = requests.keys().copied().collect();
        let has_full_server = requests.keys().any(|cs| is_nearly_full(all, *cs));
        fx.send.extend(
            requests.into_iter().map(|(cs, chunks)| (NodeId::Cs(cs), VersionMsg::Measure { id, chunks }.into())),
        );
        let old = cx.state.file_stripes(ino, 0).flat_map(|(_, record)| record.built.old_blocks);
        // The content of deleted snapshots is freed when its stripe is encoded again.
        let internal = cx.state.snapshots_of(ino).filter(|snapshot| is_internal_snapshot(&snapshot.name));
        let internal = Vec::from_iter(internal.map(|snapshot| snapshot.id));
        let blocks = old
            .filter(|(snapshot, _)| cx.state.is_snapshot_readable(ino, *snapshot) && !internal.contains(snapshot))
            .map(|(_, blocks)| u64::from(blocks));
        Measurement {
            ino,
            id,
            started: cx.now,
            awaited,
            replicated: 0,
            encoded: blocks.sum::<u64>() * u64::from(types::BLOCK),
            has_writer,
            fills_server: false,
            endangers_writes: false,
            has_full_server,
        }
    }
}

/// Returns the oldest snapshot of the lowest priority that is not in use. An unfinished rollback or stream may need any of them.
fn victim(cx: &Context, ino: InodeId, lacks_space: bool) -> Option<SnapshotId> {
    if volumes::marks(&cx.state, ino).is_some_and(|marks| marks.incomplete.is_some()) {
        return None;
    }
    let all = cx.state.snapshots_of(ino).filter(|snapshot| !mirrors::has_unsent_writes(&snapshot.name));
    let all = all.filter(|snapshot| lacks_space || !is_internal_snapshot(&snapshot.name));
    let all = all.map(|snapshot| (snapshot.priority, SnapshotId { ino, id: snapshot.id }));
    let all = all.filter(|(_, snapshot)| !mirrors::is_recovery_point(&cx.state, *snapshot));
    all.filter(|(_, snapshot)| !cx.state.is_snapshot_in_use(*snapshot)).min().map(|(_, snapshot)| snapshot)
}
