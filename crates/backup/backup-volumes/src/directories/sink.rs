//! Creates the files of a restore in the cluster.

use super::paths::{self, attr_of};
use super::remote::{Pending, Remote, outcome_of};
use super::{file_kind, is_users_xattr};
use crate::error::to_io;
use anyhow::Result;
use backup_repository::{Entry, EntryKind, Handle, TreeSink};
use bytes::Bytes;
use client::{ClientError, ClientOp};
use session::link::OpResult;
use session::observer::Observer;
use std::collections::{HashMap, HashSet, VecDeque};
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use types::{INLINE_MAX, InodeId};
use volume_admin::budget::reserve::Reserve;
use volume_admin::snapshots::damage::DamageState;
use wire::LeaseKind;
use wire::details::AclKind;
use wire::names::{FileKind, MetaError, MetaOp, NewInode, SetAttr, SetTime, XattrMode};

const MAX_WRITES: usize = 128;
const MAX_WRITE_BYTES: usize = 32 << 20;

pub(super) struct ClusterSink<'a> {
    remote: &'a Remote<'a>,
    writes: Mutex<Writes>,
    /// It is locked only along with `writes`.
    reserve: Option<(Mutex<Reserve>, &'a dyn Observer)>,
    /// The unfinished files that an interrupted restore has created.
    earlier: Mutex<HashSet<Handle>>,
    /// What the paths in the reports of damage start with.
    path: String,
}

#[derive(Default)]
struct Writes {
    /// Each with its length.
    pending: VecDeque<(Pending, usize)>,
    bytes: usize,
    /// How far each unfinished file has been written.
    ends: HashMap<Handle, u64>,
}

impl Writes {
    fn wait_until(&mut self, remote: &Remote, count: usize, bytes: usize) -> Result<()> {
        while (self.pending.len() > count || self.bytes > bytes)
            && let Some((oldest, length)) = self.pending.pop_front()
        {
            self.bytes -= length;
            remote.wait(oldest)??;
        }
        Ok(())
    }
}

fn creation(parent: Handle, entry: &Entry) -> ClientOp {
    let (parent, name) = (InodeId(parent.0), entry.name.clone());
    let new = NewInode { mode: entry.mode, uid: entry.uid, gid: entry.gid, mtime: None, exact: true };
    let op = match entry.kind {
        EntryKind::File => {
            // A file without a body gets a chunk, which an empty one would never write.
            let body = (entry.size == 0).then(Vec::new);
            MetaOp::Create { parent, name, new, body, layout: None, exclusive: true }
        }
        EntryKind::Directory => MetaOp::Mkdir { parent, name, new },
        EntryKind::Symlink => MetaOp::Symlink { parent, name, new, target: entry.link_target.clone() },
        kind => MetaOp::Mknod { parent, name, new, kind: file_kind(kind), rdev: entry.device },
    };
    ClientOp::Meta { op, want: if entry.size > 0 { LeaseKind::Write } else { LeaseKind::None } }
}

fn is_taken(result: &OpResult) -> bool {
    matches!(result, Err(ClientError::Meta(MetaError::Exists)))
}

