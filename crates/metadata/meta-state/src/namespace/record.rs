//! The rows of the namespace, and in-memory totals over them.

use super::flags::Flags;
use super::foreign_links::ForeignLinks;
use super::history::History;
use super::orphan::Orphan;
use super::owners::OwnerQuotas;
use super::quota::Limits;
use super::rules::Rules;
use super::surcharge::XattrUnits;
use super::usage::{UsageLoader, UsageTree};
use super::xattr;
use crate::kv::Kv;
use crate::table::{self, Blob, DIRENT, INODE, KeyBuf, ORPHAN, Row, RowError, system};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use types::{InodeId, Layout, LeaseEpoch, NAME_MAX, SessionId};
use wire::details::{DETAILS_LEVEL, InodeFlags, Usage};
use wire::names::{Attr, FileKind, MetaOutcome};
use wire::owner_quotas::Owner;

/// The stored record of an inode.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Inode {
    /// File type.
    pub kind: FileKind,
    /// Permission bits.
    pub mode: u16,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Link count. For a directory, 2 plus the number of subdirectories.
    pub nlink: u32,
    /// Size in bytes of a file or symlink target, or the number of entries in a directory.
    pub size: u64,
    /// Device number.
    pub rdev: u64,
    /// Last access.
    pub atime: i64,
    /// Last change of content.
    pub mtime: i64,
    /// Last change of the inode.
    pub ctime: i64,
    /// Creation time.
    pub btime: i64,
    /// [`DYING`] and [`UNCHARGED`].
    pub flags: u32,
    /// Generation for file handles. Always 0, because inode ids are never reused.
    pub generation: u32,
    /// Number of truncations so far.
    pub truncate_gen: u32,
    /// The directory of the newest link. Quotas count the inode there, although that link may have been removed.
    pub parent: InodeId,
    /// The file's layout, or for a directory the layout that new entries inherit.
    pub layout: Layout,
    /// Inline data of a small file, or the target of a symlink. Bytes between its end and `size` read as zeros.
    pub inline_data: Option<Blob>,
    /// Pending zero range `(start, end)`: stale bytes that a truncation left in the last chunk. `start` equals the file
    /// size.
    pub zero: Option<(u64, u64)>,
    /// Leases below this epoch were revoked from unresponsive holders and are invalid even if a client declares them.
    pub min_lease_epoch: LeaseEpoch,
}
impl Row for Inode {}

/// Flag of an inode that is unreachable and being removed incrementally.
pub const DYING: u32 = 1;
/// Flag of a retained file that counts in no directory. Feature level 18.
pub const UNCHARGED: u32 = 2;

impl Inode {
    /// Returns the attributes that clients see.
    pub fn attr(&self, ino: InodeId) -> Attr {
        Attr {
            ino,
            kind: self.kind,
            mode: self.mode,
            uid: self.uid,
            gid: self.gid,
            nlink: self.nlink,
            size: self.size,
            rdev: self.rdev,
            atime: self.atime,
            mtime: self.mtime,
            ctime: self.ctime,
            btime: self.btime,
            truncate_gen: self.truncate_gen,
            generation: self.generation,
        }
    }
    /// Returns the inode as a reply to a client.
    pub fn outcome(&self, ino: InodeId) -> MetaOutcome {
        MetaOutcome::Attr {
            attr: self.attr(ino),
            layout: self.layout,
            inline: self.inline_data.is_some(),
            zero: self.zero,
        }
    }
    /// Returns the part of the layout that decides where replicas go, if the inode can get chunks or pass its layout on.
    fn redundancy(&self) -> Option<[u8; 4]> {
        let Layout { norm, min, tier, domain, .. } = self.layout;
        // A deleted file can remain for its clones, but gets no new data.
        (self.nlink > 0 && matches!(self.kind, FileKind::File | FileKind::Dir)).then_some([norm, min, tier, domain])
    }
    /// Returns the directory in which the inode counts, or `NONE`.
    pub fn counting_directory(&self) -> InodeId {
        if self.flags & (DYING | UNCHARGED) == 0 { self.parent } else { InodeId::NONE }
    }
    /// Returns what the inode's row contributes to the totals that change with its content or place.
    pub(super) fn footprint(&self) -> Footprint {
        let inline = self.inline_data.as_ref().map_or(0, |data| data.0.len() as u64);
        let (size, inline) = if self.kind == FileKind::File { (self.size, inline) } else { (0, 0) };
        let parent = self.counting_directory();
        let units = self.own_units();
        let (is_directory, is_encoded) = (self.kind == FileKind::Dir, self.layout.encoding().is_some());
        let owners = Owner::both(self.uid, self.gid);
        Footprint { size, inline, units, parent, owners, is_directory, is_encoded, redundancy: self.redundancy() }
    }
}

