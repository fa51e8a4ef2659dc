//! The snapshots of a directory that has a link to each of the first files. For the model, one such snapshot is a group of
//! snapshots of those files, which clients read through `.snapshots`.

pub mod scenarios;

use super::model::{InTree, Snapshot};
use super::operator::meta;
use super::{Run, Setting, newest_state};
use crate::actor::SlotId;
use crate::cluster::application::file_name;
use client::{ClientAnswer, ClientError};
use meta_state::{ROOT, State};
use types::InodeId;
use wire::directory_snapshots::SNAPSHOTS_NAME;
use wire::file_snapshots::{Change, Refusal, SnapshotId};
use wire::names::{Attr, MetaError, MetaOp, MetaOutcome, NewInode, RenameMode};

const NAME: &[u8] = b"tree";

fn lookup(state: &State, directory: InodeId, path: [&[u8]; 3]) -> Option<Attr> {
    let step = |parent, name: &[u8]| match state.query(&MetaOp::Lookup { parent, name: name.into() }) {
        Ok(MetaOutcome::Attr { attr, .. }) => Some(attr),
        _ => None,
    };
    step(step(step(directory, path[0])?.ino, path[1])?.ino, path[2])
}

impl<W: Setting> Run<W> {
    /// Creates the directory, while there are no faults.
    pub(crate) fn create_tree(&mut self) -> Result<(), String> {
        let new = NewInode { mode: 0o700, uid: 0, gid: 0, mtime: None, exact: true };
        let reply = self.call(self.operator(), meta(MetaOp::Mkdir { parent: ROOT, name: NAME.into(), new }))?;
        let Some(Ok(ClientAnswer::Meta(MetaOutcome::Attr { attr, .. }))) = reply else {
            return Err(format!("the creation of the tree ended with {reply:?}"));
        };
        self.tree = Some(attr.ino);
        for file in self.model.ready_files() {
            let (ino, name, mut parent) = (self.ino(file), file_name(file), attr.ino);
            // A file belongs to the tree either through its recorded parent, or only through a further link.
            if file % 2 == 0 && self.model.is_own(file) {
                let (to_name, mode) = (name.clone(), RenameMode::NoReplace);
                let rename =
                    MetaOp::Rename { parent: ROOT, name: name.clone(), to_parent: parent, to_name, mode, keep: false };
                self.succeed(self.operator(), |_| meta(rename.clone()))?;
                parent = ROOT;
            }
            self.succeed(self.operator(), |_| meta(MetaOp::Link { ino, parent, name: name.clone() }))?;
            self.model.files[file as usize].is_in_tree = true;
        }
        Ok(())
    }

    pub(super) fn begin_tree_snapshot(&mut self) -> Change {
        self.begin_take_of(Vec::from_iter(self.tree))
    }

    pub(super) fn take_tree_snapshot(&mut self, slot: SlotId) -> Result<bool, String> {
        let (change, take) = (self.begin_tree_snapshot(), self.model.takes.len() - 1);
        let result = self.change(slot, change)?;
        self.find_snapshots();
        let shown = Vec::from_iter(self.model.snapshots.iter().filter(|s| s.take == take).map(|s| s.file));
        let is_missing = |file: &u32| self.model.files[*file as usize].is_in_tree && !shown.contains(file);
        match (result, self.model.ready_files().into_iter().find(is_missing)) {
            (Some(Ok(())), None) => Ok(true),
            // The server that has applied it may have died since.
            (Some(Ok(())), _) if shown.is_empty() => Ok(false),
            (None | Some(Err(Refusal::Busy(_))), _) => Ok(false),
            (result, missing) => {
                Err(format!("command {take} on the tree ended with {result:?}, and lacks {missing:?}"))
            }
        }
    }

    pub(super) fn find_tree_snapshots(&mut self) {
        let (now, model) = (self.world.now(), &mut self.model);
        let Some((directory, state)) = self.tree.zip(newest_state(&mut self.world)) else { return };
        for found in state.snapshots_of(directory) {
            let (take, snapshot) = (found.uuid as usize, SnapshotId { ino: directory, id: found.id });
            if model.takes[take].end != u64::MAX {
                continue;
            }
            model.takes[take].end = now;
            model.tree_snapshots.push(snapshot);
            for (file, known) in (0..).zip(&model.files) {
                let path = [SNAPSHOTS_NAME, found.name.as_bytes(), &file_name(file)];
                let Some(Attr { ino, size, .. }) = lookup(state, directory, path) else { continue };
                let (id, tree) = (SnapshotId { ino: known.ino, id: found.id }, Some(InTree { snapshot, ino }));
                model.snapshots.push(Snapshot { file, id, tree, size, take, is_deleted: false, content: [].into() });
            }
        }
    }

    /// Returns whether the file is known to have no link in the tree.
    pub(super) fn remove_from_tree(&mut self, slot: SlotId, file: u32) -> Result<bool, String> {
        let Some(parent) = self.tree.filter(|_| self.model.files[file as usize].is_in_tree) else { return Ok(true) };
        let reply = self.call(slot, meta(MetaOp::Unlink { parent, name: file_name(file), keep: false }))?;
        Ok(matches!(reply, Some(Ok(_) | Err(ClientError::Meta(MetaError::NotFound)))))
    }

    /// Deletes the snapshots of the tree, including those that show no file.
    pub(super) fn delete_tree_snapshots(&mut self) -> Result<(), String> {
        for snapshot in self.model.tree_snapshots.clone() {
            self.insist("delete a snapshot of the tree", |run| {
                Ok(matches!(
                    run.change(run.operator(), Change::Delete(snapshot))?,
                    Some(Ok(()) | Err(Refusal::NoSnapshot))
                ))
            })?;
        }
        let Some(tree) = self.tree else { return Ok(()) };
        self.insist("lift the boundary", |run| {
            Ok(newest_state(&mut run.world).is_some_and(|state| !state.is_marked(tree)))
        })
    }

    /// Its files must have been removed.
    pub(super) fn remove_tree(&mut self) -> Result<(), String> {
        self.insist("remove the tree", |run| {
            let rmdir = meta(MetaOp::Rmdir { parent: ROOT, name: NAME.into() });
            Ok(run.tree.is_none()
                || matches!(
                    run.call(run.operator(), rmdir)?,
                    Some(Ok(_) | Err(ClientError::Meta(MetaError::NotFound)))
                ))
        })
    }
}
