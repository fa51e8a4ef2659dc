//! What a copy takes over from its source besides the content: what a guest can see, or relies on for safety.

use anyhow::Result;
use serde::{Deserialize, Serialize};
use session::link::Link;
use session::observer::Observer;
use types::{Durability, Layout, LayoutChange};
use volume_admin::properties::{Operation, carry_layout};
use volume_admin::volumes::{VolumeFile, replacement, serial_number};
use wire::names::MetaOp;

/// New fields go last, because a receiver ignores the bytes that it does not know.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Properties {
    pub identity: [u8; 16],
    pub is_synchronous: bool,
    pub name: String,
}

impl Properties {
    pub fn of(link: &mut Link, source: &VolumeFile) -> Result<Properties> {
        let identity = replacement::identity(link, source.ino)?;
        Ok(Properties {
            identity,
            is_synchronous: source.layout.durability == Durability::Sync,
            name: source.name.clone(),
        })
    }

    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("the properties have only serializable parts")
    }

    pub fn decode(bytes: &[u8]) -> Option<Properties> {
        postcard::from_bytes(bytes).ok()
    }

    /// The copy must be locked for a change. Returns what it could not take over.
    pub fn apply(&self, link: &mut Link, copy: &VolumeFile, observer: &dyn Observer) -> Result<Option<String>> {
        let durability = if self.is_synchronous { Durability::Sync } else { copy.layout.durability };
        let wanted = carry_layout(Operation::Mirror, Layout { durability, ..copy.layout }, copy.layout);
        if wanted != copy.layout {
            let change = LayoutChange { durability: Some(wanted.durability), ..LayoutChange::default() };
            link.meta(MetaOp::SetLayout { ino: copy.ino, change })??;
        }
        let holder = serial_number::adopt(link, copy.ino, &copy.name, self.identity, observer)?;
        Ok(holder.map(|holder| {
            format!(
                "the copy of volume `{}` lacks its source's serial number, because volume `{holder}` has it; delete that one once you no longer need it",
                copy.name
            )
        }))
    }
}