/// What an inode contributes to the totals.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Footprint {
    /// The size of a regular file, in bytes.
    pub size: u64,
    /// The size of its inline data.
    inline: u64,
    /// See [`super::surcharge`].
    pub units: u64,
    /// See [`Inode::counting_directory`].
    pub parent: InodeId,
    pub is_directory: bool,
    pub owners: [Owner; 2],
    is_encoded: bool,
    redundancy: Option<[u8; 4]>,
}

/// The target of a directory entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Dirent {
    pub ino: InodeId,
    pub kind: FileKind,
}
impl Row for Dirent {}

/// Totals over all inodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Totals {
    /// Number of inodes of all types.
    pub inodes: u64,
    /// Number of directories.
    pub dirs: u64,
    /// Number of regular files.
    pub files: u64,
    /// Total size of all regular files, including holes.
    pub bytes: u128,
    /// Total size of the inline data of regular files.
    pub inline: u64,
    /// Number of inodes whose layout has an encoding.
    pub encoded: u64,
}

impl Totals {
    fn add(&mut self, inode: &Inode) {
        self.inodes += 1;
        self.dirs += u64::from(inode.kind == FileKind::Dir);
        self.files += u64::from(inode.kind == FileKind::File);
        self.resize(Footprint::default(), inode.footprint());
    }
    fn sub(&mut self, inode: &Inode) {
        self.inodes -= 1;
        self.dirs -= u64::from(inode.kind == FileKind::Dir);
        self.files -= u64::from(inode.kind == FileKind::File);
        self.resize(inode.footprint(), Footprint::default());
    }
    fn resize(&mut self, before: Footprint, after: Footprint) {
        self.bytes = self.bytes + u128::from(after.size) - u128::from(before.size);
        self.inline = self.inline + after.inline - before.inline;
        self.encoded = self.encoded + u64::from(after.is_encoded) - u64::from(before.is_encoded);
    }
}

/// In-memory indexes over the namespace tables.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Namespace {
    totals: Totals,
    /// The number of inodes with each [`Inode::redundancy`].
    layouts: BTreeMap<[u8; 4], u64>,
    // Reverse index of the orphan table.
    pub(super) orphan_refs: BTreeSet<(InodeId, SessionId)>,
    pub(super) rules: Rules,
    pub(crate) usage: UsageTree,
    pub(crate) limits: Limits,
    pub(crate) owners: OwnerQuotas,
    pub(crate) flags: Flags,
    pub(crate) history: History,
    pub(super) foreign_links: ForeignLinks,
    pub(super) xattr_units: XattrUnits,
}

pub(super) fn inode_key(ino: InodeId) -> KeyBuf {
    KeyBuf::table(INODE).u64(ino.0)
}
pub(super) fn dirent_prefix(dir: InodeId) -> KeyBuf {
    KeyBuf::table(DIRENT).u64(dir.0)
}

/// Returns true if the feature level allows access control lists and the other [details](wire::details).
pub(super) fn has_details<K: Kv>(kv: &K) -> bool {
    table::counter(kv, system::FEATURES, 0) >= DETAILS_LEVEL.into()
}

/// Returns an inode unless it is being removed.
pub fn live<K: Kv>(kv: &K, ino: InodeId) -> Option<Inode> {
    get(kv, ino).filter(|i| i.flags & DYING == 0)
}

/// Returns an inode even if it is being removed.
pub fn get<K: Kv>(kv: &K, ino: InodeId) -> Option<Inode> {
    table::get(kv, &inode_key(ino))
}

/// Looks up `name` (at most 255 bytes) in `dir`.
pub(super) fn entry<K: Kv>(kv: &K, dir: InodeId, name: &[u8]) -> Option<Dirent> {
    table::get(kv, &dirent_prefix(dir).raw(name))
}

impl Namespace {
    /// Reads and validates every row of this module, and builds the indexes.
    pub fn open<K: Kv>(kv: &K) -> Result<Namespace, RowError> {
        let mut x = Namespace { limits: Limits::open(kv)?, flags: Flags::open(kv)?, ..Namespace::default() };
        x.xattr_units = xattr::open(kv)?;
        let (mut usage, mut parents) = (UsageLoader::default(), Vec::new());
        table::read_all::<Inode, K>(kv, INODE, |mut k, row| {
            let ino = InodeId(k.u64()?);
            usage.add(ino, x.whole_footprint(ino, &row));
            parents.push((ino, row.parent));
            x.totals.add(&row);
            x.count_layout(None, row.redundancy());
            k.end(())
        })?;
        x.usage = usage.finish(kv)?;
        x.limits.directories().for_each(|directory| x.usage.set_limited(directory, true));
        x.open_owner_quotas(kv)?;
        x.history = History::open(kv)?;
        x.history.marked().for_each(|directory| x.usage.set_marked(directory, true));
        table::read_all::<Dirent, K>(kv, DIRENT, |mut k, Dirent { ino, kind }| {
            let directory = InodeId(k.u64()?);
            let parent = parents.binary_search_by_key(&ino, |(ino, _)| *ino).map(|at| parents[at].1);
            let is_foreign = kind != FileKind::Dir && parent.is_ok_and(|parent| parent != directory);
            x.foreign_links.add(ino, directory, is_foreign.into());
            let name = k.rest();
            (!name.is_empty() && name.len() <= NAME_MAX).then_some(())
        })?;
        table::read_all::<Orphan, K>(kv, ORPHAN, |mut k, _| {
            let (session, ino) = (SessionId(k.u64()?), InodeId(k.u64()?));
            if session.is_some() {
                x.orphan_refs.insert((ino, session));
            }
            k.end(())
        })?;
        Ok(x)
    }

