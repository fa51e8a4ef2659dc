//! Creates the entries of a snapshot that the target lacks or has changed, and gives its directories their attributes.

use super::prune::{Difference, Fate};
use super::{BATCH, SHARED_SIZE_MIN, TreeSummary, access, child, find, list, outcome, submit};
use crate::progress::Meter;
use crate::source::Source;
use crate::uploader::{Content, NewFile, Uploader};
use crate::{damage_checks, partial_upload, path};
use anyhow::{Context, Result, bail};
use client::{ClientAnswer, ClientOp};
use session::link::Link;
use session::observer::Observer;
use std::collections::BTreeMap;
use types::{INLINE_MAX, InodeId, Layout, LayoutChange};
use volume_admin::snapshots::{damage, native};
use wire::details::AclKind;
use wire::file_snapshots::{Change, Query, Refusal, Reply, SnapshotId};
use wire::names::{
    Attr, DirEntry, FileKind, MetaError, MetaOp, MetaOutcome, NewInode, RenameMode, SetAttr, SetTime, XattrMode,
};
use wire::volume::XATTR_PREFIX;

type Xattrs = Vec<(Vec<u8>, Vec<u8>)>;

/// A directory of the snapshot, with its counterpart in the target.
struct Directory {
    source: Attr,
    target: InodeId,
    shown: String,
    /// Neither of the two has extended attributes.
    is_bare: bool,
    /// The target already has the attributes of the source.
    is_final: bool,
    /// This run has created the target, which admits only its owner until it is finished.
    is_new: bool,
}

/// The queries about an entry that is about to be created.
struct Queries {
    layout: u64,
    damage: Option<u64>,
    /// The content of a small file, or the target of a symbolic link.
    body: Option<u64>,
}

struct Fill<'a> {
    to: Uploader<'a>,
    summary: &'a mut TreeSummary,
    /// The entries to replace or remove, by their directory.
    outdated: BTreeMap<InodeId, &'a [(DirEntry, Fate)]>,
    /// The first name of each inode that has several. The others wait in `links` until it exists.
    first: BTreeMap<InodeId, (InodeId, Vec<u8>)>,
    links: Vec<(InodeId, (InodeId, Vec<u8>), String)>,
    unvisited: Vec<Directory>,
    /// The directories that get their attributes once their entries are complete.
    unfinished: Vec<Directory>,
}

/// The directories that have yet to get their attributes, which any later change of their entries would alter again.
pub(super) struct Unfinished(Vec<Directory>);

pub(super) fn run(
    link: &mut Link,
    source: Attr,
    target: InodeId,
    differences: &[Difference],
    summary: &mut TreeSummary,
    observer: &dyn Observer,
) -> Result<Unfinished> {
    let outdated = differences.iter().map(|difference| (difference.parent, &difference.outdated[..])).collect();
    let unvisited =
        vec![Directory { source, target, shown: ".".into(), is_bare: false, is_final: false, is_new: false }];
    let (to, (first, links, unfinished)) = (Uploader::new(link, Meter::new(observer, "copying")), Default::default());
    let mut fill = Fill { to, summary, outdated, first, links, unvisited, unfinished };
    while let Some(directory) = fill.unvisited.pop() {
        fill.visit(directory)?;
    }
    fill.to.flush()?;
    for (ino, name, shown) in std::mem::take(&mut fill.links) {
        let first = fill.first.get(&ino).cloned().context("internal error: a hard link has no first name")?;
        fill.summary.files += u64::from(path::hard_link(fill.to.link, first, name, &shown)?);
    }
    fill.summary.copied_bytes = fill.to.bytes;
    Ok(Unfinished(fill.unfinished))
}

fn settable(attr: &Attr) -> SetAttr {
    let (atime, mtime) = (Some(SetTime::At(attr.atime)), Some(SetTime::At(attr.mtime)));
    SetAttr { mode: Some(attr.mode), uid: Some(attr.uid), gid: Some(attr.gid), atime, mtime, ..SetAttr::default() }
}

fn layout_of(outcome: MetaOutcome) -> Result<Layout> {
    match outcome {
        MetaOutcome::Attr { layout, .. } => Ok(layout),
        other => bail!("unexpected reply from the cluster: expected attributes, got {other:?}"),
    }
}

