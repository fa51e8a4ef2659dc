//! The list of all codes. Each entry has a name, a [`Severity`] and a summary.
//!
//! A summary is Markdown, and its links are relative to `docs/guide`. After a change, update the troubleshooting page with
//! `PSTORAGE_UPDATE_DOCS=1 cargo xtask test warning-codes`.

use crate::Severity;

warning_codes! {
    // These can explain other warnings. The deepest cause comes first.
    causes {
        NoQuorum = "no-quorum", Critical,
            "Most metadata servers are down, so all operations wait. Start those that `status` lists.";
        CutOff = "cut-off", Critical,
            "This host or [its site](sites.md#when-a-link-fails) cannot reach the leader, while the rest of the cluster \
             may continue. Repair the network, and do not recover the metadata.";
        MetadataBehind = "metadata-behind", Critical,
            "The metadata is older than the chunks. See [disaster recovery](disaster-recovery.md).";
        Restoring = "restoring", Warning,
            "Restored or recovered metadata is being compared with the chunk servers. See [disaster \
             recovery](disaster-recovery.md).";
        PowerLoss = "power-loss", Critical,
            "Files wait for a host [after a power cut](power-cuts.md). Start it, or run `metadata continue`.";
        Maintenance = "maintenance", Warning,
            "Chunk servers are in maintenance, so their data is not re-replicated. Run `maintenance end`.";
        SiteLinkDown = "site-link-down", Warning,
            "No path works [between two sites](sites.md#when-a-link-fails), or between a site and the witness, although \
             servers run at both ends. Repair that network.";
        SiteDown = "site-down", Critical,
            "No host of a [site](sites.md#when-a-site-fails) responds. Restore its power or its link, and it catches \
             up by itself.";
        PathDown = "path-down", Warning,
            "A running server cannot reach a running metadata server, so a failover may fail. Check the network and the \
             [firewalls](ports.md) between their hosts.";
        PathUnstable = "path-unstable", Warning,
            "The path from a server to the metadata leader has stalled three times in two minutes. Check that network for \
             lost packets and for overload.";
        HostDown = "host-down", CriticalIfUnavailable,
            "Nothing on the host responds. Start it, or let another one join and run `host remove`.";
        CsError = "cs-error", Critical,
            "A chunk server reports an error. Correct the cause, or [replace its \
             disk](operating.md#replacing-a-disk).";
        CsUnreachable = "cs-unreachable", CriticalIfUnavailable,
            "A chunk server does not respond. Start it, or [replace its disk](operating.md#replacing-a-disk).";
        MdsUnreachable = "mds-unreachable", Warning,
            "A metadata server does not respond. Start or [replace](operating.md) it. If its host has a [new \
             address](operating.md#changing-a-hosts-address), let the host join again.";
        NodeDown = "node-down", Warning,
            "A node's agent does not respond. Start it. Remove a host that is gone with `host remove` or `node \
             remove`.";
        Full = "full", Critical,
            "No [space](monitoring.md#space) is left for new data. [Free space](full-cluster.md), or add a disk.";
        CsFull = "cs-full", CriticalIfUnavailable,
            "Chunk servers refuse writes for lack of space. [Free space](full-cluster.md), or add a disk.";
        CsSlow = "cs-slow", Warning,
            "A disk is slow, and is avoided. If it stays slow, [replace it](operating.md#replacing-a-disk).";
        WaitingForSpace = "waiting-for-space", Warning,
            "Repair or another job has reached the guest reserve. Delete data, or add a disk on a host that the \
             warning names. The job then continues by itself.";
    }
    others {
        TooFewHosts = "too-few-hosts", Warning,
            "Data has fewer than three replicas, or is being copied. [Add hosts](operating.md#hosts) until three have \
             disks.";
        RiseWaiting = "rise-waiting", Warning,
            "The hosts allow more replicas, but those [do not fit](operating.md#when-more-replicas-do-not-fit). Add \
             the space that the warning names, and the replicas rise by themselves.";
        ReplicasLowered = "replicas-lowered", Warning,
            "The hosts allow more replicas, or a higher minimum, than `/` has. They do not \
             [rise by themselves](operating.md#hosts) after you have changed them. Run the `attr set` of the warning.";
        WritesBlocked = "writes-blocked", Warning,
            "Chunks have a current replica, but fewer than a write needs. Bring their servers back. A \
             [lower minimum](operating.md#writing-with-one-replica) lets the writes continue, at the risk of losing them.";
        DataDamaged = "data-damaged", Warning,
            "Volumes or files are [damaged](damaged-data.md), because a loss was accepted. Restore or check them, and \
             clear the mark.";
        SettingsMissing = "settings-missing", Notice,
            "An upgraded cluster lacks [protective settings](upgrading.md#settings-of-new-clusters) that new clusters \
             have. Set each of them, to any value.";
        SiteAtRisk = "site-at-risk", Warning,
            "The cluster would not survive the loss of a site. The warning names the reason and the remedy.";
        SiteNotLeading = "site-not-leading", Warning,
            "The [preferred site](sites.md#a-preferred-site) cannot get the metadata leader, so it would not continue \
             without the link. The warning names the reason and the remedy.";
        NoSite = "no-site", Warning,
            "The cluster has sites, but this host is in none. Run `site set NAME` there.";
        SingleReplica = "single-replica", Warning,
            "Data has only one replica. Run `attr set -p -R / replicas=3:2`.";
        SinglePointOfFailure = "single-point-of-failure", Warning,
            "[One host or disk](monitoring.md#single-points-of-failure) is indispensable. Add a server on another \
             host, or a disk on a host that is full.";
        RacksIgnored = "racks-ignored", Warning,
            "The hosts are in several [racks](operating.md#failure-domains-and-tiers), but replicas may share one. \
             Run `attr set -p -R / failure-domain=rack`.";
        NetworkDown = "network-down", Warning,
            "A server cannot be reached on one of its addresses. Check the links of the named servers and the leader \
             on this [network](redundant-networks.md#monitoring), and its switch.";
        Lost = "lost", Critical,
            "Blocks are corrupt in every replica; `event list` lists them. Restore the files, or bring back a server \
             that has them.";
        TooFewCs = "too-few-cs", CriticalIfUnavailable,
            "Fewer chunk servers run than a write needs. Start or add some, or lower the replicas.";
        NoPlacement = "no-placement", Warning,
            "No chunk server can take a missing replica. Start or add one, or lower the replicas. While one of three \
             hosts is down, only its return helps.";
        SpaceLow = "space-low", Warning,
            "80 % of the [space](monitoring.md#space) is used, or a host is full. [Free space](full-cluster.md), or \
             add a disk.";
        Outgrown = "outgrown", Warning,
            "A host or site is down, and is too small for the data that the cluster holds now. Delete data, or add a \
             disk there when it has returned.";
        DomainsNotStrict = "domains-not-strict", Warning,
            "The disks of one host can acknowledge a write alone. Run `config set mds.alloc.strict_domains=1`.";
        LostQuorum = "lost-quorum", Warning,
            "Only if most metadata servers are gone for good: [recover the \
             metadata](disaster-recovery.md#the-quorum-is-lost).";
        AuthFailed = "auth-failed", Warning,
            "Metadata servers run, but they and this host do not accept each other. Correct the wrong clock, or run \
             `auth login` on the host with the outdated key.";
        NoLeader = "no-leader", Warning,
            "A majority responds, but has no leader. If that persists, check their network, disks and logs.";
        Failing = "failing", CriticalIfUnavailable,
            "A takeover or rebuild has failed three times in 15 s or more, a takeover has run for 2 minutes, or a job \
             has stalled for 10. Check the chunk server logs.";
        DiskFailing = "disk-failing", Warning,
            "A disk predicts its failure. [Replace it](operating.md#replacing-a-disk).";
        EncryptionMixed = "encryption-mixed", Warning,
            "Only some disks are encrypted. [Convert the others](encryption.md#encrypting-disks).";
        RecoverySuspended = "recovery-suspended", Warning,
            "More than `mds.wd.max_offline_cs_hosts` hosts are offline. Check the network, or raise the setting if \
             they are gone.";
        Paused = "paused", Warning,
            "A background job is paused. Run `jobs resume`.";
        Cleanup = "cleanup", Notice,
            "A dead client's chunks are being recovered. If that waits for a dead chunk server, remove it.";
        Quarantined = "quarantined", Critical,
            "A restore of the metadata has [quarantined files](disaster-recovery.md#quarantined-files). Delete them, \
             or accept their loss.";
        OfflineChunks = "offline-chunks", Critical,
            "Chunks have no reachable replica. Start their servers, or [give them \
             up](disaster-recovery.md#chunks-are-lost).";
        LostChunks = "lost-chunks", Critical,
            "Chunks have no usable replica. Bring their servers back, or [accept the \
             loss](disaster-recovery.md#chunks-are-lost).";
        StripesDegraded = "stripes-degraded", Warning,
            "[Stripes](erasure-coding.md#operating) lack shards. Start their servers, or wait for the repair.";
        StripesUnreadable = "stripes-unreadable", Critical,
            "[Stripes](erasure-coding.md#operating) have too few shards to be read. Start their servers.";
        NoShardPlacement = "no-shard-placement", Warning,
            "No chunk server can take the missing shards of [stripes](erasure-coding.md#operating). Start a server, \
             or add a host.";
        EncodingFailed = "encoding-failed", Warning,
            "A file cannot be encoded or decoded; the warning says why.";
        MdsBehind = "mds-behind", Warning,
            "A metadata server needs a snapshot or lags by over 16,384 entries. Keep the others running.";
        SnapshotFailing = "snapshot-failing", Warning,
            "A metadata server cannot write a snapshot of its log, usually because its disk is full.";
        BackupFailing = "backup-failing", Warning,
            "A metadata server cannot write its automatic backup, usually because its disk is full.";
        MetadataMemory = "metadata-memory", Warning,
            "The metadata is at 80 % of `mds.memory.limit`. Delete files, or raise the limit.";
        MetadataFull = "metadata-full", Critical,
            "The metadata has reached `mds.memory.limit`, so no files can be created. Delete files, or raise the \
             limit.";
        Fencing = "fencing", Warning,
            "A [fence](nodes.md#fencing) is incomplete, so the node's locks and groups wait.";
        NodeFenced = "node-fenced", Warning,
            "An operator has fenced a node. Run `node unfence`.";
        HaFencedNode = "ha-fenced-node", Warning,
            "An operator or a failed stop has fenced an HA node. Run `node unfence`.";
        NoWitness = "no-witness", Warning,
            "Several nodes have fewer than three voting metadata servers. [Add a \
             witness](nodes.md#quorum-and-two-host-clusters).";
        HaDown = "ha-down", Critical,
            "An HA resource has failed, is blocked or waits for a fence. Run `ha status`.";
        HaFencing = "ha-fencing", Warning,
            "Resources wait for [power fencing](ha.md#when-you-need-power-fencing). Check the fence device.";
        HaNoFenceDevice = "ha-no-fence-device", Warning,
            "Resources need [power fencing](ha.md#when-you-need-power-fencing), but there is no fence device. Add \
             one.";
        HaUnseenNode = "ha-unseen-node", Warning,
            "Resources wait for a configured node that never had a manager. Start its agent, or remove it from the \
             configuration.";
        HaNotEnrolled = "ha-not-enrolled", Warning,
            "A node is online, but its HA manager is stopped, or waits for a dead mount or a gateway to \
             [return](nodes.md#fencing). See the manager's log on that node.";
        HaNoManager = "ha-no-manager", Warning,
            "No node runs an HA manager. Start an agent on a host with a server key.";
        HaNotInstalled = "ha-not-installed", Warning,
            "A resource or share cannot fail over, because no other node has its software. Install that there, and run \
             `ha cleanup`.";
        HaShutDown = "ha-shut-down", Warning,
            "`stop-all-resources` is set. Run `startup`.";
        HaNoFreeze = "ha-no-freeze", Warning,
            "[`no-quorum-policy=freeze`](ha.md#without-a-quorum) does not apply to a resource.";
        HaEvaluation = "ha-evaluation", Warning,
            "The HA configuration has an unsafe property. Remove `stonith-enabled=false` or \
             `no-quorum-policy=ignore`.";
        HaUnreadable = "ha-unreadable", Warning,
            "The HA store cannot be read. Upgrade this host, or replace the configuration with `ha import --replace`.";
        ShareNoDirectory = "share-no-directory", Critical,
            "A share's server runs, but [no directory](shares.md#moving-or-replacing-the-directory) is at the share's \
             path. Put one there, or run `share set --path`.";
        SnapshotStore = "snapshot-store", Warning,
            "A [snapshot store](csnap.md#stores) is unavailable, full or corrupt, has [damaged](damaged-data.md) \
             snapshots, or a schedule has failed.";
        BaseLessRedundant = "base-less-redundant", Warning,
            "A template survives fewer failures than its clones. Give it more parity or no encoding, or finalize the \
             upgrade. See [redundancy of clones](../reference/snapshots.md#redundancy-of-clones).";
        SnapshotsFull = "snapshots-full", Critical,
            "Writes that need a copy fail. Delete snapshots, or raise their limit or the directory's quota.";
        SnapshotDamaged = "snapshot-damaged", Warning,
            "A snapshot is [damaged](damaged-data.md). Check its volume and its clones, and delete it.";
        SnapshotSchedule = "snapshot-schedule", Warning,
            "A [scheduled snapshot](snapshots.md#schedules) has failed.";
        BackupSchedule = "backup-schedule", Warning,
            "A [backup schedule](backups.md#when-a-schedule-fails) fails.";
        BackupOverdue = "backup-overdue", Critical,
            "A [backup schedule](backups.md#when-a-schedule-fails) is late.";
        BackupRetention = "backup-retention", Warning,
            "A [backup schedule](backups.md#when-a-schedule-fails) cannot delete old backups.";
        BackupNoVolume = "backup-no-volume", Warning,
            "A pattern of a [backup schedule](backups.md#when-a-schedule-fails) matches no volume.";
        BackupPaused = "backup-paused", Warning,
            "A [backup schedule](backups.md#when-a-schedule-fails) is paused. Run `backup schedule resume`.";
        BackupDamaged = "backup-damaged", Critical,
            "Data is missing in a backup target. [Verify it](backups.md#verify).";
        MirrorFailing = "mirror-failing", Warning,
            "A [mirror](mirroring.md#when-a-mirror-fails) fails.";
        MirrorOverdue = "mirror-overdue", Critical,
            "A [mirror](mirroring.md#when-a-mirror-fails) is late.";
        MirrorConflict = "mirror-conflict", Critical,
            "A [mirror](mirroring.md#when-a-mirror-fails) has stopped until you choose its primary.";
        MirrorPaused = "mirror-paused", Warning,
            "A [mirror](mirroring.md#when-a-mirror-fails) is paused. Run `mirror resume`.";
        VolumeIncomplete = "volume-incomplete", Warning,
            "An interrupted command or a restore has left a volume unusable. Repeat the command, or run `volume \
             recover`. It also reports an [interrupted restore](backups.md#if-a-restore-is-interrupted) of a backup.";
        MixedVersions = "mixed-versions", Warning,
            "The servers run different releases. Finish [upgrading](upgrading.md).";
        UpgradePending = "upgrade-pending", Warning,
            "All servers are [upgraded](upgrading.md), so the feature level can be raised. Run `upgrade finalize`.";
    }
}
