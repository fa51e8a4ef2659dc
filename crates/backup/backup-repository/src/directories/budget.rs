//! Chooses the files that a directory's tree has no space for. A tree lists every blob of its files, even those of holes.

use super::content;
use crate::format::envelope::MAX_BYTES;
use crate::format::node::{Node, encode_tree};
use crate::{Entry, Handle};

/// The limit of a blob also applies after sealing, and to the pack.
pub const TREE_BYTES_MAX: usize = MAX_BYTES - (32 << 20);
/// The difference covers what the estimate leaves out.
const BUDGET: u64 = (MAX_BYTES - (64 << 20)) as u64;
/// An id with its quotes and its comma.
const ID_BYTES: u64 = 67;

/// Returns the positions of the files to skip, or `None` if even the entries without their content are too large.
pub fn oversized(entries: &[(Handle, Entry)], blob_size: usize) -> Option<Vec<usize>> {
    let cost = |entry: &Entry| content::geometry(entry.size, blob_size).map(|cut| cut.slot_count() as u64 * ID_BYTES);
    let costs = Vec::from_iter(entries.iter().map(|(_, entry)| cost(entry)));
    let content: u64 = costs.iter().flatten().sum();
    let mut attributes: u64 = entries.iter().map(|(_, entry)| upper_bound(entry)).sum();
    if attributes + content > BUDGET {
        let exact = |(_, entry): &(Handle, Entry)| encode_tree(vec![Node::from(entry.clone())]).len() as u64;
        attributes = entries.iter().map(exact).sum();
    }
    BUDGET.checked_sub(attributes).map(|budget| largest_beyond(&costs, budget))
}

/// JSON can take six bytes for one.
fn upper_bound(entry: &Entry) -> u64 {
    let xattrs: usize = entry.xattrs.iter().map(|(name, value)| 8 + name.len() + value.len()).sum();
    1024 + 8 * (entry.name.len() + entry.link_target.len() + xattrs) as u64
}

/// A file without a cost cannot be stored at all.
fn largest_beyond(costs: &[Option<u64>], budget: u64) -> Vec<usize> {
    let mut order = Vec::from_iter(0..costs.len());
    order.sort_by_key(|position| costs[*position].unwrap_or(u64::MAX));
    let mut total = 0u64;
    let fits = |position: &&usize| {
        total = total.saturating_add(costs[**position].unwrap_or(u64::MAX));
        total <= budget
    };
    let kept = order.iter().take_while(fits).count();
    order.split_off(kept)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_largest_files_are_skipped() {
        let skipped = |sizes: &[u64]| {
            let entries =
                Vec::from_iter(sizes.iter().map(|size| (Handle(0), Entry { size: *size, ..Entry::default() })));
            oversized(&entries, 1 << 20).unwrap()
        };
        assert_eq!(skipped(&[0, 1, 32 << 40]), [0; 0]);
        assert_eq!(skipped(&[1, 40 << 40, 2]), [1]);
        assert_eq!(skipped(&[31 << 40, 5, 30 << 40, 32 << 40]), [0, 3]);
    }
}
