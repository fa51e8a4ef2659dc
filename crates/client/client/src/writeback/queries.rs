//! Queries that the leased directories answer.

use super::WritebackHandler;
use super::routing::{Detour, Local, answer, refuse};
use super::tree::{Directory, Node};
use std::ops::Bound;
use types::InodeId;
use wire::LeaseKind;
use wire::names::{Attr, DirEntry, FileKind, MetaError, MetaOp, MetaOutcome};

impl WritebackHandler<'_> {
    pub(super) fn query(&mut self, op: &MetaOp, want: LeaseKind) -> Local {
        let result = self.evaluate(op, want);
        if result.is_ok() && !self.is_valid() {
            return Err(Detour::Wait);
        }
        if let (MetaOp::Open { ino }, Ok(_)) = (op, &result) {
            self.state.files.set_open(*ino, true);
        }
        result
    }

    fn evaluate(&self, op: &MetaOp, want: LeaseKind) -> Local {
        let tree = &self.state.tree;
        let covered = |ino: InodeId| tree.covered(ino).ok_or(Detour::Ordinary);
        // Only a new file can be opened without a file lease.
        let attributes = |node: &Node| match want {
            LeaseKind::None => answer(node.outcome()),
            _ if node.attr.kind != FileKind::File || self.state.files.contains(node.attr.ino) => answer(node.outcome()),
            _ => Err(Detour::Ordinary),
        };
        match op {
            MetaOp::Getattr { ino } | MetaOp::Open { ino } => attributes(covered(*ino)?),
            MetaOp::Parent { ino } if tree.readable(*ino).is_some() => attributes(covered(covered(*ino)?.parent)?),
            MetaOp::Lookup { parent, name } => {
                match tree.readable(*parent).ok_or(Detour::Ordinary)?.entries.get(name) {
                    Some((ino, _)) => attributes(covered(*ino)?),
                    None => refuse(MetaError::NotFound),
                }
            }
            MetaOp::Readdir { ino, after, limit } => {
                answer(self.list(tree.readable(*ino).ok_or(Detour::Ordinary)?, after, *limit as usize))
            }
            MetaOp::ReadBody { ino } => {
                answer(MetaOutcome::Body(covered(*ino)?.target.as_deref().ok_or(Detour::Ordinary)?.to_vec()))
            }
            MetaOp::Getxattr { ino, .. } if self.is_bare(*ino) => refuse(MetaError::NoAttr),
            MetaOp::Listxattr { ino } if self.is_bare(*ino) => answer(MetaOutcome::List(Vec::new())),
            _ => Err(Detour::Ordinary),
        }
    }

    /// Whether the inode is known to have no extended attributes.
    fn is_bare(&self, ino: InodeId) -> bool {
        let tree = &self.state.tree;
        let node = tree.nodes.get(&ino).filter(|node| node.cover >= super::tree::Cover::Name);
        node.and_then(|node| tree.readable(node.directory())).is_some()
            && tree.directories.get(&ino).is_none_or(|directory| !directory.has_xattrs)
    }

    /// Lists a page. An entry that is not covered has only its number and type, and is marked as uncertain.
    fn list(&self, directory: &Directory, after: &[u8], limit: usize) -> MetaOutcome {
        let mut rest = directory.entries.range::<[u8], _>((Bound::Excluded(after), Bound::Unbounded));
        let entry = |(name, &(ino, kind)): (&Vec<u8>, &(InodeId, FileKind))| {
            let node = self.state.tree.covered(ino);
            let attr = node.map_or_else(|| Attr::new(ino, kind, 0), |node| node.attr.clone());
            DirEntry { name: name.clone(), attr, certain: node.is_some(), bare: self.is_bare(ino) }
        };
        let entries = rest.by_ref().take(limit).map(entry).collect();
        MetaOutcome::Names { entries, end: rest.next().is_none() }
    }
}
