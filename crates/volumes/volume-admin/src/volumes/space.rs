//! Works out whether the cluster has space for the writes and discards of an operation, before any of them is sent.
//!
//! A write goes to the servers of its chunk, however much space the others have, so each server is checked separately. Other
//! volumes can still take the space while the operation runs.

use crate::budget::guard::{Accuracy, NewData, Work};
use crate::snapshots::diff::each_allocated;
use crate::snapshots::native;
use crate::snapshots::native::operations::change_patiently;
use crate::volumes::VolumeFile;
use anyhow::Result;
use session::link::Link;
use session::observer::Observer;
use session::{bail_as, ensure_as};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};
use terminal::units;
use types::{CsId, UNIT};
use volume_stack::Volume;
use wire::details::Space;
use wire::file_snapshots::{Change, SnapshotId};
use wire::names::{MetaOp, MetaOutcome};
use wire::settings::{RESERVE_LIMIT, emergency_reserve};

/// The ranges of this many bytes of a volume are examined together.
pub(crate) const WINDOW: u64 = 1 << 30;
/// The block map takes less than this part of the space of new data.
const OVERHEAD_DIVISOR: u64 = 64;
/// A clone that is in use can get a chunk that never has replicas to answer.
const QUERY_TIMEOUT: Duration = Duration::from_secs(120);

/// Ascending ranges of bytes that do not overlap.
pub(crate) type Ranges = Vec<Range<u64>>;

/// Returns the parts of `ranges` that are inside `others`, and those that are outside.
pub(crate) fn split(ranges: &[Range<u64>], others: &[Range<u64>]) -> (Ranges, Ranges) {
    let mut inside = Ranges::new();
    let mut outside = Ranges::new();
    for range in ranges {
        let mut start = range.start;
        let first = others.partition_point(|other| other.end <= range.start);
        for other in others[first..].iter().take_while(|other| other.start < range.end) {
            outside.push(start..other.start);
            inside.push(start.max(other.start)..range.end.min(other.end));
            start = other.end;
        }
        outside.push(start..range.end);
    }
    outside.retain(|range| !range.is_empty());
    (inside, outside)
}

/// Returns the range from the start of the first to the end of the last.
pub(crate) fn span<'a>(ranges: impl IntoIterator<Item = &'a Range<u64>>) -> Range<u64> {
    ranges.into_iter().cloned().reduce(|a, b| a.start.min(b.start)..a.end.max(b.end)).unwrap_or(0..0)
}

pub(crate) fn allocated(device: &Volume, range: Range<u64>) -> Result<Ranges> {
    collect(|visit| each_allocated(device, range, visit))
}

fn collect(list: impl FnOnce(&mut dyn FnMut(Range<u64>) -> Result<()>) -> Result<()>) -> Result<Ranges> {
    let mut all = Ranges::new();
    list(&mut |range| {
        all.push(range);
        Ok(())
    })?;
    Ok(all)
}

/// The space that an operation needs in each replica of a volume. Its discards must come before its writes.
pub(crate) struct Demand<'a> {
    file: &'a VolumeFile,
    /// The native snapshot for which changes keep old content.
    newest: Option<u32>,
    /// False if the cluster is too old to list the blocks of a file, or a client of the file is.
    is_known: bool,
    /// For each chunk index.
    added: BTreeMap<u32, u64>,
    freed: BTreeMap<u32, u64>,
    /// The bytes that go into other files.
    elsewhere: u64,
}

