//! The query parameters that tie a change to the volume or snapshot that the client has seen.

use crate::Call;
use crate::values::{Amount, Uuid};
use manage::volumes::{Identity, InodeId};
use schemars::JsonSchema;
use serde::Deserialize;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SameVolume {
    /// The `id` of the volume that is meant. Another volume that has got its name is not changed.
    id: Option<Amount>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SameSnapshot {
    /// The `id` of the volume that is meant. Another volume that has got its name is not changed.
    id: Option<Amount>,
    /// The `uuid` of the snapshot that is meant. Another snapshot that has got its name is refused.
    uuid: Option<Uuid>,
}

fn inode(id: Option<Amount>) -> Option<InodeId> {
    id.map(|id| InodeId(id.get()))
}

impl From<SameVolume> for Identity {
    fn from(SameVolume { id }: SameVolume) -> Identity {
        Identity { volume: inode(id), snapshot: None }
    }
}

impl From<SameSnapshot> for Identity {
    fn from(SameSnapshot { id, uuid }: SameSnapshot) -> Identity {
        Identity { volume: inode(id), snapshot: uuid.map(|uuid| uuid.get()) }
    }
}

impl Call {
    /// Makes the changes of this call fail unless their names still refer to these objects.
    pub(super) fn expecting(self, identity: impl Into<Identity>) -> Call {
        Call { cluster: self.cluster.expecting(identity.into()), ..self }
    }
}
