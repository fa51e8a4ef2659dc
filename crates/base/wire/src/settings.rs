//! Cluster settings: named integers that operators can change at run time. The metadata servers store the values that
//! were set and distribute them to the nodes that use them.

use crate::volume::attachment::AccessMode;

/// The definition of a setting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Setting {
    /// A dotted name whose first component is the kind of node that uses the setting.
    pub name: &'static str,
    /// The value that applies until an operator sets one.
    pub default: u64,
    /// The minimum and maximum, inclusive.
    pub range: (u64, u64),
    /// The help text shown to users.
    pub description: &'static str,
}

/// The log level of metadata servers.
pub const MDS_LOG: Setting = Setting {
    name: "mds.log.level",
    default: 0,
    range: (0, 4),
    description: "Log level of metadata servers: 1 logs starts and failures, 2 adds events, 3 adds load statistics, 4 \
         adds every message. 0 uses the level that each server was started with.",
};
/// The log level of chunk servers.
pub const CS_LOG: Setting = Setting {
    name: "cs.log.level",
    default: 0,
    range: (0, 4),
    description: "Log level of chunk servers: 1 logs starts and failures, 2 adds events, 3 adds load statistics, 4 \
         adds every message. 0 uses the level that each server was started with.",
};
/// The log level of mounts.
pub const CLIENT_LOG: Setting = Setting {
    name: "client.log.level",
    default: 0,
    range: (0, 4),
    description: "Log level of mounts: 1 logs starts and failures, 2 adds events, 3 adds load statistics, 4 adds \
         every message. 0 means level 2.",
};
/// The default of the mount option `metadata`, as an index into [`METADATA_MODES`].
pub const MOUNT_METADATA: Setting = Setting {
    name: "client.mount.metadata",
    default: 0,
    range: (0, 1),
    description: "Default of the option `metadata` for new background mounts: sync commits each change before it returns, \
         and writeback in batches, so that a host failure can lose the last seconds.",
};
pub const METADATA_MODES: [&str; 2] = ["sync", "writeback"];
/// The space reserved on each chunk server, in percent.
pub const FILL_MARGIN: Setting = Setting {
    name: "mds.alloc.fill_margin",
    default: 5,
    range: (1, 50),
    description: "Percentage of each chunk server's space that is not used for new replicas.",
};
/// The space reserved on each chunk server, in MiB.
pub const FREE_MARGIN: Setting = Setting {
    name: "mds.alloc.free_space_margin",
    default: 0,
    range: (0, 1 << 30),
    description: "MiB of each chunk server's space that is not used for new replicas, if this is more than \
         `mds.alloc.fill_margin`.",
};
/// The further space on each chunk server that background work does not use, in percent.
pub const GUEST_RESERVE: Setting = Setting {
    name: "mds.alloc.guest_reserve",
    default: 5,
    range: (0, 50),
    description: "Percentage of each chunk server's space, below the fill margin, that repairs, moves, restores and mirrors \
         leave for the writes of guests.",
};
/// Whether the minimum number of replicas counts failure domains.
pub const STRICT_DOMAINS: Setting = Setting {
    name: "mds.alloc.strict_domains",
    default: 0,
    range: (0, 1),
    description: "1 acknowledges a write only if its minimum number of replicas are in different failure domains, provided \
         that the cluster has that many. 0 also accepts several disks of one host.",
};
/// Whether replicas may spill over to other tiers.
pub const STRICT_TIER: Setting = Setting {
    name: "mds.alloc.strict_tier",
    default: 0,
    range: (0, 1),
    description: "1 places replicas only on their file's tier. 0 uses other tiers while that tier is full and moves \
         the replicas back later.",
};
/// Whether exclusive volumes keep a replica on their writer's host.
pub const LOCALITY: Setting = Setting {
    name: "mds.alloc.locality",
    default: 1,
    range: (0, 1),
    description: "1 keeps one replica of an exclusive volume on the host of its writer, where space, tiers and failure \
         domains allow. 0 places it like any other.",
};
/// Whether rooms are [sites](crate::sites).
pub const SITES: Setting = Setting {
    name: "mds.alloc.sites",
    default: 0,
    range: (0, 1),
    description: "1 treats the hosts' rooms as sites: all replicas spread evenly over them, and a write needs two sites \
         until one is declared down.",
};
/// Limits the impact of recovery traffic on clients.
pub const LATENCY_GROWTH: Setting = Setting {
    name: "mds.recovery.latency_growth",
    default: 100,
    range: (0, 10_000),
    description: "Percentage by which the 99th percentile of client latency may increase while replicas are being \
         rebuilt or moved. 0 means no limit.",
};
/// The retention time of deleted chunks.
pub const TRASH_HOURS: Setting = Setting {
    name: "cs.trash.hours",
    default: 168,
    range: (0, 87_600),
    description: "Hours for which a chunk server retains the chunks of deleted files, unless it needs the space. 0 \
         deletes them immediately.",
};
/// Whether chunk servers shrink.
pub const RETURN_SPACE: Setting = Setting {
    name: "cs.space.return",
    default: 1,
    range: (0, 1),
    description: "1 lets a chunk server return the space of empty segments to its file system. 0 keeps it allocated.",
};
/// Limits the space that only operations which free space may use. See [`emergency_reserve`].
pub const RESERVE_LIMIT: Setting = Setting {
    name: "cs.space.reserve",
    default: 1024,
    range: (0, 1 << 20),
    description: "The most MiB that a chunk server keeps for discards and erasure coding when it is too full for writes. \
         It keeps at most 4 % of its space.",
};

