//! Reads the leader's listing of a tree page by page, and asks the chunk servers for the size of every replica and shard in it.

use super::tally::{Tally, share, snapshot_holders};
use crate::Observer;
use anyhow::Result;
use session::ensure_as;
use session::link::Link;
use session::observer::Progress;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use types::{ChunkId, CsId, InodeId};
use volume_admin::volumes::inventory::Inventory;
use wire::holders::{DataHolder, ReplicaSize, StoredChunk, StoredFile};
use wire::volume::USAGE_CHUNKS_MAX;

#[derive(Default)]
pub(super) struct Findings {
    pub tally: Tally,
    /// The sums over the servers that have answered.
    pub used: u64,
    pub trash: u64,
    pub unmeasured: BTreeSet<CsId>,
}

type Sizes = BTreeMap<(ChunkId, CsId), ReplicaSize>;

pub(super) fn run(
    link: &mut Link,
    inventory: &mut Inventory,
    top: InodeId,
    deadline: Option<Instant>,
    observer: &dyn Observer,
) -> Result<Findings> {
    let mut found = Findings::default();
    found.add_totals(inventory);
    let bar = Progress::start(observer, "measuring", found.used);
    let mut done = 0;
    let mut position = Some((InodeId::NONE, 0));
    while let Some(from) = position {
        let (files, next) = inventory.leader().stored_files(top, from)?;
        let sizes = measure(inventory, &files, &mut found.unmeasured);
        for (file, chunk) in files.iter().flat_map(|file| file.chunks.iter().map(move |chunk| (file, chunk))) {
            let is_in_time = deadline.is_none_or(|deadline| Instant::now() < deadline);
            ensure_as!(TimedOut, is_in_time, "measuring the space has timed out; run `pstorage space`");
            let mut size = ReplicaSize::default();
            for own in chunk.members.iter().filter_map(|member| sizes.get(&(chunk.id, member.cs))) {
                size.current += own.current;
                size.old += own.old;
            }
            let exclusive = exclusive_old_content(inventory, file, chunk, &sizes, size.old);
            found.tally.add(file, chunk, size, &exclusive);
            done += size.current + size.old;
        }
        bar.set_position(done);
        observer.check_cancelled()?;
        // The session must stay alive for the names.
        link.poll(Duration::ZERO)?;
        position = next;
    }
    found.add_totals(inventory);
    Ok(found)
}

impl Findings {
    fn add_totals(&mut self, inventory: &mut Inventory) {
        (self.used, self.trash) = (0, 0);
        for cs in inventory.running_servers() {
            match inventory.ask_server(cs, |server| server.measure(Vec::new())) {
                Some(totals) => {
                    self.used += totals.used;
                    self.trash += totals.trash;
                }
                None => _ = self.unmeasured.insert(cs),
            }
        }
    }
}

fn measure(inventory: &mut Inventory, files: &[StoredFile], unmeasured: &mut BTreeSet<CsId>) -> Sizes {
    let mut by_server = BTreeMap::<CsId, Vec<ChunkId>>::new();
    for chunk in files.iter().flat_map(|file| &file.chunks) {
        chunk.members.iter().for_each(|member| by_server.entry(member.cs).or_default().push(chunk.id));
    }
    let mut sizes = Sizes::new();
    for (cs, chunks) in by_server {
        for batch in chunks.chunks(USAGE_CHUNKS_MAX) {
            match inventory.ask_server(cs, |server| server.measure(batch.to_vec())) {
                Some(measured) => sizes.extend(batch.iter().map(|chunk| (*chunk, cs)).zip(measured.sizes)),
                None => _ = unmeasured.insert(cs),
            }
        }
    }
    sizes
}

/// Returns how much of a chunk's `old` content each holder alone needs, if there are several. One replica stands for all.
fn exclusive_old_content(
    inventory: &mut Inventory,
    file: &StoredFile,
    chunk: &StoredChunk,
    sizes: &Sizes,
    old: u64,
) -> Vec<(DataHolder, u64)> {
    let mut measured =
        chunk.members.iter().filter_map(|member| Some((*member, sizes.get(&(chunk.id, member.cs))?.old)));
    let Some((member, own)) = measured.find(|(_, own)| *own > 0 && chunk.stripe.is_none()) else { return Vec::new() };
    let holders = snapshot_holders(file);
    if holders.len() < 2 {
        return Vec::new();
    }
    let exclusive = |holder: DataHolder| {
        let others = file.snapshots.iter().filter(|(_, other)| *other != holder).map(|(id, _)| *id).collect();
        let kept = inventory.ask_server(member.cs, |server| server.old_content_of(chunk.id, member, others))??;
        Some((holder, share(old, own.saturating_sub(kept), own)))
    };
    holders.into_iter().filter_map(exclusive).collect()
}
