//! Copies files within the cluster. Data passes through this host, many files at a time, in bounded memory.

use crate::acl::GroupPermissions;
use crate::partial_upload::{ATTRIBUTE, PREFIX};
use crate::progress::{Meter, Summary};
use crate::source::Source;
use crate::target::{Destination, SourceEntry, is_within, resolve_destination, resolve_source};
use crate::uploader::{Content, NewFile, Uploader};
use crate::{damage_checks, path};
use anyhow::{Context, Result, bail};
use client::{ClientAnswer, ClientError, ClientOp};
use session::link::Link;
use session::observer::Observer;
use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;
use types::InodeId;
use volume_admin::snapshots::damage;
use volume_admin::volumes::encryption;
use wire::LeaseKind;
use wire::names::{Attr, DirEntry, FileKind, MetaError, MetaOp, MetaOutcome, NewInode, SetAttr, SetTime};
use wire::volume::ENCRYPTION_XATTR;

/// What has been read of a file that is small enough to be stored inline.
struct SmallFile {
    body: Vec<u8>,
    is_damaged: bool,
}

/// Options of [`copy`].
#[derive(Clone, Copy, Debug, Default)]
pub struct CopyOptions {
    pub recursive: bool,
    /// Also preserve ACLs, extended attributes and access times. Implies `recursive`.
    pub archive: bool,
    /// Treat the target as the new name, even if it is an existing directory.
    pub exact: bool,
}

struct Copy<'a> {
    to: Uploader<'a>,
    archive: bool,
    /// For files with several hard links: the location of the first copy. The remaining links are queued in `links`.
    first: BTreeMap<InodeId, (InodeId, Vec<u8>)>,
    links: Vec<(InodeId, InodeId, Vec<u8>)>,
    /// Target directories, whose times are set at the end.
    dirs: Vec<(Attr, InodeId)>,
}

/// Copies `sources` to `target` by the rules of cp(1), preserving holes, mode, owner, modification time and hard links.
pub fn copy(
    link: &mut Link,
    sources: &[impl AsRef<str>],
    target: &str,
    how: &CopyOptions,
    observer: &dyn Observer,
) -> Result<Summary> {
    let started = Instant::now();
    let mut c = Copy {
        to: Uploader::new(link, Meter::new(observer, "cp")),
        archive: how.archive,
        first: BTreeMap::new(),
        links: vec![],
        dirs: vec![],
    };
    for source in sources.iter().map(AsRef::as_ref) {
        let mut from = match path::components(source)?.is_empty() {
            true => bail!("cannot copy the root directory `{source}`; copy its entries instead"),
            false => resolve_source(c.to.link, source)?,
        };
        from.attr = c.group_permissions([&from.attr])?.restrict(from.attr);
        let to = resolve_destination(c.to.link, target, &from.name, how.exact, sources.len() > 1)?;
        if from.attr.kind == FileKind::Dir && !(how.recursive || how.archive) {
            bail!("`{source}` is a directory; use -r");
        }
        c.copy_source(&from, &to)?;
    }
    c.finish()?;
    let (files, directories, bytes) = (c.to.files, c.dirs.len() as u64, c.to.bytes);
    Ok(Summary { files, directories, bytes, elapsed: started.elapsed(), ..Summary::default() })
}