/// Returns the bytes of a chunk server's emergency reserve, given the value of [`RESERVE_LIMIT`]. Except on a tiny disk, the
/// reserve lies within the default [`FILL_MARGIN`].
pub fn emergency_reserve(capacity: u64, limit_mib: u64) -> u64 {
    const TINY_DISK_RESERVE: u64 = 64 << 20;
    (capacity / 25).max(TINY_DISK_RESERVE.min(capacity / 10)).min(limit_mib << 20)
}

const fn pause_setting(name: &'static str) -> Setting {
    Setting {
        name,
        default: 0,
        range: (0, 1),
        description: "1 pauses this background job. Set by `jobs pause` and `jobs resume`.",
    }
}
/// The settings that pause background jobs, in the order of [`Job::ALL`](crate::jobs::Job::ALL).
pub const PAUSED: [Setting; 6] = [
    pause_setting("mds.pause.replicate"),
    pause_setting("mds.pause.release"),
    pause_setting("mds.pause.relocate"),
    pause_setting("mds.pause.balance"),
    pause_setting("mds.pause.trim"),
    pause_setting("cs.pause.scrub"),
];
/// Pauses the conversions between replicas and shards. The jobs for replicas also repair and move shards.
pub const ENCODING_PAUSED: Setting = pause_setting("mds.pause.encode");
/// The time after which an unresponsive chunk server is considered offline.
pub const OFFLINE_TIMEOUT: Setting = Setting {
    name: "mds.wd.offline_tout",
    default: 300_000,
    range: (5_000, 7 * 86_400_000),
    description: "Milliseconds without a response after which a chunk server is offline and its chunks are \
         re-replicated on other servers.",
};
/// The grace period for a chunk server to restart.
pub const RESTART_TIMEOUT: Setting = Setting {
    name: "mds.wd.restart_tout",
    default: 60_000,
    range: (0, 86_400_000),
    description: "Milliseconds that a chunk server may be down before chunks written in the meantime are \
         re-replicated on other servers. Chunks with a single remaining replica are re-replicated without \
         delay.",
};
/// How long a chunk waits for a server after a power loss that has also ended its writers.
pub const POWER_LOSS_WAIT: Setting = Setting {
    name: "mds.power_loss.wait",
    default: 0,
    range: (0, 86_400),
    description: "Seconds that a file waits for a chunk server that has not returned from a power loss, if its writer's \
         host has restarted too. It then continues without the writes that were not flushed. 0 waits for `metadata continue`.",
};
/// The number of offline hosts above which recovery is suspended.
pub const MAX_OFFLINE_HOSTS: Setting = Setting {
    name: "mds.wd.max_offline_cs_hosts",
    default: 2,
    range: (0, 100_000),
    description: "Recovery is suspended if chunk servers on more than this many hosts are offline, because the cause \
         may be a network failure. 0 means no limit.",
};
/// The scrub interval.
pub const SCRUB_DAYS: Setting = Setting {
    name: "cs.scrub.days",
    default: 0,
    range: (0, 3650),
    description: "Days within which a chunk server scrubs all its data. 0 uses the value in each server's own \
         configuration.",
};

