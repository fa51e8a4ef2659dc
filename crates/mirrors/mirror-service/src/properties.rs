//! What a copy takes over from its source besides the content: what a guest can see, or relies on for safety.

use anyhow::Result;
use serde::{Deserialize, Serialize};
use session::link::Link;
use session::observer::Observer;
use types::{Durability, LayoutChange};
use volume_admin::volumes::{VolumeFile, replacement, serial_number};
use wire::names::MetaOp;

/// New fields go last, because a receiver ignores the bytes that it does not know.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Properties {
    pub identity: [u8; 16],
    pub is_synchronous: bool,
}

impl Properties {
    pub fn of(link: &mut Link, source: &VolumeFile) -> Result<Properties> {
        let identity = replacement::identity(link, source.ino)?;
        Ok(Properties { identity, is_synchronous: source.layout.durability == Durability::Sync })
    }

    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("the properties have only serializable parts")
    }

    pub fn decode(bytes: &[u8]) -> Option<Properties> {
        postcard::from_bytes(bytes).ok()
    }

    /// The copy must be locked for a change. It keeps a durability that is stricter than its source's.
    pub fn apply(self, link: &mut Link, copy: &VolumeFile, observer: &dyn Observer) -> Result<()> {
        serial_number::adopt(link, copy.ino, &copy.name, self.identity, observer)?;
        if self.is_synchronous && copy.layout.durability != Durability::Sync {
            let change = LayoutChange { durability: Some(Durability::Sync), ..LayoutChange::default() };
            link.meta(MetaOp::SetLayout { ino: copy.ino, change })??;
        }
        Ok(())
    }
}