impl<'a> Demand<'a> {
    pub fn new(link: &mut Link, file: &'a VolumeFile) -> Result<Demand<'a>> {
        let newest = native::list(link, file.ino)?.snapshots.last().map(|listed| listed.snapshot.id);
        // Settling creates the replicas of chunks that were never written. Without them, no server would answer a query.
        let is_known = native::current_map(link, file.ino, u32::MAX)?.is_some()
            && change_patiently(link, &Change::Settle { ino: file.ino }).is_ok_and(|result| result.is_ok());
        Ok(Demand { file, newest, is_known, added: BTreeMap::new(), freed: BTreeMap::new(), elsewhere: 0 })
    }

    pub fn add_elsewhere(&mut self, bytes: u64) {
        self.elsewhere += bytes;
    }

    /// Adds the changes within one [`WINDOW`].
    pub fn add(&mut self, link: &mut Link, writes: &[Range<u64>], discards: &[Range<u64>]) -> Result<()> {
        let ino = self.file.ino;
        let span = span(writes.iter().chain(discards));
        if !self.is_known {
            return Ok(());
        }
        let stored = collect(|visit| native::each_replicated(link, ino, span.clone(), visit))?;
        // These blocks can change without a copy for the snapshot.
        let (unshared, shared) = match self.newest {
            Some(newest) => split(
                &stored,
                &collect(|visit| native::each_change(link, (newest, SnapshotId::current(ino)), span, visit))?,
            ),
            None => (stored, Ranges::new()),
        };
        let log2 = self.file.layout.chunk_log2;
        count(&mut self.added, log2, split(writes, &unshared).1.into_iter().chain(split(discards, &shared).0));
        // Smaller pieces may be of no use to the writes.
        let unit = u64::from(UNIT);
        let whole_units = |range: Range<u64>| range.start.next_multiple_of(unit)..range.end / unit * unit;
        count(&mut self.freed, log2, split(discards, &unshared).0.into_iter().map(whole_units));
        Ok(())
    }

    /// Fails if the space is lacking, and asks if it is reserved for guests. `action` is such as "flattening". `remedy` says what
    /// else the user can do than free or add space.
    pub fn check(self, link: &mut Link, action: &str, remedy: &str, observer: &dyn Observer) -> Result<()> {
        if self.added.is_empty() && self.elsewhere == 0 {
            return Ok(());
        }
        let added = self.added.values().sum::<u64>();
        let freed = self.freed.values().sum::<u64>();
        let mut unplaced = self.elsewhere + added.saturating_sub(freed);
        let mut placed = 0u64;
        if let Some(mut servers) = ServerSpace::query(link)? {
            let members = self.members(link)?;
            let members_of = |index: &u32| members.get(index).map_or(&[][..], Vec::as_slice);
            self.freed.iter().for_each(|(index, bytes)| servers.free(members_of(index), *bytes));
            for (index, bytes) in self.added.iter().filter(|(index, _)| members.contains_key(*index)) {
                let Err(cs) = servers.take(members_of(index), self.file.layout.min.into(), *bytes) else {
                    placed += bytes;
                    continue;
                };
                bail_as!(
                    NoSpace,
                    "it needs {} for new data, and chunk server {cs} has too little free space for its part; delete data or \
                     add disks{remedy}",
                    units::bytes(added)
                );
            }
            unplaced = self.elsewhere + added - placed;
        }
        if unplaced > 0 {
            let needed = unplaced + placed.saturating_sub(freed);
            let free = free_space(link, self.file)?;
            ensure_as!(
                NoSpace,
                needed < free,
                "it needs {}, but the cluster has only {} of free space; delete data or add disks{remedy}",
                units::bytes(needed),
                units::bytes(free)
            );
        }
        let action = format!("{action} volume `{}`", self.file.name);
        let bytes = self.elsewhere + added.saturating_sub(freed);
        NewData { action, work: Work::Copy, accuracy: Accuracy::About, layout: self.file.layout, bytes }
            .confirm(link, observer)
    }

    /// Returns the servers of the chunks that change, as far as those exist.
    fn members(&self, link: &mut Link) -> Result<BTreeMap<u32, Vec<CsId>>> {
        let next =
            |first: u32| [&self.added, &self.freed].iter().filter_map(|all| Some(*all.range(first..).next()?.0)).min();
        let mut members = BTreeMap::new();
        let mut first = next(0);
        while let Some(index) = first
            && let Some(map) = native::current_map(link, self.file.ino, index)?
        {
            let chunks = map.chunks.iter().filter(|chunk| !chunk.members.is_empty());
            members.extend(chunks.map(|chunk| (chunk.index, chunk.members.iter().map(|member| member.cs).collect())));
            first = next(map.end).filter(|next| *next > index);
        }
        Ok(members)
    }
}

/// Fails if a clone has no space for what it inherits in its first `size` bytes. A native one rewrites its own blocks too, which
/// its snapshots then keep.
pub(crate) fn check_flatten(
    link: &mut Link,
    file: &VolumeFile,
    volume: &Volume,
    size: u64,
    observer: &dyn Observer,
) -> Result<()> {
    let mut demand = Demand::new(link, file)?;
    let mut start = 0;
    while start < size {
        // A hole may span many windows.
        let hole =
            volume.extents(start, size - start)?.first().filter(|first| !first.allocated).map(|hole| hole.length);
        let end = size.min(start + hole.unwrap_or(WINDOW));
        if hole.is_none() {
            let data = allocated(volume, start..end)?;
            link.set_deadline(Some(Instant::now() + QUERY_TIMEOUT));
            demand.add(link, &data, &[])?;
            link.set_deadline(None);
        }
        start = end;
    }
    demand.check(link, "flattening", "", observer)
}

/// Adds the lengths of ranges to the sums of their chunks.
fn count(sums: &mut BTreeMap<u32, u64>, chunk_log2: u8, ranges: impl Iterator<Item = Range<u64>>) {
    for Range { mut start, end } in ranges {
        while start < end {
            let index = start >> chunk_log2;
            let stop = (start + 1).next_multiple_of(1 << chunk_log2).min(end);
            *sums.entry(index as u32).or_default() += stop - start;
            start = stop;
        }
    }
}

/// Returns the space for new chunks of a volume.
fn free_space(link: &mut Link, file: &VolumeFile) -> Result<u64> {
    Ok(match link.meta(MetaOp::Space { ino: file.ino })? {
        Ok(MetaOutcome::Space(Space { free, .. }) | MetaOutcome::Statfs { free, .. }) => free,
        _ => u64::MAX,
    })
}

#[derive(Clone, Copy, Debug)]
struct Server {
    /// The bytes that writes can use. They are negative while the emergency reserve is incomplete.
    writable: i64,
    /// An operation that takes more than it frees must leave this many, because the figures are not exact.
    margin: i64,
    growth: i64,
}

/// The running chunk servers.
struct ServerSpace(BTreeMap<CsId, Server>);

impl ServerSpace {
    /// Returns `None` if this host's key may not see the servers.
    fn query(link: &mut Link) -> Result<Option<ServerSpace>> {
        let may_see = session::monitor::check_monitor(link.at.name()?).is_ok();
        let Ok(MetaOutcome::Settings { set, .. }) = link.meta(MetaOp::Settings)? else { return Ok(None) };
        let Some(report) = may_see.then(|| link.status()).transpose()? else { return Ok(None) };
        let servers = report.cs.iter().filter(|server| server.alive).map(|server| {
            let reserve = emergency_reserve(server.capacity, RESERVE_LIMIT.value_in(&set)) as i64;
            let writable = server.capacity as i64 - server.allocated as i64 - reserve;
            (server.id, Server { writable, margin: reserve / 4, growth: 0 })
        });
        Ok(Some(ServerSpace(servers.collect())))
    }