/// Returns an inode's extended attributes. With `has_records`, that includes those in which the cluster keeps its records.
pub(super) fn xattrs(link: &mut Link, ino: InodeId, has_records: bool) -> Result<Xattrs> {
    let MetaOutcome::List(mut names) = link.meta(MetaOp::Listxattr { ino })?? else {
        bail!("unexpected reply from the cluster: expected a list of extended attributes")
    };
    names.retain(|name| has_records || !name.starts_with(XATTR_PREFIX.as_bytes()));
    let read = |name: Vec<u8>| match link.meta(MetaOp::Getxattr { ino, name: name.clone() })?? {
        MetaOutcome::Body(value) => Ok((name, value)),
        other => bail!("unexpected reply from the cluster: expected an extended attribute, got {other:?}"),
    };
    names.into_iter().map(read).collect()
}

impl Fill<'_> {
    fn visit(&mut self, mut directory: Directory) -> Result<()> {
        let link = &mut *self.to.link;
        let is_unchanged = directory.is_final && directory.is_bare;
        if !directory.is_new && !is_unchanged {
            let is_restricted = access::restrict(link, &directory.source, directory.target, directory.is_bare)
                .with_context(|| format!("cannot change `{}`", directory.shown))?;
            directory.is_final &= !is_restricted;
        }
        let wanted = list(link, directory.source.ino, &directory.shown)?;
        let mut present = list(link, directory.target, &directory.shown)?;
        if let Some(outdated) = self.outdated.get(&directory.target) {
            present.retain(|entry| outdated.binary_search_by(|(other, _)| other.name.cmp(&entry.name)).is_err());
            directory.is_final = false;
        }
        let mut missing = Vec::new();
        for entry in wanted {
            let (name, shown) = ((directory.target, entry.name.clone()), child(&directory.shown, &entry.name));
            let is_linked = entry.attr.kind != FileKind::Dir && entry.attr.nlink > 1;
            match find(&present, &entry.name) {
                _ if is_linked && *self.first.entry(entry.attr.ino).or_insert(name.clone()) != name => {
                    self.links.push((entry.attr.ino, name, shown));
                    directory.is_final = false;
                }
                Some(DirEntry { attr, bare, .. }) if entry.attr.kind == FileKind::Dir => {
                    let (is_bare, is_final) = (entry.bare && *bare, settable(attr) == settable(&entry.attr));
                    let target = attr.ino;
                    self.unvisited.push(Directory {
                        source: entry.attr,
                        target,
                        shown,
                        is_bare,
                        is_final,
                        is_new: false,
                    });
                }
                Some(_) => {}
                None => missing.push(entry),
            }
        }
        if !missing.is_empty() {
            directory.is_final = false;
            self.create_all(&directory, &missing)?;
        }
        self.unfinished.extend((!directory.is_final || !directory.is_bare).then_some(directory));
        Ok(())
    }

    fn create_all(&mut self, directory: &Directory, missing: &[DirEntry]) -> Result<()> {
        let link = &mut *self.to.link;
        let inherited = layout_of(link.meta(MetaOp::Getattr { ino: directory.source.ino })??)?;
        let inherits_acl = !directory.is_bare && access::acl_of(link, directory.target, AclKind::Default)?.is_some();
        for batch in missing.chunks(BATCH) {
            self.to.meter.observer.check_cancelled()?;
            let link = &mut *self.to.link;
            let queries = Vec::from_iter(batch.iter().map(|entry| Queries::submit(link, &entry.attr)));
            // The uploader takes all replies that arrive while it runs.
            let describe = |(entry, queries): (&DirEntry, Queries)| {
                let shown = child(&directory.shown, &entry.name);
                let file = queries.describe(link, entry, (directory.target, inherited), shown.clone());
                file.with_context(|| format!("cannot read `{shown}` in the snapshot"))
            };
            let files = batch.iter().zip(queries).map(describe).collect::<Result<Vec<_>>>()?;
            for (entry, file) in batch.iter().zip(files) {
                let shown = file.display_path.clone();
                self.create(entry, file, inherits_acl).with_context(|| format!("cannot create `{shown}`"))?;
            }
        }
        Ok(())
    }

    /// With `inherits_acl`, the entry gets its directory's default access control list, which its own has to replace.
    fn create(&mut self, entry: &DirEntry, mut file: NewFile, inherits_acl: bool) -> Result<()> {
        let attr = &entry.attr;
        if attr.kind == FileKind::Dir {
            return self.create_directory(entry, file, inherits_acl);
        }
        let has_acl = file.xattrs.iter().any(|(name, _)| name == AclKind::Access.xattr());
        if inherits_acl && !has_acl && attr.kind != FileKind::Symlink {
            file.xattrs.push((AclKind::Access.xattr().into(), Vec::new()));
        }
        if file.is_damaged {
            self.to.meter.observer.warn(&damage::describe(&file.display_path));
            self.summary.damaged += 1;
        }
        self.summary.files += 1;
        self.to.meter.add_total(attr.size);
        if attr.kind != FileKind::File || attr.size < SHARED_SIZE_MIN || !share(self.to.link, attr, &file)? {
            return self.to.begin(file);
        }
        self.summary.shared_bytes += attr.size;
        self.to.meter.advance(attr.size);
        Ok(())
    }

    fn create_directory(&mut self, entry: &DirEntry, file: NewFile, inherits_acl: bool) -> Result<()> {
        let (NewFile { parent, name, new, layout, display_path: shown, .. }, link) = (file, &mut *self.to.link);
        // Its mode may be the mask of an access control list that it does not have yet.
        let made = link.meta(MetaOp::Mkdir { parent, name, new: NewInode { mode: 0o700, ..new } })??;
        let ino = path::attr(made)?.0.ino;
        if !entry.bare
            && let Some(value) = access::acl_of(link, entry.attr.ino, AclKind::Default)?
        {
            link.meta(MetaOp::Setxattr {
                ino,
                name: AclKind::Default.xattr().into(),
                value,
                mode: XattrMode::Either,
            })??;
        }
        if let Some(layout @ Layout { norm, min, domain, chunk_log2, durability, tier, .. }) = layout {
            let (replicas, domain, chunk_log2) = (Some((norm, min)), Some(domain), Some(chunk_log2));
            let change = LayoutChange { replicas, domain, chunk_log2, durability: Some(durability) };
            link.meta(MetaOp::SetLayout { ino, change })??;
            link.meta(MetaOp::SetTier { ino, tier })??;
            link.meta(MetaOp::SetEncoding { ino, encoding: layout.encoding() })??;
        }
        self.summary.directories += 1;
        self.unvisited.push(Directory {
            source: entry.attr.clone(),
            target: ino,
            shown,
            is_bare: entry.bare && !inherits_acl,
            is_final: false,
            is_new: true,
        });
        Ok(())
    }
}

