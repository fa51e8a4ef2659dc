//! Shows the snapshots of a directory above an SMB share in the `.snapshots` of the share's root.
//!
//! That `.snapshots` is the listing of the upper directory, but each of its names leads to the share's path within the
//! snapshot. The rest of the snapshot cannot be reached.

use crate::errors;
use crate::pending::Continuation;
use crate::system::{FileSystem, Shell};
use client::{ClientAnswer, ClientError};
use fuse::Errno;
use fuse::reply::Reply;
use std::collections::BTreeMap;
use types::InodeId;
use wire::directory_snapshots::{SNAPSHOTS_NAME, is_in_snapshot};
use wire::names::{FileKind, MetaError, MetaOp, MetaOutcome};

#[derive(Debug, Default)]
pub(crate) struct InheritedSnapshots {
    /// The components of the mounted directory's path. Empty if the mount inherits nothing.
    path: Vec<Vec<u8>>,
    /// The listings that the kernel has received, with the number of levels that each lies above the root. There is at most one
    /// for each directory that has been above the root.
    listings: BTreeMap<InodeId, usize>,
}

impl InheritedSnapshots {
    pub fn is_inherited(&self, listing: InodeId) -> bool {
        self.listings.contains_key(&listing)
    }
}

/// A lookup that takes several queries.
#[derive(Clone, Debug)]
pub(crate) struct Walk {
    parent: InodeId,
    name: Vec<u8>,
    step: Step,
    /// How far above the root the queried directory is.
    levels: usize,
}

/// The query that a walk waits for.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// The `.snapshots` of this directory.
    Listing(InodeId),
    Parent,
    /// The next directory on the way down within a snapshot.
    Child,
}

impl FileSystem {
    /// `path` is that of the mounted directory.
    pub fn inherit_snapshots(&mut self, path: &str) {
        let components = path.split('/').filter(|name| !["", "."].contains(name));
        self.inherited_snapshots.path = components.map(Vec::from).collect();
    }

    /// Starts the lookup and returns true, if it may concern an inherited snapshot.
    pub(crate) fn look_up_inherited(&mut self, unique: u64, parent: InodeId, name: &[u8], sh: &mut impl Shell) -> bool {
        let InheritedSnapshots { path, listings } = &self.inherited_snapshots;
        let (step, levels) = match listings.get(&parent) {
            Some(levels) => (Step::Child, *levels),
            None if parent == self.settings.root() && name == SNAPSHOTS_NAME && !path.is_empty() => {
                (Step::Listing(parent), 0)
            }
            None => return false,
        };
        let walk = Box::new(Walk { parent, name: name.to_vec(), step, levels });
        self.submit_meta(sh, unique, MetaOp::Lookup { parent, name: name.to_vec() }, Continuation::Inherited(walk));
        true
    }

    pub(crate) fn continue_walk(
        &mut self,
        unique: u64,
        mut walk: Box<Walk>,
        answer: Result<ClientAnswer, ClientError>,
        sh: &mut impl Shell,
    ) {
        let found = match answer {
            Ok(ClientAnswer::Meta(MetaOutcome::Attr { attr, .. })) => Some(attr),
            Err(ClientError::Meta(MetaError::NotFound)) => None,
            Ok(_) => return sh.reply(unique, Reply::error(Errno::IO)),
            Err(e) => return sh.reply(unique, Reply::error(errors::of(e))),
        };
        let InheritedSnapshots { path, listings } = &mut self.inherited_snapshots;
        let op = match (walk.step, found) {
            (Step::Listing(_), Some(attr)) if walk.levels == 0 => {
                return self.reply_entry(unique, walk.parent, &walk.name, &attr, sh);
            }
            (Step::Listing(_), Some(attr)) if is_in_snapshot(attr.ino) => {
                listings.insert(attr.ino, walk.levels);
                return self.reply_entry(unique, walk.parent, &walk.name, &attr, sh);
            }
            (Step::Listing(ino), _) if walk.levels < path.len() => {
                walk.step = Step::Parent;
                walk.levels += 1;
                MetaOp::Parent { ino }
            }
            (Step::Parent, Some(attr)) => {
                walk.step = Step::Listing(attr.ino);
                MetaOp::Lookup { parent: attr.ino, name: SNAPSHOTS_NAME.to_vec() }
            }
            (Step::Child, Some(attr)) if attr.kind == FileKind::Dir => {
                if walk.levels == 0 {
                    return self.reply_entry(unique, walk.parent, &walk.name, &attr, sh);
                }
                let name = path[path.len() - walk.levels].clone();
                walk.levels -= 1;
                MetaOp::Lookup { parent: attr.ino, name }
            }
            _ => return sh.reply(unique, Reply::error(Errno::NOENT)),
        };
        self.submit_meta(sh, unique, op, Continuation::Inherited(walk));
    }
}
