//! The operator's commands. Each returns whether it is known to have succeeded; one that was abandoned may still take effect.

use super::calls::Request;
use super::cells::{self, WINDOWS};
use super::model::{File, INITIAL_VALUE, Snapshot, Stage, Writers};
use super::{FILES_MAX, OPERATOR, Run, Setting};
use crate::actor::{AppOp, SlotId};
use crate::cluster::application::file_name;
use bytes::Bytes;
use client::{ClientAnswer, ClientError, ClientOp};
use meta_state::ROOT;
use std::ops::Range;
use types::{BLOCK, Durability, InodeId, Layout};
use wire::LeaseKind;
use wire::file_snapshots::{Change, NewSnapshot, Refusal, SnapshotId};
use wire::names::{MetaError, MetaOp, MetaOutcome, NewInode};

/// The bytes that a flattening compares at once. No chunk boundary lies within them.
const FLATTEN_STEP: u64 = 32 << 10;

pub fn meta(op: MetaOp) -> Request {
    Request::Other(ClientOp::Meta { op, want: LeaseKind::None })
}

impl<W: Setting> Run<W> {
    /// Returns `None` if the outcome is unknown.
    pub(super) fn change(&mut self, slot: SlotId, change: Change) -> Result<Option<Result<(), Refusal>>, String> {
        Ok(match self.call(slot, meta(MetaOp::ChangeSnapshots(Box::new(change))))? {
            Some(Ok(ClientAnswer::Meta(MetaOutcome::SnapshotsChanged(result)))) => Some(result.map(drop)),
            _ => None,
        })
    }

    /// Creates a file with a size in cells, as a clone if there is a `base`.
    pub(super) fn create(&mut self, slot: SlotId, size: u32, base: Option<usize>) -> Result<Option<u32>, String> {
        self.create_with(slot, size, base, Durability::Flush)
    }

    /// Creates a file that another workload will change, while there are no faults.
    pub(crate) fn create_for(
        &mut self,
        writers: Writers,
        base: Option<usize>,
        durability: Durability,
    ) -> Result<u32, String> {
        let file = self.create_with(self.operator(), cells::END, base, durability)?.ok_or("failed to create a file")?;
        self.model.files[file as usize].writers = writers;
        Ok(file)
    }

    /// Writes the initial value to some of the cells in use, while there are no faults.
    pub(crate) fn initialize(&mut self, file: u32) -> Result<(), String> {
        let write = |cells: Range<u32>| AppOp::Write {
            file,
            block: cells.start,
            values: vec![INITIAL_VALUE; cells.len()],
            buffered: false,
        };
        let writes = Vec::from_iter(WINDOWS.into_iter().filter(|_| self.rng.percent(70)).map(write));
        let mut steps = writes.into_iter().chain([AppOp::Flush { file }, AppOp::Close { file }]);
        steps.try_for_each(|op| self.succeed(self.operator(), |_| Request::File(op.clone())))
    }

