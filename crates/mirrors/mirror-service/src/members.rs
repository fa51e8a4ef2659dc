//! Finds the volumes of a mirror, and their recovery points. A name alone identifies neither.

use anyhow::Result;
use mirror::{Found, Mirror, Partial, Refusal, Snapshot, Volume, member};
use session::files;
use session::link::Link;
use std::collections::BTreeMap;
use types::InodeId;
use volume_admin::Engines;
use volume_admin::snapshots::damage::DamageState;
use volume_admin::snapshots::native;
use volume_admin::volumes::rewrite::Rewrite;
use volume_admin::volumes::{self, VolumeFile, attachment};
use wire::volume::VolumeSummary;
use wire::volume::mirrors::{MEMBER_XATTR, snapshot_name};

/// What a volume says about its mirror.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Tag {
    pub mirror: u64,
    pub member: String,
}

impl Tag {
    pub fn of(link: &mut Link, ino: InodeId) -> Result<Option<Tag>> {
        Ok(files::xattr(link, ino, MEMBER_XATTR)?.and_then(Tag::decode))
    }

    /// Returns all volumes with their tags.
    pub fn of_all(link: &mut Link) -> Result<Vec<(VolumeSummary, Option<Tag>)>> {
        let all = volumes::all_with_xattr(link, MEMBER_XATTR)?.into_iter();
        Ok(all.map(|(volume, stored)| (volume, stored.and_then(Tag::decode))).collect())
    }

    fn decode(stored: Vec<u8>) -> Option<Tag> {
        let text = String::from_utf8(stored).ok()?;
        let (mirror, member) = text.split_once(' ')?;
        Some(Tag { mirror: u64::from_str_radix(mirror, 16).ok()?, member: member.into() })
    }

    pub fn store(&self, link: &mut Link, ino: InodeId) -> Result<()> {
        let text = format!("{:016x} {}", self.mirror, self.member);
        files::set_xattr(link, ino, MEMBER_XATTR, Some(text.into()))
    }

    pub fn remove(link: &mut Link, ino: InodeId) -> Result<()> {
        files::set_xattr(link, ino, MEMBER_XATTR, None)
    }

    /// Whether the mirror has this member, or the one that it replaces.
    pub fn is_in(&self, mirror: &Mirror) -> bool {
        let mut members = mirror.all_members().chain(&mirror.leaving);
        self.mirror == mirror.id && members.any(|own| member::slot(own) == member::slot(&self.member))
    }
}

/// Returns the file of the volume with this name, and its tag.
pub(crate) fn peek(link: &mut Link, name: &str) -> Result<Option<(InodeId, Option<Tag>)>> {
    let Some((ino, _)) = volumes::peek(link, name)? else { return Ok(None) };
    Ok(Some((ino, Tag::of(link, ino)?)))
}

/// Finds the volumes of one mirror. It searches all volumes only if one lacks the name that the record has.
#[derive(Default)]
pub(crate) struct Index {
    /// The names of the volumes by member, from the last search.
    searched: Option<BTreeMap<String, String>>,
}

impl Index {
    /// Reads the tags of all volumes.
    pub fn search(&mut self, link: &mut Link, mirror: u64) -> Result<&BTreeMap<String, String>> {
        let mut found = BTreeMap::new();
        for (volume, tag) in Tag::of_all(link)? {
            if let Some(tag) = tag.filter(|tag| tag.mirror == mirror) {
                found.insert(tag.member, String::from_utf8_lossy(&volume.name).into_owned());
            }
        }
        Ok(self.searched.insert(found))
    }

    /// Records the name that this session has given to a member's volume.
    pub fn insert(&mut self, member: &str, name: &str) {
        if let Some(searched) = &mut self.searched {
            searched.insert(member.into(), name.into());
        }
    }

