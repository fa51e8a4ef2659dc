//! Follows what a server has to serve: its definition, and the directories that are at its paths.
//!
//! A share is bound to its path. A running server therefore resolves the path again and again, and agrees with one that has just
//! started. See `docs/internals/decisions/0175-shares-follow-their-paths.md`.

use super::{Repeated, submit, take_result};
use crate::Share;
use crate::store::ShareRecord;
use anyhow::{Context, Result};
use session::files::ROOT;
use session::link::Link;
use session::records::Record;
use std::collections::BTreeMap;
use types::InodeId;
use wire::names::{FileKind, MetaError, MetaOp, MetaOutcome};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Directory {
    pub path: String,
    pub ino: InodeId,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Target {
    pub share: Share,
    /// By the name of the share. A share whose path leads to no directory is absent.
    pub directories: BTreeMap<String, Directory>,
}

/// Resolves the paths of a definition, one lookup at a time.
struct Resolution {
    target: Target,
    /// The names and paths that are left. The last one is being resolved.
    left: Vec<(String, String)>,
    /// The directory that the first `depth` components of that path lead to.
    reached: InodeId,
    depth: usize,
}

impl Resolution {
    fn new(share: Share) -> Resolution {
        let left = share.paths().map(|(name, path)| (name.to_owned(), path.to_owned())).collect();
        Resolution { target: Target { share, directories: BTreeMap::new() }, left, reached: ROOT, depth: 0 }
    }

    /// Returns `None` once the target is complete.
    fn next_lookup(&mut self) -> Result<Option<MetaOp>> {
        while let Some((name, path)) = self.left.last() {
            if let Some(component) = transfer::path::components(path)?.get(self.depth) {
                return Ok(Some(MetaOp::Lookup { parent: self.reached, name: component.to_vec() }));
            }
            self.target.directories.insert(name.clone(), Directory { path: path.clone(), ino: self.reached });
            self.end_path();
        }
        Ok(None)
    }

    /// Returns false if the reply does not say whether the directory exists.
    fn on_reply(&mut self, reply: Result<MetaOutcome, MetaError>) -> bool {
        match reply {
            Ok(MetaOutcome::Attr { attr, .. }) if attr.kind == FileKind::Dir => {
                self.reached = attr.ino;
                self.depth += 1;
            }
            Ok(MetaOutcome::Attr { .. }) | Err(MetaError::NotFound | MetaError::NotDir | MetaError::BadName) => {
                self.end_path();
            }
            _ => return false,
        }
        true
    }

    fn end_path(&mut self) {
        self.left.pop();
        self.reached = ROOT;
        self.depth = 0;
    }
}

pub struct TargetWatcher {
    name: String,
    record: InodeId,
    definition: Repeated,
    /// With the ticket of its lookup.
    resolution: Option<(Resolution, u64)>,
}

impl TargetWatcher {
    pub fn new(name: &str, record: InodeId) -> TargetWatcher {
        TargetWatcher { name: name.into(), record, definition: Repeated::new(), resolution: None }
    }

    /// Returns the current target about twice a second. It does not wait for the cluster.
    pub fn poll(&mut self, link: &mut Link) -> Result<Option<Target>> {
        let mut resolution = match self.resolution.take() {
            None => {
                let read = || Some(ShareRecord::read_operation(self.record));
                let Some(reply) = self.definition.poll(link, read) else { return Ok(None) };
                let record = ShareRecord::decode_reply(&self.name, reply)?;
                Resolution::new(record.context("the share has been removed")?.share)
            }
            Some((mut resolution, ticket)) => {
                let Some(reply) = take_result(link, ticket) else {
                    self.resolution = Some((resolution, ticket));
                    return Ok(None);
                };
                if !reply.is_some_and(|reply| resolution.on_reply(reply)) {
                    return Ok(None);
                }
                resolution
            }
        };
        let Some(lookup) = resolution.next_lookup()? else { return Ok(Some(resolution.target)) };
        self.resolution = Some((resolution, submit(link, lookup)));
        Ok(None)
    }
}