impl Directory {
    fn set_xattrs(&self, link: &mut Link) -> Result<()> {
        // The access control list opens the directory to its owner and its group, so those must be right first.
        if !self.is_final {
            let set = SetAttr { uid: Some(self.source.uid), gid: Some(self.source.gid), ..SetAttr::default() };
            link.meta(MetaOp::Setattr { ino: self.target, set })??;
        }
        copy_xattrs(link, self.source.ino, self.target)
    }
}

impl Unfinished {
    pub(super) fn finish(self, link: &mut Link) -> Result<()> {
        for directory in self.0.iter().filter(|directory| !directory.is_bare) {
            directory
                .set_xattrs(link)
                .with_context(|| format!("cannot set the attributes of `{}`", directory.shown))?;
        }
        let changed = self.0.iter().rev().filter(|directory| !directory.is_final);
        path::set_all(link, changed.map(|directory| Ok((directory.target, settable(&directory.source)))))
    }
}

impl Queries {
    fn submit(link: &mut Link, attr: &Attr) -> Queries {
        let ino = attr.ino;
        let body = match (attr.kind, attr.size) {
            (FileKind::Symlink, _) => Some(submit(link, MetaOp::ReadBody { ino })),
            (FileKind::File, size @ 1..) if size <= INLINE_MAX as u64 => {
                Some(link.submit(ClientOp::Read { ino, offset: 0, length: size as u32 }))
            }
            _ => None,
        };
        let damage = damage_checks::query(attr).map(|query| submit(link, query));
        Queries { layout: submit(link, MetaOp::Getattr { ino }), damage, body }
    }

