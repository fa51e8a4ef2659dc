//! Passes on the identity from which a volume's serial number derives. No two volumes of a cluster have the same.

use super::replacement::identity;
use anyhow::Result;
use session::files;
use session::leader::Leader;
use session::link::Link;
use session::observer::Observer;
use types::InodeId;
use volume::IDENTITY_XATTR;

/// Returns the name of another volume with this identity.
fn other_holder(link: &mut Link, ino: InodeId, wanted: [u8; 16]) -> Result<Option<String>> {
    for other in super::all_volumes(&mut Leader::of(link)?)? {
        if other.ino != ino && identity(link, other.ino)? == wanted {
            return Ok(Some(String::from_utf8_lossy(&other.name).into()));
        }
    }
    Ok(None)
}

fn set(link: &mut Link, ino: InodeId, new: [u8; 16]) -> Result<()> {
    files::set_xattr(link, ino, IDENTITY_XATTR, Some(volume::encode_identity(new)))
}

fn warn(name: &str, holder: &str, observer: &dyn Observer) {
    observer.warn(&format!(
        "volume `{name}` gets a new serial number, because volume `{holder}` has the original one; a guest that finds its disks \
         by their ids needs the new one"
    ));
}

/// Gives the file of the volume `name` the identity of the volume that it stands in for, unless another volume has that.
pub fn adopt(link: &mut Link, ino: InodeId, name: &str, original: [u8; 16], observer: &dyn Observer) -> Result<()> {
    if identity(link, ino)? == original {
        return Ok(());
    }
    match other_holder(link, ino, original)? {
        Some(holder) => warn(name, &holder, observer),
        None => set(link, ino, original)?,
    }
    Ok(())
}

/// Gives a volume a new identity if another one has adopted its own, which can happen while it is deleted.
pub fn make_unique(link: &mut Link, name: &str, observer: &dyn Observer) -> Result<()> {
    let ino = super::inode_of(link, name)?;
    let own = identity(link, ino)?;
    let Some(holder) = other_holder(link, ino, own)? else { return Ok(()) };
    warn(name, &holder, observer);
    set(link, ino, host::random::nonzero_u128()?.to_be_bytes())
}
