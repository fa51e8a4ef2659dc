//! Replaces a volume's encryption key, and removes its mark of damage.

use super::identity::SameVolume;
use super::volumes::{InVolume, VolumeDetails, details};
use crate::input::{Body, Path, Query};
use crate::output::Json;
use crate::values::EncryptionKey;
use crate::{Call, Error};
use manage::volumes::KeyName;
use schemars::JsonSchema;
use serde::Deserialize;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Rekey {
    /// The name of the new key.
    encryption_key: EncryptionKey,
}

pub fn rekey(
    call: Call,
    (Path(at), Query(same), Body(to)): (Path<InVolume>, Query<SameVolume>, Body<Rekey>),
) -> Result<Json<VolumeDetails>, Error> {
    let call = call.expecting(same);
    let key = to.encryption_key.parse::<KeyName>().map_err(|e| Error::malformed(e.to_string()))?;
    call.cluster.volumes().rekey(&at.volume, key)?;
    details(&call, &at.volume).map(Json)
}

pub fn clear_damage(
    call: Call,
    (Path(at), Query(same)): (Path<InVolume>, Query<SameVolume>),
) -> Result<Json<VolumeDetails>, Error> {
    let call = call.expecting(same);
    call.cluster.snapshots().clear_damage(&at.volume)?;
    details(&call, &at.volume).map(Json)
}
