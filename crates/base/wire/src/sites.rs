//! The sites of a cluster, and its witnesses. See `docs/internals/protocols/sites.md`.

use crate::hello::Features;
use crate::risks::Effect;
use serde::{Deserialize, Serialize};
use types::{CsId, Layout, MdsId, NodeId};

/// The feature level from which the metadata holds the locations of the servers.
pub const SITES_LEVEL: u16 = 16;
/// The messages about sites.
pub const SITE_MESSAGES: Features = Features((SITES_LEVEL as u64) << 32);
/// The room in the file `location` that makes a host a witness.
pub const WITNESS_ROOM: &str = "witness";
/// The maximum length of a site's name, in bytes.
pub const SITE_NAME_MAX: usize = 64;

/// Where a server is.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Location {
    Site(String),
    /// Outside all sites. A metadata server there only votes.
    Witness,
}

impl Location {
    /// Returns `None` if the room is not configured.
    pub fn of_room(room: &str) -> Option<Location> {
        match room {
            WITNESS_ROOM => Some(Location::Witness),
            _ => Some(Location::Site(room.into())).filter(Location::is_valid),
        }
    }

    pub fn room(&self) -> &str {
        self.site().unwrap_or(WITNESS_ROOM)
    }

    pub fn is_valid(&self) -> bool {
        self.site().is_none_or(|name| (1..=SITE_NAME_MAX).contains(&name.len()))
    }

    pub fn site(&self) -> Option<&str> {
        match self {
            Location::Site(name) => Some(name),
            Location::Witness => None,
        }
    }
}

/// What a client needs to keep its traffic within a site. It affects only the speed.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SiteMap {
    /// The client's site, if its host has a chunk server.
    pub own: Option<String>,
    pub sites: Vec<SiteServers>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SiteServers {
    pub name: String,
    pub servers: Vec<CsId>,
    /// None of the servers works.
    pub is_lost: bool,
}

/// The leader's findings about the sites.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SitesReport {
    /// The value of [`crate::settings::SITES`]. Without it, only `witnesses` is filled in.
    pub is_enabled: bool,
    pub sites: Vec<SiteReport>,
    pub witnesses: Vec<MdsId>,
    /// The servers that are in no site, and are no witness.
    pub unassigned: Vec<NodeId>,
    /// The age of the counts in seconds, or `None` if this leader has not finished counting.
    pub counted: Option<u64>,
}

/// A site, and what its loss would do.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SiteReport {
    pub name: String,
    pub cs: Vec<CsId>,
    pub mds: Vec<MdsId>,
    /// None of its chunk servers works.
    pub is_lost: bool,
    /// It is declared down, so writes do not wait for it.
    pub is_down: bool,
    /// When it was declared down, in nanoseconds since 1970. `None` once it has caught up.
    pub behind_since: Option<i64>,
    /// The chunks here whose files ask for one replica.
    pub unreplicated_chunks: u64,
    /// The other chunks that have no current replica elsewhere.
    pub sole_chunks: u64,
    /// The other chunks that would keep fewer reachable replicas than a write needs.
    pub blocked_chunks: u64,
    /// The stripes that have more shards here than they can spare.
    pub dependent_stripes: u64,
    /// A layout in use whose new chunks could have too few replicas elsewhere.
    pub dependent_layout: Option<Layout>,
    pub metadata: Option<Effect>,
}
