//! Breaks the used disk space down by what holds it. See `docs/internals/protocols/holders.md`.

mod names;
mod survey;
mod tally;

use crate::{Cluster, Result};
use session::ensure_as;
use std::collections::BTreeMap;
use std::time::Duration;
use transfer::path;
use types::CsId;
use volume::ROOT;
use volume_admin::volumes::inventory::Inventory;
use wire::directory_snapshots::is_in_snapshot;
use wire::names::FileKind;

pub use tally::Amount;
pub use wire::holders::DataHolder;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// What one holder keeps of one volume or directory.
#[derive(Clone, Debug)]
pub struct Part {
    /// The name of a volume, or the path of a directory.
    pub name: String,
    pub is_volume: bool,
    pub holder: DataHolder,
    pub amount: Amount,
}

/// All figures are bytes on the chunk servers, and so include all replicas and shards.
#[derive(Clone, Debug)]
pub struct Breakdown {
    pub path: String,
    /// The holders that have any data, largest first.
    pub holders: Vec<(DataHolder, Amount)>,
    /// The largest parts, largest first.
    pub parts: Vec<Part>,
    pub omitted_parts: usize,
    /// What the servers use for no holder's data. It is known only for the root.
    pub overhead: Option<u64>,
    /// The servers' trash, which does not count as used. It is known only for the root.
    pub trash: Option<u64>,
    /// The servers that have not answered. Their space is missing from all figures.
    pub unmeasured: Vec<CsId>,
}

impl Breakdown {
    pub fn total(&self) -> u64 {
        self.holders.iter().map(|(_, amount)| amount.used).sum::<u64>() + self.overhead.unwrap_or(0)
    }
}

impl Cluster {
    /// Measures what is stored below a directory, and names its `limit` largest parts. It disturbs no client.
    pub fn space(&self, directory: &str, limit: usize) -> Result<Breakdown> {
        session::keys::check_unscoped(self.name()?)?;
        let deadline = self.deadline();
        let directory = crate::files::normalize_path(directory)?;
        self.with_link_within(CONNECT_TIMEOUT, |link| {
            let top = path::attributes(link, &directory)?;
            ensure_as!(
                InvalidInput,
                top.kind == FileKind::Dir && !is_in_snapshot(top.ino),
                "`{directory}` is not a directory, or lies in a snapshot; name the directory that contains it"
            );
            let mut inventory = Inventory::open(&link.at)?;
            let found = survey::run(link, &mut inventory, top.ino, deadline, self.observer())?;
            let mut holders = BTreeMap::<DataHolder, Amount>::new();
            let mut parts = Vec::from_iter(found.tally.into_parts());
            for (_, holder, amount) in &parts {
                *holders.entry(*holder).or_default() += *amount;
            }
            let mut holders = Vec::from_iter(holders);
            holders.sort_by_key(|(_, amount)| std::cmp::Reverse(amount.used));
            parts.sort_by_key(|(.., amount)| std::cmp::Reverse(amount.used));
            let omitted_parts = parts.split_off(limit.min(parts.len())).len();
            let held: u64 = holders.iter().map(|(_, amount)| amount.used).sum();
            let is_root = top.ino == ROOT;
            Ok(Breakdown {
                parts: names::name_parts(link, &mut inventory, (top.ino, &directory), parts)?,
                path: directory.clone(),
                holders,
                omitted_parts,
                // A server counts a block only once it has left the journal.
                overhead: is_root.then(|| found.used.saturating_sub(held)),
                trash: is_root.then_some(found.trash),
                unmeasured: found.unmeasured.into_iter().collect(),
            })
        })
    }
}
