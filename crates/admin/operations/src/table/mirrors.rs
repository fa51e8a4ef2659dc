//! The operations on mirrors and their peers.

use super::{ADMINISTRATOR, UNSCOPED};
use crate::Operation;
use crate::effect::{acts, destroys, reads};
use crate::resources::{mirror_peers, mirrors};

pub fn add(all: &mut Vec<Operation>) {
    operations! { all, "mirrors":
        "GET /mirror-peers", list_mirror_peers, UNSCOPED, mirror_peers::list,
            ["mirror peer list"], reads(),
            "List the mirror peers, by name.";
        "POST /mirror-peers/{peer}/token", create_mirror_token, ADMINISTRATOR, mirror_peers::invite,
            ["mirror peer token"], acts("Create a token for mirror peer `{peer}`"),
            "Create the token with which another cluster becomes this peer. It works once, within a day, and replaces an unused one.";
        "POST /mirror-peers", add_mirror_peer, ADMINISTRATOR, mirror_peers::add,
            ["mirror peer add"], acts("Add mirror peer `{name}`"),
            "Become the peer of the cluster that has issued a token.";
        "PATCH /mirror-peers/{peer}", change_mirror_peer, ADMINISTRATOR, mirror_peers::change,
            ["mirror peer set"], acts("Change mirror peer `{peer}`"),
            "Replace the scope or the addresses of a mirror peer.";
        "DELETE /mirror-peers/{peer}", delete_mirror_peer, ADMINISTRATOR, mirror_peers::delete,
            ["mirror peer remove"], destroys(mirror_peers::removal),
            "Revoke a mirror peer. Its mirrors stop, and their volumes stay.";
        "GET /mirrors", list_mirrors, UNSCOPED, mirrors::list,
            ["mirror status"], reads(),
            "List the mirrors, by name.";
        "POST /mirrors", add_mirror, UNSCOPED, mirrors::add,
            ["mirror add"], acts("Add mirror `{name}` to peer `{peer}`"),
            "Mirror volumes to a peer as one consistent group. The first transfer runs in the background.";
        "GET /mirrors/{mirror}", get_mirror, UNSCOPED, mirrors::get,
            ["mirror status"], reads(),
            "Show a mirror.";
        "PATCH /mirrors/{mirror}", change_mirror, UNSCOPED, mirrors::change,
            ["mirror set", "mirror pause", "mirror resume"], acts("Change mirror `{mirror}`"),
            "Change, pause or resume a mirror in its primary cluster.";
        "DELETE /mirrors/{mirror}", delete_mirror, UNSCOPED, mirrors::delete,
            ["mirror remove"], destroys(mirrors::removal),
            "End a mirror in this cluster. Its volumes stay, and become writable.";
        "POST /mirrors/{mirror}/sync", sync_mirror, UNSCOPED, mirrors::sync,
            ["mirror sync"], acts("Send the changes of mirror `{mirror}`"),
            "Send the changes now.";
        "POST /mirrors/{mirror}/test", test_mirror, UNSCOPED, mirrors::test,
            ["mirror test"], acts("Clone the copy of mirror `{mirror}`"),
            "Make writable clones of the newest complete copy.";
        "POST /mirrors/{mirror}/switch", switch_mirror, UNSCOPED, mirrors::switch,
            ["mirror switch"], acts("Make the peer the primary of mirror `{mirror}`"),
            "Make the peer the primary, without loss. The volumes must not be attached.";
        "POST /mirrors/{mirror}/promote", promote_mirror, UNSCOPED, mirrors::promote,
            ["mirror promote"], acts("Make this cluster the primary of mirror `{mirror}`"),
            "Make this cluster the primary when the peer is gone. The volumes return to the newest complete copy.";
        "POST /mirrors/{mirror}/failback", fail_back_mirror, UNSCOPED, mirrors::fail_back,
            ["mirror failback"], acts("Make this cluster the copy of mirror `{mirror}`"),
            "Make this cluster the copy. The `results` name the snapshots that keep the present content.";
    }
}
