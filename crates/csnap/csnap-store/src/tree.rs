//! The exception tree, a B+ tree. Entries are removed in whole ranges, so nodes are freed when they are empty and never
//! merged.

use crate::edit::Edit;
use crate::page::{Key, Node, Page, Value};
use crate::{Stall, free_map};
use std::ops::Range;

/// Returns a page as a node. `parent` is the level of the node that refers to it.
fn as_node(page: &Page, block: u64, parent: Option<u8>) -> Result<&Node, Stall> {
    match page {
        Page::Node(node) if parent.is_none_or(|level| node.level + 1 == level) => Ok(node),
        _ => Err(Stall::Corrupt(format!("block {block} is not the expected node of the tree"))),
    }
}

fn child_index(node: &Node, key: Key) -> usize {
    node.entries[1..].partition_point(|(lowest, _)| *lowest <= key)
}

/// Returns the first `limit` entries with keys in a range.
pub(crate) fn range(edit: &mut Edit<'_>, keys: Range<Key>, limit: usize) -> Result<Vec<(Key, Value)>, Stall> {
    let mut found = Vec::new();
    if edit.header.root != 0 {
        collect(edit, (edit.header.root, None), &keys, limit, &mut found)?;
    }
    Ok(found)
}

fn collect(
    edit: &mut Edit<'_>,
    (block, parent): (u64, Option<u8>),
    keys: &Range<Key>,
    limit: usize,
    found: &mut Vec<(Key, Value)>,
) -> Result<(), Stall> {
    let page = edit.page(block)?;
    let node = as_node(&page, block, parent)?;
    if node.level == 0 {
        let from = node.entries.partition_point(|(key, _)| *key < keys.start);
        found.extend(node.entries[from..].iter().take_while(|(key, _)| *key < keys.end).take(limit - found.len()));
        return Ok(());
    }
    let first = child_index(node, keys.start);
    for (index, (lowest, child)) in node.entries.iter().enumerate().skip(first) {
        if found.len() >= limit || index > first && *lowest >= keys.end {
            break;
        }
        collect(edit, (child.word, Some(node.level)), keys, limit, found)?;
    }
    Ok(())
}

pub(crate) fn get(edit: &mut Edit<'_>, key: Key) -> Result<Option<Value>, Stall> {
    let next = Key { index: key.index.saturating_add(1), ..key };
    Ok(range(edit, key..next, 1)?.pop().map(|(_, value)| value))
}

/// Inserts or replaces an entry, or with `None` removes it.
pub(crate) fn set(edit: &mut Edit<'_>, key: Key, value: Option<Value>) -> Result<(), Stall> {
    let root = edit.header.root;
    if root == 0 {
        if let Some(value) = value {
            edit.header.root = add_node(edit, Node { level: 0, entries: vec![(key, value)] })?;
        }
        return Ok(());
    }
    match update(edit, (root, None), key, value)? {
        Outcome::Done => {}
        Outcome::Emptied => edit.header.root = 0,
        Outcome::Split { level, lowest, block } => {
            let entries = vec![(Key { owner: 0, index: 0 }, pointer(root)), (lowest, pointer(block))];
            edit.header.root = add_node(edit, Node { level: level + 1, entries })?;
        }
    }
    Ok(())
}

/// What the parent of a changed node has to do.
enum Outcome {
    Done,
    Emptied,
    Split { level: u8, lowest: Key, block: u64 },
}

fn pointer(block: u64) -> Value {
    Value { word: block, crc: 0 }
}

fn update(
    edit: &mut Edit<'_>,
    (block, parent): (u64, Option<u8>),
    key: Key,
    value: Option<Value>,
) -> Result<Outcome, Stall> {
    let page = edit.page(block)?;
    let old = as_node(&page, block, parent)?;
    let (replaced, entry) = if old.level == 0 {
        let place = old.entries.binary_search_by_key(&key, |(key, _)| *key);
        (place.map_or_else(|at| at..at, |at| at..at + 1), value.map(|value| (key, value)))
    } else {
        let at = child_index(old, key);
        match update(edit, (old.entries[at].1.word, Some(old.level)), key, value)? {
            Outcome::Done => return Ok(Outcome::Done),
            Outcome::Emptied => (at..at + 1, None),
            Outcome::Split { lowest, block, .. } => (at + 1..at + 1, Some((lowest, pointer(block)))),
        }
    };
    let mut node = old.clone();
    node.entries.splice(replaced, entry);
    if node.entries.is_empty() {
        free_map::free(edit, block)?;
        edit.header.nodes = edit.header.nodes.saturating_sub(1);
        edit.put(block, None);
        return Ok(Outcome::Emptied);
    }
    let mut outcome = Outcome::Done;
    if node.entries.len() > edit.fanout {
        let (level, entries) = (node.level, node.entries.split_off(node.entries.len() / 2));
        outcome = Outcome::Split { level, lowest: entries[0].0, block: add_node(edit, Node { level, entries })? };
    }
    edit.put(block, Some(Page::Node(node)));
    Ok(outcome)
}

fn add_node(edit: &mut Edit<'_>, node: Node) -> Result<u64, Stall> {
    let block = free_map::find(edit)?;
    free_map::take(edit, block)?;
    edit.header.nodes += 1;
    edit.put(block, Some(Page::Node(node)));
    Ok(block)
}