    fn create_with(
        &mut self,
        slot: SlotId,
        size: u32,
        base: Option<usize>,
        durability: Durability,
    ) -> Result<Option<u32>, String> {
        let file = self.model.files.len() as u32;
        if file == FILES_MAX || !base.map_or(Ok(true), |base| self.read_snapshot(slot, base))? {
            return Ok(None);
        }
        let (writers, origin) = (Writers::Clients, base.map(|base| self.model.snapshots[base].file));
        let (ino, is_clone) = (InodeId::NONE, base.is_some());
        self.model.files.push(File {
            writers,
            origin,
            ino,
            creator: slot,
            stage: Stage::New,
            is_clone,
            is_in_tree: false,
        });
        let (usual, chunk_log2) = (self.cluster.layout(), self.cluster.layout().chunk_log2 + u8::from(file % 4 == 3));
        let new = NewInode { mode: 0o600, uid: 0, gid: 0, mtime: None, exact: true };
        let layout =
            Layout { chunk_log2, stripe_log2: chunk_log2, durability, ..usual }.with_encoding(self.draw_encoding());
        let (parent, name, layout) = (ROOT, file_name(file), Some(layout));
        let create = match base {
            Some(_) => MetaOp::Tmpfile { parent, new, layout },
            None => MetaOp::Create {
                parent,
                name: name.clone(),
                new,
                body: (size <= 1).then(Vec::new),
                layout,
                exclusive: true,
            },
        };
        let Some(Ok(ClientAnswer::Meta(MetaOutcome::Attr { attr, .. }))) = self.call(slot, meta(create))? else {
            return Ok(None);
        };
        self.model.files[file as usize].ino = attr.ino;
        let blocks = base.map_or(0, |base| self.model.snapshots[base].size / cells::bytes(1)).max(size.into()) as u32;
        if !matches!(self.call(slot, Request::File(AppOp::Truncate { file, blocks }))?, Some(Ok(_))) {
            return Ok(None);
        }
        if let Some(base) = base {
            let ino = attr.ino;
            match self.change(slot, Change::SetBase { ino, base: self.model.snapshots[base].id })? {
                Some(Ok(())) => {}
                None | Some(Err(Refusal::Busy(_) | Refusal::NoFile)) => return Ok(None),
                // A directory's snapshot shares no content that is in the inode.
                Some(Err(Refusal::NoSnapshot)) if self.model.snapshots[base].tree.is_some() => return Ok(None),
                Some(Err(refusal)) => return Err(format!("file {file} did not become a clone: {refusal}")),
            }
            if !matches!(self.call(slot, meta(MetaOp::Link { ino, parent, name }))?, Some(Ok(_))) {
                return Ok(None);
            }
            self.model.inherit(file, base);
            self.world.count("clones");
        }
        self.model.files[file as usize].stage = Stage::Ready;
        Ok(Some(file))
    }

