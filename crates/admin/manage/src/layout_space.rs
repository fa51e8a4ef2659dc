//! Estimates the space that a change of the storage attributes needs for the data that exists.

use crate::Observer;
use crate::encoding::check_decoding;
use crate::files::tree::{self, Entry};
use crate::layout::{self, Change, Layout};
use anyhow::Result;
use session::error::ErrorKind;
use session::link::Link;
use std::ops::ControlFlow;
use types::InodeId;
use volume_admin::budget::guard::{Accuracy, Need, Work};
use volume_admin::budget::{self, Estimate};
use volume_admin::snapshots::{names, native};
use volume_admin::volumes::inventory::Inventory;
use volume_admin::volumes::{self, VolumeFile};
use wire::names::FileKind;
use wire::space::SpaceReport;
use wire::stripes::FileEncoding;

/// A smaller file in a tree counts with its size, because measuring each would take longer than the change.
const MEASURED_SIZE_MIN: u64 = 16 << 20;

/// The files that have the same placement before the change.
struct Group {
    old: Layout,
    new: Layout,
    /// The data in their replicas.
    replicated: u64,
    /// The disk space that their stripes gain.
    stripe_growth: u64,
}

/// Asks the observer if the data at and below `root` would not fit with the change. Messages call it `what`.
pub(crate) fn confirm(link: &mut Link, root: Entry, change: Change, what: &str, observer: &dyn Observer) -> Result<()> {
    if change.replicas.is_none()
        && change.tier.is_none()
        && change.failure_domain.is_none()
        && change.encoding.is_none()
    {
        return Ok(());
    }
    let Some(report) = budget::report(link) else { return Ok(()) };
    let ino = root.ino;
    let Some(groups) = unless_denied(measure(link, root, change))? else { return Ok(()) };
    // A refusal must not follow the question.
    for group in groups.iter().filter(|group| group.new.encoding().is_none() && group.stripe_growth > 0) {
        let (_, layout) = crate::layout::get(link, ino)?;
        check_decoding(link, (ino, &layout), &group.new, group.stripe_growth, what)?;
    }
    let action = format!("setting {change} on {what}");
    let estimate = estimate(&report, &groups);
    Need { action, work: Work::Replication, accuracy: Accuracy::About, estimate }.confirm_in(link, observer)
}

/// Asks the observer if a new clone of `VOLUME@NAME` requires more replicas of its bases than fit.
pub(crate) fn confirm_clone(
    link: &mut Link,
    snapshot: &str,
    clone: &VolumeFile,
    observer: &dyn Observer,
) -> Result<()> {
    let origin = volumes::inode_of(link, names::parse_name(snapshot)?.0)?;
    let wanted = layout::get(link, clone.ino)?.1;
    let present = layout::get(link, origin)?.1;
    // The clones of csnap require nothing of their bases.
    if raised_for(&wanted, present) == present || native::list(link, origin)?.snapshots.is_empty() {
        return Ok(());
    }
    let Some(report) = budget::report(link) else { return Ok(()) };
    let mut inventory = Inventory::open(&link.at)?;
    let Some(groups) = unless_denied(measure_bases(link, &mut inventory, Some(origin), &wanted, true))? else {
        return Ok(());
    };
    let action = format!("giving `{snapshot}` the replicas of its clone `{}`", clone.name);
    let estimate = estimate(&report, &groups);
    Need { action, work: Work::Replication, accuracy: Accuracy::About, estimate }.confirm_in(link, observer)
}

/// A scoped key may change a file that it may not measure.
fn unless_denied<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if ErrorKind::of(&error) == ErrorKind::PermissionDenied => Ok(None),
        result => result.map(Some),
    }
}

/// Returns the layout that the leader gives to the chunks of a base for the sake of a clone.
fn raised_for(clone: &Layout, base: Layout) -> Layout {
    let domain = if clone.norm > 1 { base.domain.max(clone.domain) } else { base.domain };
    Layout { norm: base.norm.max(clone.norm), domain, ..base }
}

/// Measures the base `next` and the bases below it.
fn measure_bases(
    link: &mut Link,
    inventory: &mut Inventory,
    mut next: Option<InodeId>,
    clone: &Layout,
    includes_retained: bool,
) -> Result<Vec<Group>> {
    let mut groups = Vec::new();
    let listed = if next.is_some() { inventory.bases()? } else { Vec::new() };
    while let Some(ino) = next {
        let summary = listed.iter().find(|base| base.ino == ino);
        let old = match summary {
            Some(base) => base.effective_layout(),
            None => layout::get(link, ino)?.1,
        };
        let new = raised_for(clone, old);
        if new != old && (includes_retained || summary.is_none_or(|base| !base.is_retained)) {
            let replicated = inventory.replicated(ino, old.chunk_bytes())?.bytes;
            groups.push(Group { old, new, replicated, stripe_growth: 0 });
        }
        next = base_of(link, ino)?;
    }
    Ok(groups)
}

fn base_of(link: &mut Link, ino: InodeId) -> Result<Option<InodeId>> {
    Ok(native::list(link, ino)?.base.map(|base| base.snapshot.ino))
}

