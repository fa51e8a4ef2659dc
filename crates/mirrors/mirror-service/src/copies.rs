//! Names and releases the copies of a mirror, and finds out what would keep a guest from using them.

use crate::Local;
use crate::members::{self, Index, Tag};
use crate::site::ClusterSite;
use anyhow::Result;
use mirror::Mirror;
use session::ensure_as;
use session::link::Link;
use terminal::units;
use volume_admin::budget::{Estimate, guard};
use volume_admin::snapshots::mirrored;
use volume_admin::volumes::rewrite::Rewrite;
use volume_admin::volumes::{self, encryption, serial_number};

/// Leaves room for the suffix in the longest name of a volume.
const STEM_MAX: usize = 100;

/// Returns a name for a volume that cannot have the name `wanted`.
pub(crate) fn spare_name(wanted: &str) -> Result<String> {
    Ok(format!("{wanted:.STEM_MAX$}.{:08x}", host::random::nonzero_u64()? as u32))
}

/// Returns the name from which [`spare_name`] may have made this one.
pub(crate) fn stem_of_spare_name(name: &str) -> Option<&str> {
    let (stem, id) = name.rsplit_once('.')?;
    (id.len() == 8 && id.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(stem)
}

/// Returns the space for new copies with this much data, which get the layout of the directory of the volumes.
pub(crate) fn estimate(link: &mut Link, bytes: u64) -> Result<Option<Estimate>> {
    let layout = volumes::default_layout(link)?;
    Ok(guard::estimate_new_data(link, layout, bytes))
}

/// Fails unless a joining volume leaves a tenth of the available space to the next points of the others.
pub(crate) fn check_room(link: &mut Link, name: &str, bytes: u64) -> Result<()> {
    let Some(Estimate { needed, available }) = estimate(link, bytes)? else { return Ok(()) };
    let allowed = available - available / 10;
    ensure_as!(
        NoSpace,
        needed <= allowed,
        "the new copy of volume `{name}` needs {} of disk space, but may take only {}; make room in the copy's cluster, or remove \
         that volume from the mirror",
        units::bytes(needed),
        units::bytes(allowed)
    );
    Ok(())
}

/// Returns why a guest on this host could not use the copies as it uses their sources.
pub(crate) fn find_defects(link: &mut Link, index: &mut Index, mirror: &Mirror) -> Result<Vec<String>> {
    let mut defects = Vec::new();
    for member in &mirror.volumes {
        let Some((name, ino)) = index.find(link, mirror, member)? else { continue };
        let wanted = mirror.name_of(member);
        if name != wanted {
            defects.push(format!(
                "volume `{wanted}` is named `{name}` here, although a guest expects the former; rename any other volume that has that name"
            ));
        }
        // The key may be lost together with the primary.
        if let Some(header) = encryption::header(link, ino)?.filter(|header| !encryption::can_unlock(header)) {
            defects.push(format!(
                "volume `{name}` cannot be opened here: it needs the primary's encryption key `{}`, which host {} lacks. Install \
                 that key on the hosts of this cluster; if the name is taken, see `pstorage volume rekey --help`",
                header.key,
                session::host_name()
            ));
        }
    }
    Ok(defects)
}

impl ClusterSite<'_> {
    fn rename_copy(&mut self, member: &str, new_name: &str) -> Result<()> {
        self.with_locked(&[member.into()], |link, files| mirrored::rename(link, &files[0], new_name))?;
        self.index.insert(member, new_name);
        Ok(())
    }

    /// Makes a name free, unless its volume is unrelated. Returns whether it is free.
    fn vacate(&mut self, name: &str) -> Result<bool> {
        let mirror = self.stored.clone();
        match members::peek(self.link()?, name)? {
            None => Ok(true),
            Some((_, Some(tag))) if tag.is_in(&mirror) => {
                self.rename_copy(&tag.member, &spare_name(name)?).map(|()| true)
            }
            Some(_) => Ok(false),
        }
    }

    /// See [`mirror::Site::rename_copies`].
    pub fn apply_names(&mut self) -> Result<()> {
        let mirror = self.stored.clone();
        for member in &mirror.volumes {
            let wanted = mirror.name_of(member);
            if self.find(member)?.is_some_and(|(name, _)| name != wanted) && self.vacate(wanted)? {
                self.rename_copy(member, wanted)?;
            }
        }
        Ok(())
    }

    /// See [`mirror::Site::dismiss`].
    pub fn release(&mut self, member: &str) -> Result<()> {
        let Some((name, ino)) = self.find(member)? else { return Ok(()) };
        let is_copy = volumes::marks(self.link()?, ino)?.mirror.is_some();
        // After a promotion, a guest would otherwise take it for a disk of the recovery point.
        if is_copy && name == self.stored.name_of(member) {
            self.rename_copy(member, &spare_name(&name)?)?;
        }
        let Local { engines, observer, .. } = self.local;
        self.with_locked(&[member.into()], |link, files| {
            let (ino, name) = (files[0].ino, &files[0].name);
            if is_copy {
                serial_number::renew(link, ino)?;
                volumes::change_marks(link, ino, |marks| marks.mirror = None)?;
            }
            let is_complete = Rewrite::of(link, ino)?.is_none();
            // A part of a first stream is of no use, and has the space that the other volumes need. A snapshot prevents this.
            if is_copy && !is_complete && volumes::delete(engines, link, &files[0]).is_ok() {
                return Ok(());
            } else if !is_complete {
                observer.warn(&format!(
                    "volume `{name}` has left its mirror incomplete; roll it back to a snapshot, or delete it"
                ));
            } else if let Err(e) = mirrored::delete_recovery_points(link, ino) {
                observer.warn(&format!("volume `{name}` keeps a snapshot of the mirror that it has left: {e:#}"));
            }
            Tag::remove(link, ino)
        })
    }
}
