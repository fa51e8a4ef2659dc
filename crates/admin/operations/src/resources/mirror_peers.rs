//! The clusters that this one mirrors volumes with.

use crate::input::{Body, Path, Query};
use crate::output::Json;
use crate::paging::{Page, Paging};
use crate::secrets::Password;
use crate::values::{Amount, Int, PeerAddress, PeerName, VolumePattern};
use crate::{Call, Destruction, Error, destructive};
use manage::mirrors::{Peer, PeerChange, Rights};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::ops::Deref;

#[derive(Deserialize, JsonSchema)]
pub struct InMirrorPeer {
    peer: PeerName,
}

#[derive(Serialize, JsonSchema)]
pub struct MirrorPeer {
    name: String,
    /// False until its token has been used.
    paired: bool,
    addresses: Vec<String>,
    /// The patterns of the volumes that it may create in this cluster.
    volumes: Vec<String>,
    /// The largest sum of the sizes of its copies in this cluster, in bytes.
    quota: Option<u64>,
}

impl From<Peer> for MirrorPeer {
    fn from(peer: Peer) -> MirrorPeer {
        MirrorPeer {
            paired: peer.is_paired(),
            name: peer.name,
            addresses: peer.addresses,
            volumes: peer.volumes,
            quota: peer.quota,
        }
    }
}

pub(super) fn texts(all: Vec<impl Deref<Target = str>>) -> Vec<String> {
    all.iter().map(|text| text.to_string()).collect()
}

pub fn list(call: Call, Query(paging): Query<Paging>) -> Result<Json<Page<MirrorPeer>>, Error> {
    Ok(Json(paging.page(call.cluster.mirrors().peers()?.into_iter().map(MirrorPeer::from), |peer| &peer.name)))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewMirrorToken {
    /// The patterns of the volumes that the peer may create in this cluster.
    volumes: Vec<VolumePattern>,
    /// The largest sum of the sizes of its copies, in bytes. By default, there is no limit.
    quota: Option<Amount>,
    /// The addresses at which the peer reaches this cluster. By default, those of the storage hosts.
    advertise: Option<Vec<PeerAddress>>,
}

#[derive(Serialize, JsonSchema)]
pub struct MirrorToken {
    /// A secret, which cannot be shown again.
    token: String,
}

pub fn invite(
    call: Call,
    (Path(at), Body(new)): (Path<InMirrorPeer>, Body<NewMirrorToken>),
) -> Result<Json<MirrorToken>, Error> {
    let rights = Rights { volumes: &texts(new.volumes), quota: new.quota.map_or(0, Int::get) };
    let token = call.cluster.mirrors().invite_peer(&at.peer, rights, &texts(new.advertise.unwrap_or_default()))?;
    Ok(Json(MirrorToken { token }))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewMirrorPeer {
    name: PeerName,
    token: Password,
    /// The patterns of the volumes that the peer may create in this cluster. By default, none.
    volumes: Option<Vec<VolumePattern>>,
    /// The largest sum of the sizes of its copies, in bytes. By default, there is no limit.
    quota: Option<Amount>,
    /// The addresses at which the peer reaches this cluster. By default, those of the storage hosts.
    advertise: Option<Vec<PeerAddress>>,
}

pub fn add(call: Call, Body(new): Body<NewMirrorPeer>) -> Result<Json<MirrorPeer>, Error> {
    let (scope, addresses) = (texts(new.volumes.unwrap_or_default()), texts(new.advertise.unwrap_or_default()));
    let rights = Rights { volumes: &scope, quota: new.quota.map_or(0, Int::get) };
    Ok(Json(call.cluster.mirrors().add_peer(&new.name, &new.token.0, rights, &addresses)?.into()))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MirrorPeerChange {
    /// The patterns of the volumes that the peer may create from now on.
    volumes: Option<Vec<VolumePattern>>,
    /// The largest sum of the sizes of its copies, in bytes, or 0 for no limit.
    quota: Option<Amount>,
    /// The addresses of the peer's hosts.
    addresses: Option<Vec<PeerAddress>>,
}

pub fn change(
    call: Call,
    (Path(at), Body(new)): (Path<InMirrorPeer>, Body<MirrorPeerChange>),
) -> Result<Json<MirrorPeer>, Error> {
    let (scope, addresses) = (new.volumes.map(texts), new.addresses.map(texts));
    let change =
        PeerChange { volumes: scope.as_deref(), quota: new.quota.map(Int::get), addresses: addresses.as_deref() };
    Ok(Json(call.cluster.mirrors().set_peer(&at.peer, change)?.into()))
}

pub fn removal(Path(at): &Path<InMirrorPeer>) -> Destruction {
    destructive::mirrors::peer_removal(&at.peer)
}

pub fn delete(call: Call, Path(at): Path<InMirrorPeer>) -> Result<(), Error> {
    Ok(call.cluster.mirrors().remove_peer(&at.peer)?)
}