/// The memory of the replicated state at which creating files fails.
pub const MEMORY_LIMIT: Setting = Setting {
    name: "mds.memory.limit",
    default: 0,
    range: (0, 1 << 30),
    description: "MiB of memory that the metadata may use on each metadata server. At the limit, creating files fails \
         with ENOSPC. 0 means half of the memory of the leader's host, or less if that host has a small memory budget.",
};
/// Whether quotas count unusually large metadata.
pub const QUOTA_METADATA: Setting = Setting {
    name: "mds.quota.metadata",
    default: 0,
    range: (0, 1),
    description: "1 counts large extended attributes, long symbolic links and many hard links towards quotas, because the \
         metadata servers keep them in memory. 0 counts only files and their sizes.",
};
/// The total size of the file contents that are stored in inodes.
pub const INLINE_BUDGET: Setting = Setting {
    name: "mds.memory.inline_budget",
    default: 256,
    range: (0, 1 << 30),
    description: "MiB of contents of small files that are stored with the metadata. Further small files are stored in \
         chunks.",
};
/// The interval between automatic metadata backups.
pub const BACKUP_INTERVAL: Setting = Setting {
    name: "mds.backup.interval",
    default: 21_600,
    range: (1, 366 * 86_400),
    description: "Seconds between the automatic backups that each metadata server makes in its directory.",
};
/// The number of automatic metadata backups that are retained.
pub const BACKUP_COUNT: Setting = Setting {
    name: "mds.backup.count",
    default: 4,
    range: (0, 1000),
    description: "Number of automatic backups that each metadata server retains. 0 turns them off.",
};

/// The time from which [`Timing`](crate::coordination::Timing) derives the node lease.
pub const FAILOVER_BUDGET: Setting = Setting {
    name: "mds.failover.budget",
    default: 5_000,
    range: (3_000, 600_000),
    description: "Milliseconds from the failure of a node until others may take over its locks and groups. It determines \
         the node lease, and the time after which an isolated node stops its services.",
};
/// The start of the range of the service groups' ports.
pub const GROUP_FIRST_PORT: Setting = Setting {
    name: "mds.group.first_port",
    default: 25_100,
    range: (1024, 65_535),
    description: "Lowest TCP port that is given to a new service group.",
};
/// The end of that range.
pub const GROUP_LAST_PORT: Setting = Setting {
    name: "mds.group.last_port",
    default: 29_195,
    range: (1024, 65_535),
    description: "Highest TCP port that is given to a new service group.",
};

/// The meta attribute `on-move-failure` of new HA guests, as an index into [`MOVE_FAILURE_RESPONSES`].
pub const MOVE_FAILURE: Setting = Setting {
    name: "ha.vm.on_move_failure",
    default: 0,
    range: (0, 1),
    description: "What a guest from `ha add-vm` does if its live migration fails in `ha move`: restart shuts it down and \
         starts it on the other node, and stay leaves it running where it is.",
};
pub const MOVE_FAILURE_RESPONSES: [&str; 2] = ["restart", "stay"];

