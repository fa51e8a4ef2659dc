//! The configuration that the host process passes to a metadata server.

use crate::budget::TURN_BUDGET;
use crate::limits::{LOG_BYTES_MIN, SESSION_RETENTION};
use meta_state::Command;
use replica::rules::Rules;
use types::{MdsId, Nanos};
use wire::admin::BackupToken;
use wire::risks::Hardware;
use wire::sites::Location;

/// The startup configuration of a metadata server.
#[derive(Clone, Debug)]
pub struct MetaConfig {
    /// This server's id.
    pub id: MdsId,
    /// All metadata servers, with their client-facing addresses.
    pub peers: Vec<(MdsId, String)>,
    /// Wall clock (ns since 1970) minus the boot-time clock, used for timestamps.
    pub wall_base: i64,
    /// A random number that identifies this incarnation's proposals in the log.
    pub nonce: u64,
    /// Rule switches. All are on in production.
    pub rules: Rules,
    /// The command that initializes the cluster. The first leader proposes it if the state is still empty.
    pub init: Option<Command>,
}

/// What a metadata server knows about its host. The defaults suit tests.
#[derive(Clone, Debug)]
pub struct HostOptions {
    /// The peer addresses in the configuration file, including this server's own.
    pub addresses: Vec<(MdsId, String)>,
    /// The host's memory in bytes.
    pub host_memory: u64,
    /// The server's directory, in which the backup token is stored.
    pub directory: String,
    /// The secret that authorizes a backup in a cluster without a password.
    pub backup_token: Option<BackupToken>,
    /// The host and the disk of this server, if they are known.
    pub hardware: Option<Hardware>,
    /// The site of this server, if it has one.
    pub location: Option<Location>,
    /// The size of the log below which no snapshot is taken, in bytes.
    pub log_bytes_min: u64,
    /// How long after its fence a settled session is retired.
    pub session_retention: Nanos,
    /// How many lookups in the replicated state each kind of work may make in one turn of the event loop. At least 1.
    pub turn_budget: usize,
    /// The bytes that each chunk server reserves for a session with metadata write-back.
    pub writeback_reservation: u64,
    /// How long a volume has had its owner before replicas move to the writer's host. A short job then moves no data.
    pub locality_delay: Nanos,
    /// A smaller chunk is not encoded, because its shards would take about as much space.
    pub encoding_bytes_min: u64,
}

impl Default for HostOptions {
    fn default() -> HostOptions {
        HostOptions {
            addresses: vec![],
            host_memory: u64::MAX,
            directory: String::new(),
            backup_token: None,
            hardware: None,
            location: None,
            log_bytes_min: LOG_BYTES_MIN,
            session_retention: SESSION_RETENTION,
            turn_budget: TURN_BUDGET,
            writeback_reservation: 32 << 20,
            locality_delay: Nanos::from_secs(60),
            encoding_bytes_min: 128 << 10,
        }
    }
}
