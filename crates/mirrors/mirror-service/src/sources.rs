//! What the commands on volumes must do or say for a mirror's source.

use crate::members::{self, Index, Tag};
use crate::store::Listing;
use anyhow::Result;
use mirror::{Status, member};
use session::leader::Leader;
use session::link::Link;
use session::observer::Observer;
use session::records::require_level;
use types::InodeId;
use volume_admin::snapshots::mirrored;
use volume_admin::volumes::{self, VolumeFile, encryption};
use wire::volume::mirrors::MEMBERSHIP_LEVEL;

/// Returns the mirror that a volume belongs to.
pub(crate) fn mirror_of(link: &mut Link, ino: InodeId) -> Result<Option<Status>> {
    let Some(tag) = Tag::of(link, ino)? else { return Ok(None) };
    let mut all = Listing::read(&mut Leader::of(link)?)?.mirrors.into_iter();
    Ok(all.find(|status| tag.is_in(&status.mirror)))
}

/// Returns what the deletion of a volume does to its mirror.
pub fn effect_of_deletion(link: &mut Link, file: &VolumeFile) -> Result<Option<String>> {
    let Some(Status { name, mirror, .. }) = mirror_of(link, file.ino)? else { return Ok(None) };
    let (volume, peer) = (&file.name, &mirror.peer);
    Ok(Some(if mirror.all_members().count() == 1 {
        format!(
            "mirror `{name}` stops, because `{volume}` was its only volume; end it with `pstorage mirror remove {name}`"
        )
    } else if let Err(e) = require_level(link, MEMBERSHIP_LEVEL, &format!("continuing without volume `{volume}`")) {
        format!("mirror `{name}` stops for all its volumes: {e:#}")
    } else {
        format!(
            "volume `{volume}` leaves mirror `{name}` with the next transfer, and its copy stays in peer `{peer}` as `{volume}.ID`. \
             If you restore the volume, add it again with `pstorage mirror set {name} --add {volume}`. Until that peer has \
             feature level {MEMBERSHIP_LEVEL}, the whole mirror stops instead"
        )
    }))
}

/// Prepares the mirror for a file that is about to replace the volume of its name. Content under another volume key needs a new
/// copy, because a promotion needs the old one until the new one is complete.
pub fn prepare_replacement(link: &mut Link, new: &VolumeFile, observer: &dyn Observer) -> Result<()> {
    let Some((old, Some(tag))) = members::peek(link, &new.name)? else { return Ok(()) };
    let Some(Status { name, mirror, .. }) = mirror_of(link, old)? else { return Ok(()) };
    let (volume, peer) = (&new.name, &mirror.peer);
    let mut key_of = |ino| anyhow::Ok(encryption::header(link, ino)?.map(|header| header.id));
    if key_of(old)? == key_of(new.ino)? {
        observer.note(&format!("mirror `{name}` will send the whole volume `{volume}`"));
        return Ok(());
    }
    require_level(link, MEMBERSHIP_LEVEL, &format!("giving the mirrored volume `{volume}` a new key"))?;
    let member = member::replacement(&tag.member, host::random::nonzero_u64()? as u32);
    Tag { member, ..tag }.store(link, new.ino)?;
    observer.warn(&format!(
        "mirror `{name}` will send the whole volume `{volume}`. Peer `{peer}` then keeps the earlier copy as `{volume}.ID`; delete \
         it there. If that peer still runs release 0.4, the mirror stops until you upgrade it"
    ));
    Ok(())
}

/// Deletes the snapshots that a mirror has left on a volume, because the volume was deleted when it left that mirror. Returns
/// whether it had left one.
pub fn release_if_orphaned(link: &mut Link, name: &str) -> Result<bool> {
    if members::peek(link, name)?.is_none_or(|(_, tag)| tag.is_none()) {
        return Ok(false);
    }
    // A command that adds a volume holds this lock until the record has it.
    let file = volumes::get_for_change(link, name)?;
    let listing = Listing::read(&mut Leader::of(link)?)?;
    let is_orphan = |tag: Tag| listing.mirrors.iter().all(|other| !tag.is_in(&other.mirror));
    let is_orphaned = listing.unreadable.is_empty() && Tag::of(link, file.ino)?.is_some_and(is_orphan);
    if is_orphaned {
        mirrored::delete_recovery_points(link, file.ino)?;
        Tag::remove(link, file.ino)?;
    }
    mirrored::unlock(link, file.ino).map(|()| is_orphaned)
}

/// Releases the volumes that still name a removed mirror.
pub(crate) fn release_all(link: &mut Link, mirror: u64) -> Result<()> {
    Index::default().search(link, mirror)?.values().try_for_each(|name| release_if_orphaned(link, name).map(drop))
}