    /// Disables a rule, for tests only. Returns false if the rule is unknown.
    pub fn switch_off(&mut self, rule: &str) -> bool {
        self.rules.switch_off(rule)
    }

    /// Returns the totals over all inodes.
    pub fn totals(&self) -> Totals {
        self.totals
    }

    /// Returns each combination of replica counts, tier and failure domain that a file or directory has.
    pub fn layouts(&self) -> impl Iterator<Item = Layout> {
        self.layouts.keys().map(|&[norm, min, tier, domain]| Layout { norm, min, tier, domain, ..Layout::default() })
    }

    fn count_layout(&mut self, before: Option<[u8; 4]>, after: Option<[u8; 4]>) {
        if before == after {
            return;
        }
        after.into_iter().for_each(|after| *self.layouts.entry(after).or_default() += 1);
        if let Some(before) = before {
            match self.layouts.get_mut(&before) {
                Some(count) if *count > 1 => *count -= 1,
                _ => _ = self.layouts.remove(&before),
            }
        }
    }

    /// Returns the number of entries in the index of hard links.
    pub fn link_index_entries(&self) -> u64 {
        self.foreign_links.len() as u64
    }

    pub(super) fn set_entry<K: Kv>(&self, kv: &mut K, dir: InodeId, name: &[u8], to: Dirent) {
        let key = dirent_prefix(dir).raw(name);
        self.preserve_entry(kv, dir, &key, true);
        table::put(kv, &key, &to);
    }

    pub(super) fn delete_entry<K: Kv>(&self, kv: &mut K, dir: InodeId, name: &[u8]) {
        let key = dirent_prefix(dir).raw(name);
        self.preserve_entry(kv, dir, &key, false);
        kv.delete(&key);
    }

    pub(super) fn insert<K: Kv>(&mut self, kv: &mut K, ino: InodeId, inode: &Inode) {
        self.preserve_inode(kv, ino, inode.parent, Some(inode));
        self.totals.add(inode);
        self.count_layout(None, inode.redundancy());
        self.usage.insert(ino, inode.footprint());
        self.charge_owners(ino, inode.footprint());
        table::put(kv, &inode_key(ino), inode);
    }

    /// Updates an inode whose previous footprint was `before`.
    pub(super) fn rewrite<K: Kv>(&mut self, kv: &mut K, ino: InodeId, before: Footprint, inode: &Inode) {
        self.preserve_inode(kv, ino, before.parent, Some(inode));
        self.totals.resize(before, inode.footprint());
        self.count_layout(before.redundancy, inode.redundancy());
        self.recharge(kv, ino, self.xattr_units.add_to(ino, before), self.whole_footprint(ino, inode));
        table::put(kv, &inode_key(ino), inode);
    }

    /// Updates the use of directories and owners. The footprints include the extended attributes.
    pub(super) fn recharge<K: Kv>(&mut self, kv: &mut K, ino: InodeId, before: Footprint, after: Footprint) {
        self.recharge_owners(kv, ino, before, after);
        self.usage.change(kv, ino, before, after);
    }

    /// Removes an inode and its extended attributes. Returns the inode if it existed.
    pub fn remove<K: Kv>(&mut self, kv: &mut K, ino: InodeId) -> Option<Inode> {
        let inode = get(kv, ino)?;
        if inode.nlink > 0 {
            self.preserve_all_xattrs(kv, ino);
            self.preserve_inode(kv, ino, inode.parent, None);
        }
        self.forget_sharing(kv, ino);
        self.totals.sub(&inode);
        self.count_layout(inode.redundancy(), None);
        let footprint = self.whole_footprint(ino, &inode);
        self.release_owners(kv, ino, footprint);
        self.usage.remove(kv, ino, footprint);
        self.xattr_units.set(ino, 0);
        self.limits.set(kv, ino, Usage::default());
        self.flags.set(kv, ino, InodeFlags::default());
        kv.delete(&inode_key(ino));
        if self.rules.attributes {
            xattr::remove_all(kv, ino);
        }
        Some(inode)
    }
}