    fn free(&mut self, members: &[CsId], bytes: u64) {
        members.iter().for_each(|cs| _ = self.0.entry(*cs).and_modify(|server| server.growth -= bytes as i64));
    }

    /// A write succeeds if `min` members have space. The error is one that has none.
    fn take(&mut self, members: &[CsId], min: usize, bytes: u64) -> Result<(), CsId> {
        let (mut accepted, mut full) = (0, None);
        for cs in members {
            let Some(server) = self.0.get_mut(cs) else { continue };
            server.growth += (bytes + bytes / OVERHEAD_DIVISOR) as i64;
            match server.growth + if server.growth > 0 { server.margin } else { 0 } <= server.writable {
                true => accepted += 1,
                false => full = Some(*cs),
            }
        }
        full.filter(|_| accepted < min).map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_split_and_counted_by_chunk() {
        let (inside, outside) = split(&[0..10, 12..20, 30..31], &[2..4, 8..14, 20..30]);
        assert_eq!((&inside[..], &outside[..]), (&[2..4, 8..10, 12..14][..], &[0..2, 4..8, 14..20, 30..31][..]));
        let mut sums = BTreeMap::new();
        count(&mut sums, 4, outside.into_iter());
        assert_eq!(sums, [(0, 8), (1, 5)].into());
    }

    #[test]
    fn a_chunk_needs_space_on_enough_of_its_own_servers() {
        let ([a, b, c], server) = ([1, 2, 3].map(CsId), |writable| Server { writable, margin: 10, growth: 0 });
        let servers = || ServerSpace([(a, server(0)), (b, server(50)), (c, server(5000))].into());
        assert_eq!(servers().take(&[a], 1, 1), Err(a));
        assert_eq!((servers().take(&[a, b, c], 2, 40), servers().take(&[a, b, c], 2, 41)), (Ok(()), Err(b)));
        let mut full = servers();
        full.free(&[a], 30);
        assert_eq!((full.take(&[a], 1, 30), full.take(&[a], 1, 1)), (Ok(()), Err(a)));
    }
}
