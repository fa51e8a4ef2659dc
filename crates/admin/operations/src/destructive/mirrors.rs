//! The operations that end mirrors and revoke their peers.

use super::{list, missing};
use crate::{Destruction, Impact};
use manage::Cluster;
use types::plural;

fn describe(names: &[String]) -> String {
    let quoted = list(&Vec::from_iter(names.iter().map(|name| format!("`{name}`"))));
    format!("{} {quoted}", plural::select(names.len(), "mirror", "mirrors"))
}

pub fn removal(names: &[String]) -> Destruction {
    let action = format!("Remove {}", describe(names));
    let mirrors = names.to_vec();
    Destruction::new("delete_mirror", action, move |cluster: &Cluster| {
        let listing = cluster.mirrors().list()?;
        // One wrong name among several must not keep the others from being removed.
        if let [only] = &mirrors[..] {
            listing.get(only)?;
        }
        let ids = Vec::from_iter(mirrors.iter().filter_map(|name| Some(listing.get(name).ok()?.mirror.id)));
        let loss = format!("{}; the volumes stay, but mirroring them again needs a full transfer", describe(&mirrors));
        Ok(Impact::new(&ids, (!ids.is_empty()).then_some(loss)))
    })
}

pub fn peer_removal(name: &str) -> Destruction {
    let peer = name.to_owned();
    let examine = move |cluster: &Cluster| {
        let found = cluster.mirrors().peers()?.into_iter().find(|found| found.name == peer);
        let found = found.ok_or_else(|| missing(&format!("mirror peer `{peer}`")))?;
        let loss = format!("the key of mirror peer `{peer}`, without which its mirrors stop");
        // Only the stored form has the key, which tells it from an earlier peer of this name.
        Ok(Impact::new(serde_json::json!(found), Some(loss)))
    };
    Destruction::new("delete_mirror_peer", format!("Remove mirror peer `{name}`"), examine)
}