fn measure(link: &mut Link, root: Entry, change: Change) -> Result<Vec<Group>> {
    let mut inventory = Inventory::open(&link.at)?;
    let mut groups: Vec<Group> = Vec::new();
    let top = root.ino;
    let is_file = root.kind == FileKind::File;
    crate::holders::walk(link, root, |_, entries| {
        for file in inventory.leader().file_encodings(&tree::inodes(entries), None)? {
            let is_its_entry = |entry: &&Entry| entry.ino == file.ino && entry.kind == FileKind::File;
            let Some(entry) = entries.iter().find(is_its_entry) else { continue };
            let old = file.layout;
            let new = crate::holders::change_for(entry, change).of(old);
            let replicated = if file.replicated == 0 || !may_need_replicas(&old, &new) {
                0
            } else if entry.size < MEASURED_SIZE_MIN && entry.ino != top {
                entry.size
            } else {
                inventory.replicated(file.ino, old.chunk_bytes())?.bytes.min(entry.size)
            };
            let stripe_growth = stripe_growth(&file, &new);
            let key = |layout: &Layout| (layout.norm, layout.tier, layout.domain, layout.encoding().is_some());
            match groups.iter_mut().find(|group| key(&group.old) == key(&old)) {
                Some(group) => {
                    group.replicated += replicated;
                    group.stripe_growth += stripe_growth;
                }
                None => groups.push(Group { old, new, replicated, stripe_growth }),
            }
        }
        Ok(ControlFlow::Continue(()))
    })?;
    // The walk has covered the retained bases. In a tree, a live base is usually among the files.
    if is_file {
        let clone = change.of(layout::get(link, top)?.1);
        let base = base_of(link, top)?;
        groups.extend(measure_bases(link, &mut inventory, base, &clone, false)?);
    }
    Ok(groups)
}

fn may_need_replicas(old: &Layout, new: &Layout) -> bool {
    new.norm > old.norm || new.domain > old.domain || new.tier != old.tier
}

/// Returns the disk space that a file's stripes gain as replicas, or with another scheme.
fn stripe_growth(file: &FileEncoding, new: &Layout) -> u64 {
    let scheme_of = |layout: &Layout| layout.encoding().map(|encoding| encoding.scheme);
    let stored = match scheme_of(new) {
        scheme if scheme == scheme_of(&file.layout) => return 0,
        Some(scheme) => file.content_bytes.saturating_mul(scheme.shards() as u64) / u64::from(scheme.data),
        None => file.content_bytes.saturating_mul(new.norm.into()),
    };
    stored.saturating_sub(file.stored_bytes)
}

/// The groups compete for the same free space.
fn estimate(report: &SpaceReport, groups: &[Group]) -> Estimate {
    let parts = groups.iter().flat_map(|group| {
        let old = group.old.with_encoding(None);
        let new = group.new.with_encoding(None);
        [
            Estimate::for_layout_change(report, &old, &new, group.replicated),
            Estimate::for_new_data(report, &new, group.stripe_growth.div_ceil(new.norm.max(1).into())),
        ]
    });
    let add = |sum: Estimate, part: Estimate| Estimate {
        needed: sum.needed.saturating_add(part.needed),
        available: sum.available.min(part.available),
    };
    parts.filter(|part| part.needed > 0).reduce(add).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hosts::replicas::tests::space;

    fn layout(attributes: &str) -> Layout {
        let attributes = Vec::from_iter(attributes.split(' ').map(String::from));
        Change::parse(&attributes).unwrap().of(Layout { domain: 1, ..Layout::default() })
    }

    #[test]
    fn stripes_grow_as_replicas_and_with_more_parity() {
        let file = FileEncoding {
            ino: InodeId(2),
            layout: layout("replicas=3 encoding=4+2"),
            domains: 9,
            replicated: 0,
            encoded: 1,
            content_bytes: 400,
            stored_bytes: 600,
            is_pending: false,
            progress: (0, 1),
            problem: None,
        };
        for (new, growth) in [("none", 600), ("2+2", 200), ("4+2", 0), ("8+2", 0)] {
            assert_eq!(stripe_growth(&file, &layout(&format!("replicas=3 encoding={new}"))), growth, "{new}");
        }
    }

    #[test]
    fn the_needs_of_all_files_add_up() {
        let report = space("h1:40/100 h2:40/100 h3:40/100");
        let group = |old, replicated, stripe_growth| Group {
            old: layout(old),
            new: layout("replicas=3"),
            replicated,
            stripe_growth,
        };
        assert_eq!(estimate(&report, &[group("replicas=3", 30, 0)]).needed, 0);
        let all = estimate(&report, &[group("replicas=1", 30, 0), group("replicas=2", 30, 0)]);
        assert!(all.needed == 90 && all.fits(), "{all:?}");
        let with_stripes = estimate(&report, &[group("replicas=1", 30, 150)]);
        assert_eq!(with_stripes, Estimate { needed: 210, available: 180 });
    }
}
