//! Lists the status of the volumes.

use super::Facts;
use super::faults::Presence;
use super::loads::Loads;
use super::scan::Findings;
use super::sources::{self, Source};
use crate::budget::{Budget, TURN_BUDGET};
use crate::volumes::{self, TEXT_MAX};
use meta_state::State;
use types::InodeId;
use wire::file_snapshots::Snapshot;
use wire::names::{DirEntry, FileKind};
use wire::volume::Marks;
use wire::volume::backups::{LAST_BACKUP_XATTR, VOLUME_SCHEDULE_XATTR, is_backup_base};
use wire::volume::deleted::DeletedName;
use wire::volume::mirrors::is_mirror_snapshot;
use wire::volume::status::{BaseSnapshot, Effect, Fault, Part, StatusReply, VolumeStatus};

/// The lookups for a volume, apart from those for its sources and snapshots.
const VOLUME_COST: usize = 7;
const ENTRIES_PER_PAGE: usize = TURN_BUDGET / (VOLUME_COST + 1);

/// Without `findings`, the state of the chunks is unknown.
pub(super) fn page(
    facts: &Facts,
    findings: Option<&Findings>,
    loads: &Loads,
    after: Vec<u8>,
    last: Option<Vec<u8>>,
) -> StatusReply {
    let (mut volumes, mut budget) = (Vec::new(), Budget::new(TURN_BUDGET));
    for (number, DirEntry { name, attr, .. }) in (1..).zip(entries(facts, after)) {
        if last.as_ref().is_some_and(|last| name > *last) {
            break;
        }
        volumes.extend((attr.kind == FileKind::File).then(|| describe(facts, findings, loads, attr.ino, &mut budget)));
        if budget.is_spent() || number == ENTRIES_PER_PAGE {
            return StatusReply::Volumes { volumes, next: Some(name) };
        }
    }
    StatusReply::Volumes { volumes, next: None }
}

/// Returns at least [`ENTRIES_PER_PAGE`] entries, if there are so many.
fn entries<'a>(facts: &Facts<'a>, after: Vec<u8>) -> Box<dyn Iterator<Item = DirEntry> + 'a> {
    let state = &facts.cx.state;
    match (volumes::directory(state), facts.scoped) {
        (None, _) => Box::new(std::iter::empty()),
        (Some(directory), None) => Box::new(volumes::entries_after(state, directory, after)),
        (Some(directory), Some(scoped)) => {
            let (entries, _) =
                volumes::entries_in_scope(state, directory, &scoped.scope, &after, ENTRIES_PER_PAGE as u32);
            Box::new(entries.into_iter())
        }
    }
}

fn describe(
    facts: &Facts,
    findings: Option<&Findings>,
    loads: &Loads,
    ino: InodeId,
    budget: &mut Budget,
) -> VolumeStatus {
    let state = &facts.cx.state;
    let marks = volumes::marks(state, ino).unwrap_or_default();
    let sources = sources::of(state, ino, &marks);
    budget.charge(VOLUME_COST + sources.len());
    let is_listed = |s: &Snapshot| !(s.is_deleted || is_backup_base(&s.name) || is_mirror_snapshot(&s.name));
    let snapshots = state.snapshots_of(ino).inspect(|_| budget.charge(1)).filter(is_listed).count() as u32;
    let bases = || {
        let all = sources.iter().filter(|source| source.part == Part::Base && source.store.is_none());
        all.take_while(|base| facts.is_visible(base.ino))
    };
    let text = |name| String::from_utf8(volumes::xattr(state, ino, name).filter(|value| value.len() <= TEXT_MAX)?).ok();
    let (replicated, chunks) = state.count_chunks(ino);
    let fault = match findings {
        Some(findings) => {
            let of_chunks = sources.iter().filter_map(|source| findings.faults.of(source));
            of_chunks.chain(allocation_fault(state, findings, ino, replicated)).max()
        }
        None => Some(Fault { effect: Effect::Unknown, part: Part::Own }),
    };
    let abandoned = abandoned_copy(facts, &marks);
    VolumeStatus {
        ino,
        fault: fault.max(snapshot_limit_fault(state, ino)),
        incomplete: volumes::interrupted_operation(facts.cx, facts.sessions, ino, marks).or(abandoned),
        load: loads.of(facts, ino),
        chunks,
        snapshots,
        bases: bases().map(|base| base.ino).collect(),
        base_snapshot: bases().next().and_then(|base| base_snapshot(state, base)),
        stores: sources.iter().filter_map(|source| Some((source.store?, source.part))).collect(),
        last_backup: text(LAST_BACKUP_XATTR).and_then(|time| time.parse().ok()),
        backup_schedule: text(VOLUME_SCHEDULE_XATTR),
    }
}

/// Native snapshots count as the store of a volume that has no csnap store.
fn snapshot_limit_fault(state: &State, ino: InodeId) -> Option<Fault> {
    state.file_snapshots().terms(ino).is_full.then_some(Fault { effect: Effect::WritesWait, part: Part::Store })
}

/// Returns the mirror's mark for an incomplete copy on which no transfer is working. It stands in for the operation, because only
/// the mirror can complete the copy.
fn abandoned_copy(facts: &Facts, marks: &Marks) -> Option<String> {
    let mirror = marks.mirror.filter(|_| marks.incomplete.is_some() && marks.restore_fault().is_none())?;
    let mut holders = volumes::attached_sessions(&facts.cx.state, mirror).filter_map(|id| facts.sessions.get(id));
    if holders.any(|holder| volumes::is_responding(holder, facts.cx.now)) {
        return None;
    }
    String::from_utf8(Marks { mirror: Some(mirror), ..Marks::default() }.encode()).ok()
}

/// A write to a part without a replicated chunk waits until enough servers run to allocate one.
fn allocation_fault(state: &State, findings: &Findings, ino: InodeId, replicated: u32) -> Option<Fault> {
    let inode = state.inode(ino)?;
    let needed = usize::from(inode.layout.min);
    let running = findings.servers.values().filter(|server| **server != Presence::Down).take(needed).count();
    let has_gaps = u64::from(replicated) < inode.attr.size.div_ceil(inode.layout.chunk_bytes());
    (has_gaps && running < needed).then_some(Fault { effect: Effect::WritesWait, part: Part::NewChunks })
}

fn base_snapshot(state: &State, base: &Source) -> Option<BaseSnapshot> {
    let snapshot = base.snapshot.as_ref()?;
    let removal = state.is_retained(base.ino).then(|| state.removal(base.ino)).flatten();
    let former_file = removal.map(|removal| match DeletedName::parse(&removal.name) {
        Some(name) if state.deleted_volumes_directory() == Some(removal.directory) => name.volume,
        _ => removal.name,
    });
    Some(BaseSnapshot { name: snapshot.name.clone(), is_deleted: snapshot.is_deleted, former_file })
}
