//! The leader's account of each chunk server's space, and of the background work that waits for space.

use crate::hello::Features;
use crate::jobs::Job;
use crate::server::Site;
use serde::{Deserialize, Serialize};
use types::{CsId, Layout};

/// The feature level from which the metadata records the rack, row and tier of each chunk server.
pub const SPACE_LEVEL: u16 = 17;
/// [`HealthMsg::QuerySpace`](crate::health::HealthMsg::QuerySpace) and its reply. They need no cluster at that level.
pub const SPACE_MESSAGES: Features = Features((SPACE_LEVEL as u64) << 32);

/// The facts from which the cluster's space is calculated.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SpaceReport {
    /// The layout of the root directory.
    pub layout: Layout,
    /// The rooms are sites.
    pub has_sites: bool,
    /// The value of [`STRICT_TIER`](crate::settings::STRICT_TIER).
    pub has_strict_tiers: bool,
    /// The value of [`STRICT_DOMAINS`](crate::settings::STRICT_DOMAINS).
    pub has_strict_domains: bool,
    /// The total size of all files and volumes in bytes, including their holes.
    pub provisioned: u64,
    /// The bytes of data in stripes.
    pub encoded: u64,
    /// The bytes that the shards of those stripes occupy.
    pub shards: u64,
    pub servers: Vec<ServerSpace>,
    /// At most one entry for each job.
    pub waiting: Vec<WaitingWork>,
}

/// The space of one chunk server, in bytes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ServerSpace {
    pub cs: CsId,
    pub host: String,
    /// `None` if the leader does not know it.
    pub site: Option<Site>,
    pub state: ServerState,
    /// As last reported, to this leader or an earlier one.
    pub capacity: u64,
    /// `None` if the server has not reported to this leader.
    pub allocated: Option<u64>,
    /// The part of the capacity that takes no new chunks.
    pub margin: u64,
    /// The further part that background work leaves to guests.
    pub guest_reserve: u64,
    /// The number of its replicas according to the metadata.
    pub replicas: u64,
}

/// Whether a chunk server's space can be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServerState {
    /// It runs and takes replicas.
    #[default]
    Available,
    /// It runs, but reports an error and takes no replicas.
    Failed,
    /// It does not run, and has not been removed.
    Unreachable,
    /// It is being removed, or lacks the site that it needs.
    Excluded,
}

/// Replicas that a job could make if a suitable server had space above its reserve for guests.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WaitingWork {
    pub job: Job,
    pub replicas: u64,
    /// Their estimated size, which is the space that is lacking.
    pub bytes: u64,
    /// The servers on which more space would help.
    pub servers: Vec<CsId>,
}

impl ServerSpace {
    /// Returns the bytes that chunks may occupy.
    pub fn usable(&self) -> u64 {
        self.capacity.saturating_sub(self.margin)
    }

    /// Returns the bytes that are left for new chunks.
    pub fn free(&self) -> u64 {
        match (self.state, self.allocated) {
            (ServerState::Available, Some(allocated)) => self.usable().saturating_sub(allocated),
            _ => 0,
        }
    }

    /// Returns the bytes that are left for background work.
    pub fn free_for_background(&self) -> u64 {
        self.free().saturating_sub(self.guest_reserve)
    }
}
