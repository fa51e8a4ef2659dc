//! Snapshots of directories as the source of a backup.

use super::omissions::Omissions;
use super::remote::{self, Pending, Remote};
use super::{entry_kind, is_users_xattr, paths};
use crate::error::to_io;
use anyhow::{Result, bail};
use backup_repository::{Entry, EntryKind, Handle, PendingRead, TreeSource};
use client::{ClientAnswer, ClientOp};
use std::io;
use std::ops::Range;
use types::{INLINE_MAX, InodeId};
use volume_admin::snapshots::damage::reports_damage;
use wire::directory_snapshots::stable_number;
use wire::file_snapshots::Query;
use wire::names::{Attr, DirEntry, FileKind, MetaOp, MetaOutcome};

pub(super) struct SnapshotTrees<'a> {
    pub remote: &'a Remote<'a>,
    pub omissions: &'a Omissions<'a>,
}

/// The entry lacks its link target and its extended attributes.
pub(super) fn entry_of(name: Vec<u8>, attr: &Attr) -> Entry {
    let Attr { ino, kind, mode, uid, gid, nlink, size, rdev, atime, mtime, ctime, .. } = *attr;
    Entry {
        name,
        kind: entry_kind(kind),
        mode,
        uid,
        gid,
        atime,
        mtime,
        ctime,
        inode: stable_number(ino),
        links: if kind == FileKind::Dir { 0 } else { nlink.into() },
        size: if kind == FileKind::File { size } else { 0 },
        device: rdev,
        ..Entry::default()
    }
}

fn body_of(outcome: MetaOutcome) -> Result<Vec<u8>> {
    let MetaOutcome::Body(body) = outcome else { bail!("unexpected reply from the cluster: {outcome:?}") };
    Ok(body)
}

impl SnapshotTrees<'_> {
    /// Fetches the link targets and the extended attributes of all entries together.
    pub fn describe(&self, listed: Vec<DirEntry>) -> Result<Vec<(Handle, Entry)>> {
        let with_xattrs = Vec::from_iter((0..listed.len()).filter(|position| !listed[*position].bare));
        let inodes = Vec::from_iter(listed.iter().map(|entry| entry.attr.ino));
        let mut entries = Vec::from_iter(listed.into_iter().map(|entry| entry_of(entry.name, &entry.attr)));

        let symlinks = Vec::from_iter((0..entries.len()).filter(|n| entries[*n].kind == EntryKind::Symlink));
        let targets = self.remote.meta_all(symlinks.iter().map(|n| MetaOp::ReadBody { ino: inodes[*n] }))?;
        for (n, target) in symlinks.into_iter().zip(targets) {
            entries[n].link_target = body_of(target)?;
        }

        let lists = self.remote.meta_all(with_xattrs.iter().map(|n| MetaOp::Listxattr { ino: inodes[*n] }))?;
        let mut xattrs = Vec::new();
        for (n, list) in with_xattrs.into_iter().zip(lists) {
            let MetaOutcome::List(names) = list else { bail!("unexpected reply from the cluster: {list:?}") };
            xattrs.extend(names.into_iter().filter(|name| is_users_xattr(name)).map(|name| (n, name)));
        }
        let queries = xattrs.iter().map(|(n, name)| MetaOp::Getxattr { ino: inodes[*n], name: name.clone() });
        let values = self.remote.meta_all(queries)?;
        for ((n, name), value) in xattrs.into_iter().zip(values) {
            entries[n].xattrs.push((name, body_of(value)?));
        }
        Ok(inodes.into_iter().map(|ino| Handle(ino.0)).zip(entries).collect())
    }

    fn data(&self, file: Handle, pending: Pending) -> io::Result<Vec<u8>> {
        self.remote.wait_for_data(pending).map_err(|error| self.omissions.classify(file, error))
    }
}

impl TreeSource for SnapshotTrees<'_> {
    fn list(&self, directory: Handle) -> io::Result<Vec<(Handle, Entry)>> {
        let mut all = Vec::new();
        let add = |page| self.describe(page).map(|entries| all.extend(entries));
        paths::each_page(&mut |op| self.remote.meta(op), InodeId(directory.0), add).map_err(to_io)?;
        Ok(all)
    }

    fn allocated(&self, file: Handle, size: u64, visit: &mut dyn FnMut(Range<u64>)) -> io::Result<()> {
        let mut offset = 0;
        while offset < size {
            let query = ClientOp::FirstExtents { ino: InodeId(file.0), offset, length: size - offset };
            let ClientAnswer::Extents(extents) =
                self.remote.run(query).map_err(|error| self.omissions.classify(file, error))?
            else {
                return Err(io::Error::other("unexpected reply from the cluster: expected extents"));
            };
            extents.iter().filter(|extent| extent.data).for_each(|data| visit(data.offset..data.offset + data.length));
            let end = extents.last().map(|last| last.offset + last.length).filter(|end| *end > offset);
            offset = end.ok_or_else(|| io::Error::other("it is shorter than its directory entry says"))?;
        }
        Ok(())
    }

    fn read(&self, file: Handle, range: Range<u64>) -> PendingRead<'_> {
        let (ino, length) = (InodeId(file.0), range.end - range.start);
        let read = ClientOp::Read { ino, offset: range.start, length: length as u32 };
        if range.end > INLINE_MAX as u64 {
            let pending = self.remote.submit(read);
            return Box::new(move || self.data(file, pending));
        }
        // Most such files are stored in their inodes, and need not be opened.
        let pending = self.remote.submit(remote::meta(MetaOp::ReadBody { ino }));
        Box::new(move || match self.remote.wait(pending).map_err(to_io)? {
            Ok(ClientAnswer::Meta(MetaOutcome::Body(body))) if body.len() as u64 == length => Ok(body),
            _ => self.data(file, self.remote.submit(read)),
        })
    }

    fn close(&self, file: Handle) {
        self.remote.submit(ClientOp::Close { ino: InodeId(file.0) });
    }

    fn is_excluded(&self, directory: &str, name: &[u8]) -> bool {
        self.omissions.is_excluded(directory, name)
    }

    fn on_skipped(&self, path: &str, cause: &io::Error) {
        self.omissions.add_skipped(path, cause);
    }

    fn are_damaged(&self, files: &[(Handle, u64)]) -> io::Result<Vec<bool>> {
        // Even the smallest files have a chunk once the metadata's budget for them is used up.
        let filled = Vec::from_iter((0..files.len()).filter(|n| files[*n].1 > 0));
        let queries = filled.iter().map(|n| MetaOp::Snapshots(Box::new(Query::Damage { ino: InodeId(files[*n].0.0) })));
        let mut marks = vec![false; files.len()];
        for (n, outcome) in filled.iter().zip(self.remote.meta_all(queries).map_err(to_io)?) {
            marks[*n] = reports_damage(&outcome);
        }
        Ok(marks)
    }
}
