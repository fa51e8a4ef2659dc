//! Passes on the identity from which a volume's serial number derives. No two volumes of a cluster have the same.

use super::replacement::{identity, identity_from};
use anyhow::Result;
use session::files;
use session::link::Link;
use session::observer::Observer;
use types::InodeId;
use volume::IDENTITY_XATTR;

/// Returns the name of another volume with this identity. A mirror's copy shares it with the copy that it is about to replace.
fn other_holder(link: &mut Link, ino: InodeId, wanted: [u8; 16]) -> Result<Option<String>> {
    let mirror = super::marks(link, ino)?.mirror;
    for (other, stored) in super::all_with_xattr(link, IDENTITY_XATTR)? {
        if other.ino != ino
            && identity_from(link.cluster, other.ino, stored.as_deref()) == wanted
            && (mirror.is_none() || super::marks(link, other.ino)?.mirror != mirror)
        {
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

/// Gives the file of the volume `name` the identity of the volume that it stands in for. If another volume has that identity,
/// it warns, and returns the name of that volume.
pub fn adopt(
    link: &mut Link,
    ino: InodeId,
    name: &str,
    original: [u8; 16],
    observer: &dyn Observer,
) -> Result<Option<String>> {
    if identity(link, ino)? == original {
        return Ok(None);
    }
    let holder = other_holder(link, ino, original)?;
    match &holder {
        Some(holder) => warn(name, holder, observer),
        None => set(link, ino, original)?,
    }
    Ok(holder)
}

/// Gives a volume a new identity if another one has adopted its own, which can happen while it is deleted.
pub fn make_unique(link: &mut Link, name: &str, observer: &dyn Observer) -> Result<()> {
    let ino = super::inode_of(link, name)?;
    let own = identity(link, ino)?;
    let Some(holder) = other_holder(link, ino, own)? else { return Ok(()) };
    warn(name, &holder, observer);
    renew(link, ino)
}

/// Gives a volume a new identity.
pub fn renew(link: &mut Link, ino: InodeId) -> Result<()> {
    set(link, ino, host::random::nonzero_u128()?.to_be_bytes())
}