    /// Returns the name and the file of a member's volume.
    pub fn find(&mut self, link: &mut Link, mirror: &Mirror, member: &str) -> Result<Option<(String, InodeId)>> {
        let wanted = Some(Tag { mirror: mirror.id, member: member.into() });
        let check = |link: &mut Link, name: &str| {
            anyhow::Ok(peek(link, name)?.filter(|(_, tag)| *tag == wanted).map(|(ino, _)| (name.to_owned(), ino)))
        };
        if let Some(found) = check(link, mirror.name_of(member))? {
            return Ok(Some(found));
        }
        if let Some(searched) = &self.searched {
            let Some(name) = searched.get(member) else { return Ok(None) };
            if let Some(found) = check(link, name)? {
                return Ok(Some(found));
            }
        }
        self.search(link, mirror.id)?.get(member).map_or(Ok(None), |name| check(link, name))
    }

    /// Returns the member or its replacement, unless the volume has been deleted.
    pub fn member_in_slot(&mut self, link: &mut Link, mirror: &Mirror, member: &str) -> Result<Option<String>> {
        if self.find(link, mirror, member)?.is_some() {
            return Ok(Some(member.into()));
        }
        // One search can miss a volume that is renamed meanwhile.
        let mut found = self.search(link, mirror.id)?.keys();
        Ok(found.find(|other| member::slot(other) == member::slot(member)).cloned())
    }

    /// Returns the files with their change locks.
    pub fn lock(&mut self, link: &mut Link, mirror: &Mirror, members: &[String]) -> Result<Vec<VolumeFile>> {
        let mut wanted = Vec::new();
        for (position, member) in members.iter().enumerate() {
            let found = self.find(link, mirror, member)?;
            let (name, ino) = found.ok_or_else(|| Refusal::Missing(mirror.name_of(member).into()))?;
            wanted.push((name, ino, position));
        }
        // All commands lock volumes in the order of their names.
        wanted.sort();
        let mut files = BTreeMap::new();
        for (name, ino, position) in wanted {
            let file = volumes::get_for_change(link, &name)?;
            anyhow::ensure!(file.ino == ino, Refusal::Changed(name));
            files.insert(position, file);
        }
        Ok(files.into_values().collect())
    }

    pub fn inspect(&mut self, engines: Engines, link: &mut Link, mirror: &Mirror, member: &str) -> Result<Found> {
        if let Some((_, ino)) = self.find(link, mirror, member)? {
            return describe(engines, link, ino).map(Found::Member);
        }
        // Another member gives up the name later.
        let is_own = |tag: Tag| tag.mirror == mirror.id && mirror.all_members().any(|own| *own == tag.member);
        let is_replacement =
            mirror.volumes.iter().any(|own| own != member && member::slot(own) == member::slot(member));
        let is_free =
            is_replacement || peek(link, mirror.name_of(member))?.is_none_or(|(_, tag)| tag.is_some_and(is_own));
        Ok(if is_free { Found::Nothing } else { Found::Unrelated })
    }
}

pub(crate) fn name_of(uuid: u128) -> String {
    snapshot_name(Snapshot::point_of(uuid))
}

fn describe(engines: Engines, link: &mut Link, ino: InodeId) -> Result<Volume> {
    let marks = volumes::marks(link, ino)?;
    let partial = match marks.incomplete.as_deref().map(Rewrite::parse) {
        Some(Rewrite::Receive(progress)) if !DamageState::of(engines, link, ino)?.is_damaged() => Some(Partial {
            snapshot: progress.uuid,
            base: Some(progress.base).filter(|base| *base != 0),
            offset: progress.offset,
        }),
        _ => None,
    };
    let all = native::list(link, ino)?.snapshots.into_iter().map(|listed| listed.snapshot);
    let own = all.filter(|snapshot| !snapshot.is_deleted && snapshot.name == name_of(snapshot.uuid));
    Ok(Volume {
        is_read_only: marks.mirror.is_some(),
        is_exclusive: attachment::query(link, ino)?.attachment.is_exclusive(),
        is_incomplete: marks.incomplete.is_some(),
        snapshots: own.map(|own| Snapshot { uuid: own.uuid, size: own.size, is_intact: !own.is_damaged }).collect(),
        partial,
    })
}
