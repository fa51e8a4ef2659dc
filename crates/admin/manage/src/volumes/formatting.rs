//! What a program needs to know before it creates a file system on a volume.

use super::Volumes;
use crate::Result;
use csnap_engine::ENGINES;
use volume_admin::volumes;
use volume_stack::Volume;
use wire::names::{MetaError, MetaOp, MetaOutcome, XattrMode};
use wire::volume::FORMAT_XATTR;

/// A volume with more allocated bytes is not read, and counts as written.
const ZEROS_MAX: u64 = 256 << 20;
const READ_SIZE: u32 = 1 << 20;

/// How far the creation of a file system has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Formatting {
    /// It has not been mounted, so it holds no file.
    Begun,
    Finished,
}

impl Formatting {
    fn name(self) -> &'static [u8] {
        match self {
            Formatting::Begun => b"begun",
            Formatting::Finished => b"finished",
        }
    }
}

impl Volumes<'_> {
    /// Returns `None` if nothing has been recorded.
    pub fn formatting(&self, name: &str) -> Result<Option<Formatting>> {
        self.0.with_link(|link| {
            let ino = volumes::inode_of(link, name)?;
            match link.meta(MetaOp::Getxattr { ino, name: FORMAT_XATTR.into() })? {
                Ok(MetaOutcome::Body(value)) if value == Formatting::Begun.name() => Ok(Some(Formatting::Begun)),
                Ok(_) => Ok(Some(Formatting::Finished)),
                Err(MetaError::NoAttr) => Ok(None),
                Err(e) => Err(e.into()),
            }
        })
    }

    /// Records nothing if the leader is of release 0.3, and this host's key may only read and write volumes.
    pub fn record_formatting(&self, name: &str, state: Formatting) -> Result<()> {
        self.0.with_link(|link| {
            let (ino, value) = (volumes::inode_of(link, name)?, state.name().into());
            match link.meta(MetaOp::Setxattr { ino, name: FORMAT_XATTR.into(), value, mode: XattrMode::Either })? {
                Ok(_) | Err(MetaError::OutOfScope | MetaError::ClientOnlyKey) => Ok(()),
                Err(e) => Err(e.into()),
            }
        })
    }

    /// Whether every byte of the volume is known to be zero, including those that a clone reads from its base.
    pub fn is_blank(&self, name: &str) -> Result<bool> {
        let storage = ENGINES.storage(self.0.link(crate::CONNECT_TIMEOUT)?);
        let volume = Volume::open_in(storage, name, block::Access::ReadOnly)?;
        let is_blank = has_only_zeros(&volume)?;
        volume.close()?.close()?;
        Ok(is_blank)
    }
}

fn has_only_zeros(volume: &Volume) -> anyhow::Result<bool> {
    let (size, mut offset, mut allocated) = (volume.info().size, 0, 0);
    while offset < size {
        let extents = volume.extents(offset, size - offset)?;
        for extent in extents.iter().filter(|extent| extent.allocated) {
            let end = extent.offset + extent.length;
            allocated += extent.length;
            for at in (extent.offset..end).step_by(READ_SIZE as usize) {
                let length = (end - at).min(READ_SIZE.into()) as u32;
                if allocated > ZEROS_MAX || volume.read_at(at, length)? != vec![0; length as usize] {
                    return Ok(false);
                }
            }
        }
        let Some(last) = extents.last() else { return Ok(false) };
        offset = last.offset + last.length;
    }
    Ok(true)
}
