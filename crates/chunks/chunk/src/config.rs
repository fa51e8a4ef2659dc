//! The startup configuration of a chunk server.

use crate::bounds::Bounds;
use crate::caches::Caches;
use crate::pace::Pace;
use chunk_store::OpenOptions;
use replica::rules::Rules;
use types::{BootVerifier, ClusterId, CsId, Incarnation, MdsId, Nanos};
use wire::server::Site;

/// Configuration that is supplied at every start.
#[derive(Clone, Debug)]
pub struct ChunkConfig {
    /// The server's id, assigned once by the metadata cluster.
    pub cs: CsId,
    /// The cluster that it belongs to. A data directory of another cluster is refused.
    pub cluster: ClusterId,
    /// Chosen at random for this process.
    pub incarnation: Incarnation,
    /// Identifies the host's current boot. It changes whenever the host's memory is lost.
    pub boot: BootVerifier,
    /// The listen address ("host:port") advertised to other nodes.
    pub addr: String,
    /// Name of the host that it runs on.
    pub host: String,
    /// The host's location and the server's tier.
    pub site: Site,
    /// Wall clock (ns since 1970) minus the boot-time clock. Used for the age of chunks in the trash.
    pub wall_base: i64,
    /// All metadata servers.
    pub mds: Vec<MdsId>,
    /// The current time.
    pub now: Nanos,
    /// The enabled protocol rules. Always [`Rules::ALL`] except in tests of the rules themselves.
    pub rules: Rules,
    pub caches: Caches,
    /// Bytes by which the store may still grow, unless its format sets a lower limit. `None` if not measured.
    pub disk_free: Option<u64>,
    /// How many requests the kernel queues for the disk.
    pub disk_queue_depth: u32,
    /// How many files the store may keep open.
    pub max_files: u32,
    /// Bytes each session may have in flight towards this server.
    pub credit: u64,
    /// The limits on the work of all clients together.
    pub bounds: Bounds,
    /// Scrub periods and rate limits.
    pub pace: Pace,
    /// Incarnation and address of the co-located write proxy. The incarnation is `NONE` if there is no proxy.
    pub write_proxy: (Incarnation, String),
}

impl ChunkConfig {
    /// Returns a configuration with the default sizes and all rules enabled.
    pub fn new(cs: CsId, cluster: ClusterId, incarnation: Incarnation, boot: BootVerifier, now: Nanos) -> ChunkConfig {
        ChunkConfig {
            cs,
            cluster,
            incarnation,
            boot,
            addr: String::new(),
            host: String::new(),
            site: Site::default(),
            wall_base: 0,
            mds: Vec::new(),
            now,
            rules: Rules::ALL,
            caches: Caches::default(),
            disk_free: None,
            disk_queue_depth: 256,
            max_files: u32::MAX,
            credit: 32 << 20,
            bounds: Bounds::default(),
            pace: Pace::default(),
            write_proxy: (Incarnation::NONE, String::new()),
        }
    }

    pub(crate) fn store_options(&self) -> OpenOptions {
        OpenOptions {
            cluster: Some(self.cluster),
            cs: Some(self.cs),
            incarnation: self.incarnation,
            max_files: self.max_files,
            overlay_bytes: self.caches.overlay,
            cache_bytes: self.caches.read,
            map_cache_bytes: self.caches.map,
            version_cache_bytes: self.caches.versions,
            ..OpenOptions::new(self.boot)
        }
    }
}
