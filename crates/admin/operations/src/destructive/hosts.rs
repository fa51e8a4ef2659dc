//! The operations that remove hosts.

use super::count;
use crate::{Destruction, Impact};
use manage::Cluster;

pub fn removal(name: &str) -> Destruction {
    let host = name.to_owned();
    let examine = move |cluster: &Cluster| {
        let found = cluster.hosts().machine(&host)?.host;
        let disks = Vec::from_iter(found.cs.iter().map(|server| server.id));
        let loss = format!("host `{host}` with {} and its key, but no data", count(disks.len(), "disk"));
        Ok(Impact::new((&found.addresses, disks), Some(loss)))
    };
    Destruction::new("remove_host", format!("Remove host `{name}`"), examine).asking_itself()
}