impl Copy<'_> {
    /// An archive copy keeps the access control lists, and so the modes.
    fn group_permissions<'a>(&mut self, inodes: impl IntoIterator<Item = &'a Attr>) -> Result<GroupPermissions> {
        if self.archive { Ok(GroupPermissions::default()) } else { GroupPermissions::fetch(self.to.link, inodes) }
    }

    fn copy_source(&mut self, from: &SourceEntry, to: &Destination) -> Result<()> {
        let dir = from.attr.kind == FileKind::Dir;
        match &to.old {
            Some(old) if old.ino == from.attr.ino => {
                bail!("`{}` and `{}` are the same file", from.display_path, to.display_path)
            }
            Some(old) if dir && old.kind != FileKind::Dir => {
                bail!("cannot overwrite non-directory `{}` with directory `{}`", to.display_path, from.display_path)
            }
            Some(old) if !dir && old.kind == FileKind::Dir => {
                bail!("cannot overwrite directory `{}` with non-directory `{}`", to.display_path, from.display_path)
            }
            _ => {}
        }
        if !dir {
            let small = self.read_small_files([&from.attr].into_iter())?.remove(&from.attr.ino);
            return self.copy_file(from.attr.clone(), small, to.parent, to.name.clone(), from.display_path.clone());
        }
        if is_within(self.to.link, to.parent, from.attr.ino)? {
            bail!("cannot copy `{}` into itself, `{}`", from.display_path, to.display_path);
        }
        let made = self.make_dir(&from.attr, to.parent, &to.name, &to.display_path)?;
        self.copy_tree(from.attr.clone(), made)
    }

    fn copy_tree(&mut self, from: Attr, to: InodeId) -> Result<()> {
        let mut todo = VecDeque::from([(from.ino, to)]);
        self.dirs.push((from, to));
        while let Some((from, to)) = todo.pop_front() {
            let mut pages = path::DirReader::of(from);
            while let Some(entries) = pages.next(self.to.link)? {
                let groups = self.group_permissions(entries.iter().map(|e| &e.attr))?;
                let entries = entries.into_iter().map(|e| DirEntry { attr: groups.restrict(e.attr), ..e });
                let (dirs, files): (Vec<_>, Vec<_>) = entries.partition(|e| e.attr.kind == FileKind::Dir);
                self.make_dirs(dirs, to, &mut todo)?;
                let mut files: Vec<_> = files.into_iter().filter(|e| !e.name.starts_with(PREFIX)).collect();
                for e in &mut files {
                    e.attr = groups.restrict(path::current_attr(self.to.link, e)?);
                }
                let mut small = self.read_small_files(files.iter().map(|e| &e.attr))?;
                for e in files {
                    let show = String::from_utf8_lossy(&e.name).into_owned();
                    let read = small.remove(&e.attr.ino);
                    self.copy_file(e.attr, read, to, e.name, show)?;
                }
            }
        }
        Ok(())
    }
    /// Reads, concurrently, those of `files` that are small enough to be stored inline, and their damage marks.
    fn read_small_files<'a>(&mut self, files: impl Iterator<Item = &'a Attr>) -> Result<BTreeMap<InodeId, SmallFile>> {
        let small = |a: &&Attr| a.kind == FileKind::File && a.size > 0 && a.size <= types::INLINE_MAX as u64;
        let mut requests = BTreeMap::new();
        for a in files.filter(small).filter(|a| !self.first.contains_key(&a.ino)) {
            requests.entry(a.ino).or_insert_with(|| {
                let read = self.to.link.submit(ClientOp::Read { ino: a.ino, offset: 0, length: a.size as u32 });
                (read, damage_checks::submit(self.to.link, a))
            });
        }
        let mut out = BTreeMap::new();
        for (ino, (t, damage)) in requests {
            let is_damaged = damage_checks::wait(self.to.link, damage)?;
            match self.to.link.wait(t)? {
                Ok(ClientAnswer::Data(d)) => drop(out.insert(ino, SmallFile { body: d.to_vec(), is_damaged })),
                Ok(o) => bail!("unexpected reply from the cluster: expected file data, got {o:?}"),
                Err(e) => return Err(e).with_context(|| format!("failed to read inode {ino}")),
            }
            self.to.link.submit(ClientOp::Close { ino });
        }
        Ok(out)
    }
    /// Creates the directories `dirs` in `to`, concurrently.
    fn make_dirs(&mut self, dirs: Vec<DirEntry>, to: InodeId, todo: &mut VecDeque<(InodeId, InodeId)>) -> Result<()> {
        let mut requests = vec![];
        for e in dirs {
            let op = MetaOp::Mkdir { parent: to, name: e.name.clone(), new: new_inode(&e.attr) };
            requests.push((self.to.link.submit(ClientOp::Meta { op, want: LeaseKind::None }), e));
        }
        for (t, e) in requests {
            let show = String::from_utf8_lossy(&e.name).into_owned();
            let made = match self.to.link.wait(t)? {
                Ok(ClientAnswer::Meta(o)) => path::attr(o)?.0.ino,
                Err(ClientError::Meta(MetaError::Exists)) => self.existing_dir(to, &e.name, &show)?,
                Ok(o) => bail!("failed to create directory `{show}`: unexpected reply {o:?}"),
                Err(err) => bail!("failed to create directory `{show}`: {err}"),
            };
            self.copy_xattrs(e.attr.ino, made)?;
            todo.push_back((e.attr.ino, made));
            self.dirs.push((e.attr, made));
        }
        Ok(())
    }
    fn make_dir(&mut self, from: &Attr, parent: InodeId, name: &[u8], show: &str) -> Result<InodeId> {
        let op = MetaOp::Mkdir { parent, name: name.to_vec(), new: new_inode(from) };
        let made = match self.to.link.meta(op)? {
            Ok(o) => path::attr(o)?.0.ino,
            Err(MetaError::Exists) => self.existing_dir(parent, name, show)?,
            Err(e) => bail!("failed to create directory `{show}`: {e}"),
        };
        self.copy_xattrs(from.ino, made)?;
        Ok(made)
    }
    /// Looks up a target directory that already exists.
    fn existing_dir(&mut self, parent: InodeId, name: &[u8], show: &str) -> Result<InodeId> {
        let (a, _) = path::attr(self.to.link.meta(MetaOp::Lookup { parent, name: name.to_vec() })??)?;
        if a.kind != FileKind::Dir {
            bail!("`{show}` exists and is not a directory");
        }
        Ok(a.ino)
    }
    fn copy_xattrs(&mut self, from: InodeId, to: InodeId) -> Result<()> {
        for (name, value) in self.read_xattrs(from)? {
            let op = MetaOp::Setxattr { ino: to, name, value, mode: wire::names::XattrMode::Either };
            self.to.link.meta(op)??;
        }
        Ok(())
    }
    fn read_xattrs(&mut self, ino: InodeId) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let mut out = vec![];
        if !self.archive {
            return Ok(out);
        }
        let MetaOutcome::List(names) = self.to.link.meta(MetaOp::Listxattr { ino })?? else {
            bail!("unexpected reply from the cluster: expected a list of extended attributes")
        };
        for name in names.into_iter().filter(|n| n != ATTRIBUTE) {
            match self.to.link.meta(MetaOp::Getxattr { ino, name: name.clone() })? {
                Ok(MetaOutcome::Body(value)) => out.push((name, value)),
                Ok(o) => bail!("unexpected reply from the cluster: expected an extended attribute, got {o:?}"),
                Err(MetaError::NoAttr) => {} // Removed since it was listed.
                Err(e) => return Err(e.into()),
            }
        }
        Ok(out)
    }

    fn copy_file(
        &mut self,
        attr: Attr,
        small: Option<SmallFile>,
        parent: InodeId,
        name: Vec<u8>,
        show: String,
    ) -> Result<()> {
        if attr.nlink > 1 {
            if self.first.contains_key(&attr.ino) {
                self.links.push((attr.ino, parent, name));
                return Ok(());
            }
            self.first.insert(attr.ino, (parent, name.clone()));
        }
        let is_damaged = match &small {
            Some(small) => small.is_damaged,
            None => damage_checks::is_damaged(self.to.link, &attr)?,
        };
        let body = small.map(|small| small.body);
        let header = self.read_encryption_header(&attr).with_context(|| format!("`{show}`"))?;
        // An inline file would get its name before its header.
        let what = self.content_of(&attr, body.filter(|_| header.is_none())).with_context(|| format!("`{show}`"))?;
        let mut xattrs = self.read_xattrs(attr.ino).with_context(|| format!("`{show}`"))?;
        xattrs.extend(header.filter(|_| !self.archive).map(|header| (ENCRYPTION_XATTR.into(), header)));
        self.to.meter.add_total(attr.size);
        let (new, atime) = (new_inode(&attr), self.archive.then_some(attr.atime));
        if is_damaged {
            self.to.meter.observer.warn(&damage::describe(&show));
        }
        self.to.begin(NewFile {
            display_path: show,
            parent,
            name,
            new,
            atime,
            xattrs,
            is_damaged,
            layout: None,
            content: what,
        })
    }
    /// Without this attribute, the copy of an encrypted volume would be served as a plain one that holds cipher text.
    fn read_encryption_header(&mut self, attr: &Attr) -> Result<Option<Vec<u8>>> {
        // The size rules out most files without a query.
        let may_be_volume =
            attr.kind == FileKind::File && attr.size > 0 && attr.size.is_multiple_of(encryption::SECTOR);
        let header = if may_be_volume { encryption::header(self.to.link, attr.ino)? } else { None };
        Ok(header.map(|header| header.to_string().into_bytes()))
    }
    fn content_of(&mut self, attr: &Attr, body: Option<Vec<u8>>) -> Result<Content> {
        let ino = attr.ino;
        Ok(match (attr.kind, body) {
            (FileKind::Symlink, _) => match self.to.link.meta(MetaOp::ReadBody { ino })?? {
                MetaOutcome::Body(b) => Content::Symlink(b),
                other => bail!("unexpected reply from the cluster: expected a symlink target, got {other:?}"),
            },
            (FileKind::File, Some(body)) => Content::Inline(body),
            (FileKind::File, None) if attr.size == 0 => Content::Inline(vec![]),
            (FileKind::File, None) => Content::Data { source: Source::Cluster(ino), size: attr.size, record: None },
            (kind, _) => Content::Special(kind, attr.rdev),
        })
    }

    /// Flushes and names the copied files, creates hard links, and then sets directory times, which creating entries
    /// has changed.
    fn finish(&mut self) -> Result<()> {
        self.to.flush()?;
        for (ino, parent, name) in std::mem::take(&mut self.links) {
            let first = self.first.get(&ino).cloned().context("internal error: a hard link has no first copy")?;
            let show = String::from_utf8_lossy(&name).into_owned();
            let made = path::hard_link(self.to.link, first, (parent, name), &show)?;
            self.to.files += u64::from(made);
        }
        let times = self.dirs.iter().rev().map(|(from, to)| {
            let atime = self.archive.then_some(SetTime::At(from.atime));
            Ok((*to, SetAttr { mtime: Some(SetTime::At(from.mtime)), atime, ..SetAttr::default() }))
        });
        path::set_all(self.to.link, times)
    }
}

fn new_inode(a: &Attr) -> NewInode {
    NewInode { mode: a.mode, uid: a.uid, gid: a.gid, mtime: Some(a.mtime), exact: true }
}
