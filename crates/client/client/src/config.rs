//! The configuration of a client, and the limits that follow from it.

use replica::rules::Rules;
use types::{BLOCK, Incarnation, MdsId, Nanos};

/// Maximum length of a compare-and-write. The expected and new data must fit into one message.
pub(crate) const COMPARE_MAX: u32 = 256 << 10;

/// Configuration of a [`crate::Client`].
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// Metadata servers to try.
    pub mds: Vec<MdsId>,
    /// Identifies this process. Must be chosen at random.
    pub incarnation: Incarnation,
    /// Wall clock (ns since 1970) minus the boot-time clock. Used only for modification times.
    pub wall_base: i64,
    /// Maximum size of a write record in bytes, a multiple of 64 KiB. It is capped at 16 MiB, the most that servers
    /// accept.
    pub record_max: u32,
    /// Records of at least this many bytes are relayed from member to member, so they leave this host only once. `None`
    /// sends every record directly to each member.
    pub relay_min: Option<u32>,
    /// Maximum number of dirty bytes in memory. Beyond it, buffered writes wait.
    pub buffer_max: u64,
    /// Maximum time for which dirty bytes stay in memory before they are written out.
    pub buffer_age: Nanos,
    /// Declares to the leader that the front end's kernel may cache attributes, and pages under a lease.
    pub may_cache: bool,
    /// The front end caches the pages that it reads and writes.
    pub keeps_pages: bool,
    /// Use a write proxy when the leader assigns one. The front end must not cache pages.
    pub shares: bool,
    /// Run as a write proxy, which only executes the operations of shared writers.
    pub steward: bool,
    /// When the cluster is out of space, writes wait instead of failing, unless another host wants the file.
    pub waits_for_room: bool,
    /// The client's host and purpose, for display to administrators. May be empty.
    pub about: String,
    /// The enabled protocol rules, all of which are on in production.
    pub rules: Rules,
}

impl ClientConfig {
    pub(crate) fn is_write_proxy(&self) -> bool {
        self.steward
    }
    /// Maximum size of one proxied write. Including partly covered blocks, it must fit into one record.
    pub(crate) fn share_max(&self) -> u32 {
        self.record_max.min(1 << 20) - BLOCK
    }
    /// Maximum size of a compare-and-write.
    pub(crate) fn compare_max(&self) -> u32 {
        self.share_max().min(COMPARE_MAX)
    }
    /// Returns the default configuration.
    pub fn new(mds: Vec<MdsId>, incarnation: Incarnation, wall_base: i64) -> ClientConfig {
        ClientConfig {
            mds,
            incarnation,
            wall_base,
            record_max: 1 << 20,
            relay_min: Some(128 << 10),
            buffer_max: 32 << 20,
            buffer_age: Nanos::from_secs(1),
            may_cache: false,
            keeps_pages: false,
            shares: false,
            steward: false,
            waits_for_room: false,
            about: String::new(),
            rules: Rules::ALL,
        }
    }
}