    /// An entry keeps its layout only if that differed from the one that it would have inherited.
    fn describe(
        self,
        link: &mut Link,
        entry: &DirEntry,
        (parent, inherited): (InodeId, Layout),
        shown: String,
    ) -> Result<NewFile> {
        let attr = &entry.attr;
        let layout = Some(layout_of(outcome(link, self.layout)?)?).filter(|layout| *layout != inherited);
        let damage = self.damage.map(|ticket| outcome(link, ticket)).transpose()?;
        let content = match self.body.map(|ticket| link.wait(ticket)).transpose()?.transpose()? {
            Some(ClientAnswer::Meta(MetaOutcome::Body(target))) => Content::Symlink(target),
            Some(ClientAnswer::Data(data)) => Content::Inline(data.to_vec()),
            Some(other) => bail!("unexpected reply from the cluster: expected content, got {other:?}"),
            None if attr.kind != FileKind::File => Content::Special(attr.kind, attr.rdev),
            None if attr.size == 0 => Content::Inline(Vec::new()),
            None => Content::Data { source: Source::Cluster(attr.ino), size: attr.size, record: None },
        };
        Ok(NewFile {
            display_path: shown,
            parent,
            name: entry.name.clone(),
            new: NewInode { mode: attr.mode, uid: attr.uid, gid: attr.gid, mtime: Some(attr.mtime), exact: true },
            atime: Some(attr.atime),
            xattrs: if entry.bare || attr.kind == FileKind::Dir { Vec::new() } else { xattrs(link, attr.ino, true)? },
            is_damaged: damage.is_some_and(|outcome| volume_admin::snapshots::damage::reports_damage(&outcome)),
            layout,
            content,
        })
    }
}

fn copy_xattrs(link: &mut Link, source: InodeId, target: InodeId) -> Result<()> {
    let (wanted, present) = (xattrs(link, source, false)?, xattrs(link, target, false)?);
    for (name, _) in present.iter().filter(|(name, _)| wanted.iter().all(|(other, _)| other != name)) {
        link.meta(MetaOp::Removexattr { ino: target, name: name.clone() })??;
    }
    for (name, value) in wanted.into_iter().filter(|xattr| !present.contains(xattr)) {
        link.meta(MetaOp::Setxattr { ino: target, name, value, mode: XattrMode::Either })??;
    }
    Ok(())
}

/// Creates a file as a clone of `source`. Returns false if it has to be copied instead. It gets its name last, and
/// replaces the file that has it.
fn share(link: &mut Link, source: &Attr, file: &NewFile) -> Result<bool> {
    let map = Query::Map { snapshot: SnapshotId::current(source.ino), first: 0 };
    let base = match link.meta(MetaOp::Snapshots(Box::new(map)))?? {
        MetaOutcome::Snapshots(reply) => {
            if let Reply::Map(map) = *reply {
                map.base
            } else {
                None
            }
        }
        _ => None,
    };
    let Some(base) = base else { return Ok(false) };
    let NewFile { parent, name, new, layout, xattrs, .. } = file;
    let ino = path::attr(link.meta(MetaOp::Tmpfile { parent: *parent, new: new.clone(), layout: *layout })??)?.0.ino;
    link.meta(MetaOp::Setattr { ino, set: SetAttr { size: Some(source.size), ..SetAttr::default() } })??;
    match native::try_change(link, Change::SetBase { ino, base: base.snapshot })? {
        Ok(_) => native::create_first_replicas(link, ino),
        // The file has been rolled back many times, or its chunks have no room for a bitmap.
        Err(Refusal::TooDeep | Refusal::NotEmpty) => return Ok(link.meta(MetaOp::Forget { ino })?.map(|_| false)?),
        Err(refusal) => return Err(native::error_of(refusal)),
    }
    for (name, value) in xattrs.iter().cloned() {
        link.meta(MetaOp::Setxattr { ino, name, value, mode: XattrMode::Either })??;
    }
    link.meta(MetaOp::Setattr { ino, set: settable(source) })??;
    match link.meta(MetaOp::Link { ino, parent: *parent, name: name.clone() })? {
        Err(MetaError::Exists) => {
            let (parent, to_name, mode) = (*parent, name.clone(), RenameMode::Replace);
            let name = partial_upload::temporary(name, host::random::nonzero_u64()?);
            link.meta(MetaOp::Link { ino, parent, name: name.clone() })??;
            link.meta(MetaOp::Rename { parent, name, to_parent: parent, to_name, mode, keep: false })??;
        }
        linked => _ = linked?,
    }
    Ok(true)
}
