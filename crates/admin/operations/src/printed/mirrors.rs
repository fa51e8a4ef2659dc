//! The JSON of the `mirror` commands.

use super::with_released;
use crate::resources::mirror_peers::MirrorPeer;
use crate::resources::mirrors::describe;
use manage::mirrors::{Listing, Peer, Status};
use serde_json::{Value, json};

pub fn mirror(status: &Status) -> Value {
    with_released(describe(status), overview::mirrors::mirror_json(status))
}

pub fn list(listing: &Listing) -> Value {
    let all = Vec::from_iter(listing.mirrors.iter().map(describe));
    with_released(json!({ "mirrors": all }), overview::mirrors::to_json(listing))
}

pub fn peer(peer: &Peer) -> Value {
    json!(MirrorPeer::from(peer.clone()))
}