pub const MIRROR_PORT: Setting = Setting {
    name: "mirror.port",
    default: 2513,
    range: (1024, 65_535),
    description: "TCP port on which the hosts accept the transfers of mirror peers.",
};

/// The access mode of new volumes, as an index into [`AccessMode::NAMES`].
pub const VOLUME_ACCESS: Setting = Setting {
    name: "volume.access",
    default: 0,
    range: (0, 1),
    description: "Access mode of new volumes, unless the command names one: shared allows several writers, and exclusive one.",
};
/// How long a deleted volume can be restored.
pub const KEEP_DELETED: Setting = Setting {
    name: "volume.keep_deleted",
    default: 0,
    range: (0, 366 * 86_400),
    description: "Seconds for which `volume undelete` can restore a deleted volume, unless the cluster needs its space. 0 \
         deletes volumes immediately, and purges those that are kept.",
};
/// Whether file operations may change the directories in which the cluster keeps its volumes and records.
pub const PROTECT_VOLUMES: Setting = Setting {
    name: "volume.protect",
    default: 0,
    range: (0, 1),
    description: "1 keeps mounts and `fs` commands from removing, renaming or truncating volumes, and from changing the \
         cluster's own records. 0 treats them like other files.",
};

/// A value that new clusters get. The default stays as it is, so that an upgrade changes nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct InitialValue {
    pub setting: &'static Setting,
    pub value: u64,
    /// Only `pstorage init` sets it. A cluster that is created by hand does not get it.
    pub needs_init: bool,
    /// What it protects against, if anything. `status` then tells upgraded clusters about it.
    pub protection: Option<&'static str>,
}

/// All values in which a new cluster differs from the defaults.
pub const INITIAL_VALUES: [InitialValue; 8] = [
    InitialValue { setting: &MOVE_FAILURE, value: 1, needs_init: true, protection: None },
    InitialValue { setting: &MOUNT_METADATA, value: 1, needs_init: true, protection: None },
    InitialValue {
        setting: &STRICT_DOMAINS,
        value: 1,
        needs_init: false,
        protection: Some("writes that only one host has"),
    },
    InitialValue {
        setting: &QUOTA_METADATA,
        value: 1,
        needs_init: false,
        protection: Some("a user who fills the metadata servers' memory within a quota"),
    },
    InitialValue {
        setting: &POWER_LOSS_WAIT,
        value: 60,
        needs_init: true,
        protection: Some("waiting for a host that stays off after a power cut"),
    },
    InitialValue {
        setting: &VOLUME_ACCESS,
        value: AccessMode::Exclusive as u64,
        needs_init: true,
        protection: Some("two writers of a new volume"),
    },
    InitialValue {
        setting: &KEEP_DELETED,
        value: 86_400,
        needs_init: true,
        protection: Some("the accidental deletion of a volume"),
    },
    InitialValue {
        setting: &PROTECT_VOLUMES,
        value: 1,
        needs_init: true,
        protection: Some("the removal of volumes through a mount"),
    },
];

/// Not a setting, but sent to clients along with theirs while [`INLINE_BUDGET`] is used up.
pub const INLINE_IS_FULL: &str = "client.inline.full";

/// Not a setting, but sent to chunk servers along with theirs from [`STORE_UPGRADE_LEVEL`] on. They then upgrade their stores.
pub const STORE_UPGRADE: &str = "cs.store.upgrade";
/// The feature level of the chunk store's format 2.
pub const STORE_UPGRADE_LEVEL: u16 = 4;

/// Not a setting, but sent to chunk servers along with theirs from [`WRITE_INTENTS_LEVEL`] on. They then store write intents,
/// and upgrade their stores to format 4.
///
/// [`WRITE_INTENTS_LEVEL`]: crate::power_loss::WRITE_INTENTS_LEVEL
pub const WRITE_INTENTS: &str = "cs.write.intents";
/// Likewise for clients, which may then use [`crate::flags::LOCAL`].
pub const LOCAL_WRITES: &str = "client.write.local";