impl<'a> ClusterSink<'a> {
    pub fn new(remote: &'a Remote<'a>) -> ClusterSink<'a> {
        ClusterSink { remote, writes: Mutex::default(), reserve: None, earlier: Mutex::default(), path: String::new() }
    }

    /// Makes its writes stop at the reserve for guests. `path` is the destination of the restore.
    pub fn within(self, reserve: Reserve, path: &str, observer: &'a dyn Observer) -> ClusterSink<'a> {
        ClusterSink { reserve: Some((Mutex::new(reserve), observer)), path: path.into(), ..self }
    }

    fn earlier(&self) -> MutexGuard<'_, HashSet<Handle>> {
        self.earlier.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Only an interrupted restore of the same backup can have taken a name.
    fn try_create(&self, new: &[(Handle, &Entry)]) -> Result<Vec<Handle>> {
        let created = self.remote.try_all(new.iter().map(|(parent, entry)| creation(*parent, entry)))?;
        let taken = new.iter().zip(&created).filter(|(_, result)| is_taken(result));
        let lookups =
            taken.map(|((parent, entry), _)| MetaOp::Lookup { parent: InodeId(parent.0), name: entry.name.clone() });
        let mut existing = self.remote.meta_all(lookups)?.into_iter();
        let mut handles = Vec::new();
        for result in created {
            if is_taken(&result) {
                let attr = attr_of(existing.next().expect("each has been looked up"))?;
                self.earlier().extend((attr.size > 0).then_some(Handle(attr.ino.0)));
                handles.push(Handle(attr.ino.0));
            } else {
                handles.push(Handle(attr_of(outcome_of(result?)?)?.ino.0));
            }
        }
        Ok(handles)
    }

    fn writes(&self) -> MutexGuard<'_, Writes> {
        self.writes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Empties a directory, and removes the access control lists that it has inherited.
    pub fn clear(&self, top: InodeId) -> Result<()> {
        let (mut unlisted, mut directories) = (vec![top], Vec::new());
        while let Some(parent) = unlisted.pop() {
            paths::each_page(&mut |op| self.remote.meta(op), parent, |page| {
                let (below, others): (Vec<_>, Vec<_>) = page.into_iter().partition(|e| e.attr.kind == FileKind::Dir);
                unlisted.extend(below.iter().map(|entry| entry.attr.ino));
                directories.extend(below.into_iter().map(|entry| MetaOp::Rmdir { parent, name: entry.name }));
                let unlinks = others.into_iter().map(|entry| MetaOp::Unlink { parent, name: entry.name, keep: false });
                self.remote.meta_all(unlinks).map(drop)
            })?;
        }
        directories.into_iter().rev().try_for_each(|rmdir| self.remote.meta(rmdir).map(drop))?;
        for kind in [AclKind::Access, AclKind::Default] {
            let op = MetaOp::Removexattr { ino: top, name: kind.xattr().into() };
            match self.remote.wait(self.remote.submit(super::remote::meta(op)))? {
                Ok(_) | Err(ClientError::Meta(MetaError::NoAttr)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn try_finish(&self, complete: &[(Handle, &Entry)]) -> Result<()> {
        let (remote, mut writes) = (self.remote, self.writes());
        writes.wait_until(remote, 0, 0)?;
        complete.iter().for_each(|(handle, _)| _ = self.earlier().remove(handle));
        let files = || complete.iter().filter(|(_, entry)| entry.size > 0);
        let with_final_hole = files().filter(|(file, entry)| writes.ends.remove(file) != Some(entry.size));
        remote.run_all(
            with_final_hole.map(|(file, entry)| ClientOp::Truncate { ino: InodeId(file.0), size: entry.size }),
        )?;
        remote.run_all(files().map(|(file, _)| ClientOp::Flush { ino: Some(InodeId(file.0)) }))?;
        remote.meta_all(complete.iter().flat_map(|(handle, entry)| {
            entry
                .xattrs
                .iter()
                .filter(|(name, _)| is_users_xattr(name))
                .cloned()
                .map(|(name, value)| MetaOp::Setxattr { ino: InodeId(handle.0), name, value, mode: XattrMode::Either })
        }))?;
        remote.meta_all(complete.iter().map(|(handle, entry)| {
            let set = SetAttr {
                mode: (entry.kind != EntryKind::Symlink).then_some(entry.mode),
                uid: Some(entry.uid),
                gid: Some(entry.gid),
                atime: Some(SetTime::At(entry.atime)),
                mtime: Some(SetTime::At(entry.mtime)),
                ..SetAttr::default()
            };
            MetaOp::Setattr { ino: InodeId(handle.0), set }
        }))?;
        remote.run_all(files().map(|(file, _)| ClientOp::Close { ino: InodeId(file.0) }))?;
        // A cluster that cannot store the mark still gets the file.
        files().filter(|(_, entry)| entry.is_damaged).try_for_each(|&(Handle(ino), _)| {
            remote.call(move |link| DamageState::default().set(link, InodeId(ino), true, &[]).map(drop))
        })
    }
}

impl TreeSink for ClusterSink<'_> {
    fn create(&self, new: &[(Handle, &Entry)]) -> io::Result<Vec<Handle>> {
        self.try_create(new).map_err(to_io)
    }

    fn link(&self, links: &[(Handle, &[u8], Handle)]) -> io::Result<()> {
        let link = |&(parent, name, file): &(Handle, &[u8], Handle)| MetaOp::Link {
            ino: InodeId(file.0),
            parent: InodeId(parent.0),
            name: name.into(),
        };
        let results = self.remote.try_all(links.iter().map(link).map(super::remote::meta)).map_err(to_io)?;
        let mut others = results.into_iter().filter(|result| !is_taken(result));
        others.try_for_each(|result| result.map(drop).map_err(|error| to_io(error.into())))
    }

    fn write_at(&self, file: Handle, offset: u64, data: &[u8]) -> io::Result<()> {
        let (end, copy) = (offset + data.len() as u64, Bytes::copy_from_slice(data));
        let mut writes = self.writes();
        writes.wait_until(self.remote, MAX_WRITES, MAX_WRITE_BYTES).map_err(to_io)?;
        if let Some((reserve, observer)) = self.reserve.as_ref().filter(|_| end > INLINE_MAX as u64) {
            let mut reserve = reserve.lock().unwrap_or_else(PoisonError::into_inner);
            reserve.admit(data.len() as u64, *observer, || writes.wait_until(self.remote, 0, 0)).map_err(to_io)?;
        }
        // Only a buffered write can be stored in the inode.
        let write = ClientOp::Write { ino: InodeId(file.0), offset, data: copy, buffered: end <= INLINE_MAX as u64 };
        writes.pending.push_back((self.remote.submit(write), data.len()));
        writes.bytes += data.len();
        let furthest = writes.ends.entry(file).or_default();
        *furthest = end.max(*furthest);
        Ok(())
    }

    fn finish(&self, complete: &[(Handle, &Entry)]) -> io::Result<()> {
        self.try_finish(complete).map_err(to_io)
    }

    fn read_earlier(&self, file: Handle, offset: u64, length: usize) -> io::Result<Option<Vec<u8>>> {
        if !self.earlier().contains(&file) {
            return Ok(None);
        }
        let read = self.remote.submit(ClientOp::Read { ino: InodeId(file.0), offset, length: length as u32 });
        self.remote.wait_for_data(read).map(Some).map_err(to_io)
    }

    fn on_damaged(&self, path: &str) {
        if let Some((_, observer)) = &self.reserve {
            observer.warn(&format!("`{}{path}` is incomplete, because the backup is damaged", self.path));
        }
    }
}