    pub(super) fn read_snapshot(&mut self, slot: SlotId, snapshot: usize) -> Result<bool, String> {
        for window in WINDOWS {
            if !matches!(self.call(slot, Request::SnapshotData(snapshot, window))?, Some(Ok(_))) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the command that takes snapshots of these files. Their name is the command's number.
    pub(super) fn begin_take(&mut self, files: &[u32]) -> Change {
        self.begin_take_of(files.iter().map(|file| self.ino(*file)).collect())
    }

    pub(super) fn begin_take_of(&mut self, inodes: Vec<InodeId>) -> Change {
        let take = self.model.takes.len();
        self.model.takes.push(self.start_time()..u64::MAX);
        let new = |ino| NewSnapshot { ino, name: take.to_string(), uuid: take as u128, created: None, schedule: None };
        Change::Take(inodes.into_iter().map(new).collect())
    }

    pub(crate) fn take(&mut self, slot: SlotId, files: &[u32]) -> Result<bool, String> {
        let (change, take) = (self.begin_take(files), self.model.takes.len() - 1);
        let result = self.change(slot, change)?;
        self.find_snapshots();
        match (result, self.model.snapshots.iter().filter(|snapshot| snapshot.take == take).count()) {
            (Some(Ok(())), found) if found == files.len() => Ok(true),
            // The server that has applied it may have died since.
            (Some(Ok(()) | Err(Refusal::Busy(_))) | None, 0) => Ok(false),
            (None | Some(Err(Refusal::Busy(_))), found) if found == files.len() => Ok(false),
            (result, found) => Err(format!("command {take} on {files:?} ended with {result:?}, and {found} snapshots")),
        }
    }

    /// Adds the snapshots that have been committed to the model.
    pub(super) fn find_snapshots(&mut self) {
        self.find_tree_snapshots();
        let (now, model) = (self.world.now(), &mut self.model);
        let Some(state) = super::newest_state(&mut self.world) else { return };
        for (file, &File { ino, .. }) in (0..).zip(&model.files) {
            for found in state.snapshots_of(ino).filter(|found| !found.is_for_directory()) {
                let (id, take) = (SnapshotId { ino, id: found.id }, found.uuid as usize);
                if model.snapshots.iter().all(|known| known.id != id) {
                    model.takes[take].end = model.takes[take].end.min(now);
                    let (size, content) = (found.size, Default::default());
                    model.snapshots.push(Snapshot { file, id, tree: None, size, take, is_deleted: false, content });
                }
            }
        }
    }

    pub(super) fn delete(&mut self, slot: SlotId, snapshot: usize) -> Result<bool, String> {
        let whole = |snapshot: &Snapshot| snapshot.tree.map_or(snapshot.id, |tree| tree.snapshot);
        let id = whole(&self.model.snapshots[snapshot]);
        self.model.snapshots.iter_mut().filter(|other| whole(other) == id).for_each(|other| other.is_deleted = true);
        let result = self.change(slot, Change::Delete(id))?;
        Ok(matches!(result, Some(Ok(()) | Err(Refusal::NoSnapshot | Refusal::NoFile))))
    }

    pub(super) fn remove(&mut self, slot: SlotId, file: u32) -> Result<bool, String> {
        let File { ino, creator, stage, .. } = self.model.files[file as usize];
        if stage == Stage::New
            && !matches!(self.call(creator, meta(MetaOp::Forget { ino }))?, Some(Ok(_) | Err(ClientError::Meta(_))))
        {
            return Ok(false);
        }
        self.model.files[file as usize].stage = Stage::Removed;
        if !self.remove_from_tree(slot, file)? {
            return Ok(false);
        }
        let reply = self.call(slot, meta(MetaOp::Unlink { parent: ROOT, name: file_name(file), keep: false }))?;
        Ok(matches!(reply, Some(Ok(_) | Err(ClientError::Meta(MetaError::NotFound)))))
    }

    /// Makes a clone independent, while other clients use it.
    pub(super) fn flatten(&mut self, file: u32) -> Result<bool, String> {
        let (slot, ino) = (self.clients[OPERATOR], self.ino(file));
        let generation = self.world.slot(slot).generation;
        let Some(Ok(ClientAnswer::Extents(extents))) = self.call(slot, Request::Extents(file))? else {
            return Ok(false);
        };
        for extent in extents.iter().filter(|extent| extent.data) {
            let (mut offset, end) = (extent.offset, extent.offset + extent.length);
            while offset < end {
                let next = end.min((offset + 1).next_multiple_of(FLATTEN_STEP));
                if !self.rewrite(ino, offset, (next - offset) as u32)? {
                    return Ok(false);
                }
                offset = next;
            }
        }
        let is_durable = matches!(self.call(slot, Request::File(AppOp::Flush { file }))?, Some(Ok(_)))
            && self.world.slot(slot).generation == generation;
        let is_flat = is_durable
            && matches!(self.change(slot, Change::RemoveBase { ino })?, Some(Ok(()) | Err(Refusal::NotClone)));
        if is_flat {
            self.model.files[file as usize].is_clone = false;
            self.world.count("clones flattened");
        }
        Ok(is_flat)
    }

    /// Writes a range onto itself.
    fn rewrite(&mut self, ino: InodeId, offset: u64, length: u32) -> Result<bool, String> {
        let slot = self.clients[OPERATOR];
        let data: Bytes = match self.call(slot, Request::Other(ClientOp::Read { ino, offset, length }))? {
            Some(Ok(ClientAnswer::Data(data))) if data.is_empty() => return Ok(true),
            Some(Ok(ClientAnswer::Data(data))) => data,
            _ => return Ok(false),
        };
        match self.call(slot, Request::Other(ClientOp::CompareWrite { ino, offset, expected: data.clone(), data }))? {
            Some(Ok(ClientAnswer::Differs(_))) if length > BLOCK => {
                let half = (length / 2).next_multiple_of(BLOCK);
                Ok(self.rewrite(ino, offset, half)? && self.rewrite(ino, offset + u64::from(half), length - half)?)
            }
            reply => Ok(matches!(reply, Some(Ok(_)))),
        }
    }
}
