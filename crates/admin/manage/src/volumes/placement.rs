//! Tells on which servers a volume is stored.

use super::Volumes;
use super::status::name_before;
use crate::Result;
use session::leader::Leader;
use session::monitor::Connection;
use types::{CsId, InodeId};
use volume_admin::volumes;
use wire::volume::status::Holdings;

#[derive(Clone, Debug, serde::Serialize)]
pub struct Placement {
    /// The volume's own chunks, replicated or encoded.
    pub chunks: u32,
    pub servers: Vec<PlacedOn>,
}

/// A chunk server that stores a part of the volume or of its bases.
#[derive(Clone, Debug, serde::Serialize)]
pub struct PlacedOn {
    pub id: CsId,
    pub host: String,
    /// `None` in a cluster without sites.
    pub site: Option<String>,
    #[serde(rename = "alive")]
    pub is_alive: bool,
    #[serde(flatten)]
    pub holdings: Holdings,
}

fn find(leader: &mut Leader, name: &str) -> anyhow::Result<InodeId> {
    let list = |c: &mut Connection| c.volume_statuses(&name_before(name.as_bytes()), Some(name.as_bytes())).map(Some);
    leader.call(Connection::serves_volume_status, list)?.into_keys().next().ok_or_else(|| volumes::not_found(name))
}

impl Volumes<'_> {
    /// Returns the file of a volume, without opening a session. It stays the same when the volume is renamed.
    pub fn inode(&self, name: &str) -> Result<InodeId> {
        Ok(find(&mut Leader::open(&self.0.at)?, name)?)
    }

    pub fn placement(&self, name: &str) -> Result<Placement> {
        let mut leader = Leader::open(&self.0.at)?;
        let ino = find(&mut leader, name)?;
        let (chunks, servers) = leader.call(Connection::serves_volume_status, |c| c.volume_placement(ino).map(Some))?;
        let cluster = leader.monitor().poll_servers()?;
        let describe = |(id, holdings)| {
            let server = cluster.report.cs.iter().find(|server| server.id == id);
            PlacedOn {
                id,
                host: server.map(|server| server.host.clone()).unwrap_or_default(),
                site: cluster.sites.sites.iter().find(|site| site.cs.contains(&id)).map(|site| site.name.clone()),
                is_alive: server.is_some_and(|server| server.alive),
                holdings,
            }
        };
        Ok(Placement { chunks, servers: servers.into_iter().map(describe).collect() })
    }
}