/// All settings, sorted by name.
pub const ALL: [Setting; 40] = [
    CLIENT_LOG,
    MOUNT_METADATA,
    CS_LOG,
    PAUSED[5],
    SCRUB_DAYS,
    RESERVE_LIMIT,
    RETURN_SPACE,
    TRASH_HOURS,
    MOVE_FAILURE,
    FILL_MARGIN,
    FREE_MARGIN,
    GUEST_RESERVE,
    LOCALITY,
    SITES,
    STRICT_DOMAINS,
    STRICT_TIER,
    BACKUP_COUNT,
    BACKUP_INTERVAL,
    FAILOVER_BUDGET,
    GROUP_FIRST_PORT,
    GROUP_LAST_PORT,
    MDS_LOG,
    INLINE_BUDGET,
    MEMORY_LIMIT,
    PAUSED[3],
    ENCODING_PAUSED,
    PAUSED[1],
    PAUSED[2],
    PAUSED[0],
    PAUSED[4],
    POWER_LOSS_WAIT,
    QUOTA_METADATA,
    LATENCY_GROWTH,
    MAX_OFFLINE_HOSTS,
    OFFLINE_TIMEOUT,
    RESTART_TIMEOUT,
    MIRROR_PORT,
    VOLUME_ACCESS,
    KEEP_DELETED,
    PROTECT_VOLUMES,
];

impl Setting {
    /// Returns the setting with the given name, if any.
    pub fn from_name(name: &str) -> Option<&'static Setting> {
        ALL.iter().find(|s| s.name == name)
    }
    /// The words that stand for its values, from 0 on. Empty for a number.
    pub fn words(&self) -> &'static [&'static str] {
        match *self {
            VOLUME_ACCESS => &AccessMode::NAMES,
            MOUNT_METADATA => &METADATA_MODES,
            MOVE_FAILURE => &MOVE_FAILURE_RESPONSES,
            _ => &[],
        }
    }
    /// Formats a value as operators write it.
    pub fn show(&self, value: u64) -> String {
        self.words().get(value as usize).map_or_else(|| value.to_string(), |word| (*word).into())
    }
    /// Parses and validates a value. The error states the allowed range.
    pub fn parse(&self, text: &str) -> Result<u64, String> {
        let (least, most) = self.range;
        let value = text.trim().parse().ok().filter(|v| (least..=most).contains(v));
        value.ok_or_else(|| {
            format!("invalid value `{text}` for `{}`: expected an integer from {least} to {most}", self.name)
        })
    }
    /// Returns this setting's value in a list of (name, value) pairs, or the default if it is missing or invalid.
    pub fn value_in<'a>(&self, set: impl IntoIterator<Item = &'a (String, String)>) -> u64 {
        let value = set.into_iter().find(|(name, _)| name == self.name);
        value.and_then(|(_, text)| self.parse(text).ok()).unwrap_or(self.default)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_sorted_and_validated() {
        assert!(ALL.windows(2).all(|w| w[0].name < w[1].name), "settings must be sorted and unique");
        for s in &ALL {
            assert_eq!((Setting::from_name(s.name), s.parse(&s.default.to_string())), (Some(s), Ok(s.default)));
            assert!(s.parse(&(s.range.1 + 1).to_string()).is_err() && s.parse("-1").is_err() && s.parse("").is_err());
            assert!(s.description.ends_with('.'));
        }
        let set = [("mds.wd.offline_tout".to_string(), "9000".to_string()), (FILL_MARGIN.name.into(), "99".into())];
        assert_eq!(
            (OFFLINE_TIMEOUT.value_in(&set), FILL_MARGIN.value_in(&set), SCRUB_DAYS.value_in(&set)),
            (9000, 5, 0)
        );
    }
}
