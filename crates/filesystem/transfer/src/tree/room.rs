//! Checks that a snapshot fits, and decides from the quotas whether the outdated files can stay until the snapshot's have been restored.

use super::prune::Difference;
use super::{SHARED_SIZE_MIN, fill, list};
use anyhow::{Result, bail};
use session::link::Link;
use session::observer::Observer;
use session::{bail_as, ensure_as};
use std::collections::BTreeMap;
use types::plural;
use types::{INLINE_MAX, InodeId};
use wire::details::{Quota, Space, Usage};
use wire::names::{Attr, DirEntry, FileKind, MetaError, MetaOp, MetaOutcome};
use wire::owner_quotas::{Owner, Query, Reply};
use wire::quota_units;
use wire::settings::QUOTA_METADATA;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Order {
    RemoveLast,
    RemoveFirst,
}

/// What a rollback adds to one quota, and what it removes.
struct Demand {
    quota: Quota,
    added: Usage,
    removed: Usage,
    /// A directory of the target that the quota covers.
    shown: String,
}

impl Demand {
    /// Returns the bytes and files by which the restored files would exceed the quota, once `freed` is gone.
    fn excess(&self, freed: Usage) -> Usage {
        let of = |field: fn(Usage) -> u64| match (field(self.quota.limit), field(self.added)) {
            (0, _) | (_, 0) => 0,
            (limit, added) => {
                field(self.quota.used).saturating_sub(field(freed)).saturating_add(added).saturating_sub(limit)
            }
        };
        Usage { bytes: of(|usage| usage.bytes), files: of(|usage| usage.files) }
    }
}

/// The sizes of some entries, with everything below them.
#[derive(Default)]
struct Totals {
    /// The key `None` has those of all owners.
    by_owner: BTreeMap<Option<Owner>, Usage>,
    /// The bytes that a restore writes to the chunk servers.
    copied: u64,
}

fn add(sum: &mut Usage, more: Usage) {
    *sum = Usage { bytes: sum.bytes.saturating_add(more.bytes), files: sum.files + more.files };
}

/// Returns the [units](quota_units) of an entry's metadata.
fn units_of(link: &mut Link, DirEntry { attr, bare, .. }: &DirEntry) -> Result<u64> {
    let xattrs = if *bare { Vec::new() } else { fill::xattrs(link, attr.ino, false)? };
    let bytes = xattrs.iter().map(|(name, value)| quota_units::xattr_bytes(name, value.len())).sum();
    Ok(quota_units::units_of_inode(attr.kind, attr.nlink, attr.size) + quota_units::units_of_bytes(bytes))
}

/// `is_counted` selects the link with which a file counts.
fn measure(
    link: &mut Link,
    shown: &str,
    mut entries: Vec<DirEntry>,
    counts_metadata: bool,
    mut is_counted: impl FnMut(&Attr) -> bool,
) -> Result<Totals> {
    let mut totals = Totals::default();
    while let Some(entry) = entries.pop() {
        let attr = &entry.attr;
        if attr.kind == FileKind::Dir {
            entries.extend(list(link, attr.ino, shown)?);
        } else if attr.nlink > 1 && !is_counted(attr) {
            continue;
        }
        let bytes = if attr.kind == FileKind::File { attr.size } else { 0 };
        totals.copied += if bytes > INLINE_MAX as u64 && bytes < SHARED_SIZE_MIN { bytes } else { 0 };
        let units = if counts_metadata { units_of(link, &entry)? } else { 0 };
        let usage = quota_units::with_units(Usage { bytes, files: 1 }, units);
        for owner in Owner::both(attr.uid, attr.gid).map(Some).into_iter().chain([None]) {
            add(totals.by_owner.entry(owner).or_default(), usage);
        }
    }
    Ok(totals)
}

fn space(link: &mut Link, ino: InodeId) -> Result<Space> {
    match link.meta(MetaOp::Space { ino })?? {
        MetaOutcome::Space(space) => Ok(space),
        other => bail!("unexpected reply from the cluster: expected the free space, got {other:?}"),
    }
}

/// Returns the quotas of a directory and of those above it, either the total ones or those of one owner.
fn quotas(link: &mut Link, ino: InodeId, owner: Option<Owner>) -> Result<Vec<Quota>> {
    let Some(owner) = owner else { return Ok(space(link, ino)?.quotas) };
    match link.meta(MetaOp::OwnerQuotas { ino, query: Query::Of(owner) })? {
        Ok(MetaOutcome::OwnerQuotas(reply)) => Ok(if let Reply::Quotas(all) = *reply { all } else { Vec::new() }),
        Ok(_) | Err(MetaError::OutOfScope) => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

fn has_quotas(link: &mut Link, differences: &[Difference]) -> Result<bool> {
    for Difference { parent, .. } in differences.iter().filter(|difference| !difference.wanted.is_empty()) {
        // Every owner's reply lists each directory that has quotas per owner.
        if !quotas(link, *parent, None)?.is_empty() || !quotas(link, *parent, Some(Owner::default()))?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

fn is_metadata_charged(link: &mut Link) -> Result<bool> {
    Ok(
        matches!(link.meta(MetaOp::Settings)?, Ok(MetaOutcome::Settings { set, .. }) if QUOTA_METADATA.value_in(&set) == 1),
    )
}

/// Fails if the snapshot does not fit a quota, or if the cluster has no space for the files that have to be copied.
pub(super) fn choose_order(link: &mut Link, differences: &[Difference], observer: &dyn Observer) -> Result<Order> {
    let has_quotas = has_quotas(link, differences)?;
    let counts_metadata = has_quotas && is_metadata_charged(link)?;
    let (mut demands, mut links, mut copied) = (BTreeMap::new(), BTreeMap::new(), 0);
    let mut count_link = |attr: &Attr| *links.entry(attr.ino).and_modify(|count| *count += 1).or_insert(1_u64);
    for Difference { parent, shown, outdated, wanted } in differences {
        observer.check_cancelled()?;
        let added = measure(link, shown, wanted.clone(), counts_metadata, |attr| count_link(attr) == 1)?;
        copied += added.copied;
        if !has_quotas {
            continue;
        }
        let outdated = outdated.iter().map(|(entry, _)| entry.clone()).collect();
        let removed =
            measure(link, shown, outdated, counts_metadata, |attr| count_link(attr) == u64::from(attr.nlink))?;
        let only_removed = removed.by_owner.keys().filter(|owner| !added.by_owner.contains_key(owner));
        for owner in added.by_owner.keys().chain(only_removed) {
            for quota in quotas(link, *parent, *owner)? {
                let (nothing, shown) = (Usage::default(), shown.clone());
                let new = Demand { quota, added: nothing, removed: nothing, shown };
                let demand = demands.entry((quota.directory, *owner)).or_insert(new);
                add(&mut demand.added, added.by_owner.get(owner).copied().unwrap_or_default());
                add(&mut demand.removed, removed.by_owner.get(owner).copied().unwrap_or_default());
            }
        }
    }
    for ((_, owner), demand) in &demands {
        let lacking = match demand.excess(demand.removed) {
            Usage { bytes: 0, files: 0 } => continue,
            Usage { bytes: 0, files } => plural::count(files, "file"),
            Usage { bytes, .. } => format!("{bytes} bytes"),
        };
        let whose = owner.map_or("a quota".into(), |owner| format!("the quota of {owner}"));
        bail_as!(
            NoSpace,
            "the snapshot exceeds {whose} on or above `{}` by {lacking}; see `pstorage attr get`, and raise it with `pstorage \
             attr set`",
            demand.shown
        );
    }
    if let Some(first) = differences.first().filter(|_| copied > 0) {
        let free = space(link, first.parent)?.free;
        ensure_as!(
            NoSpace,
            copied <= free,
            "the cluster has {free} bytes free, but the files below 1 MiB need {copied}; see `pstorage space`, and free some"
        );
    }
    let fits_beside = demands.values().all(|demand| demand.excess(Usage::default()) == Usage::default());
    Ok(if fits_beside { Order::RemoveLast } else { Order::RemoveFirst })
}
