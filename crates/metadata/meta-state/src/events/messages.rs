//! The messages of the event log. A message's name and field names are stored, so they never change. Its wording may.

use super::EventRecord;
use std::fmt::Display;
use wire::events::Kind;

/// The definition of a message.
pub(super) struct Message {
    pub name: &'static str,
    pub kind: Kind,
    #[cfg_attr(not(test), expect(dead_code))]
    pub fields: &'static [&'static str],
    /// The wording, in which `{name}` stands for a field. `{name:chunk}` and `{name:chunk is|chunks are}` also add the
    /// words that agree with that number.
    pub text: &'static str,
    /// The line that the state machine stores at feature level 1. It is replicated state and must not change.
    pub first_release: Option<&'static str>,
}

impl Message {
    pub fn record(&self, fields: Vec<(String, String)>) -> EventRecord {
        EventRecord { kind: self.kind.name().into(), subject: String::new(), message: self.name.into(), fields }
    }
}

/// Defines a function that builds each event, and the table from which stored events are worded.
macro_rules! messages {
    ($($name:ident($($field:ident),*): $kind:ident, $text:literal $(, was $old:literal)?;)+) => {
        pub(super) const ALL: &[Message] = &[$(messages!(@define $name($($field),*): $kind, $text $(, $old)?),)+];
        $(
            #[doc = concat!("`` ", $text, " ``")]
            pub fn $name($($field: impl Display),*) -> EventRecord {
                let message = messages!(@define $name($($field),*): $kind, $text);
                message.record(vec![$((stringify!($field).into(), $field.to_string())),*])
            }
        )+
    };
    (@define $name:ident($($field:ident),*): $kind:ident, $text:literal $(, $old:literal)?) => {
        Message {
            name: stringify!($name),
            kind: Kind::$kind,
            fields: &[$(stringify!($field)),*],
            text: $text,
            first_release: messages!(@option $($old)?),
        }
    };
    (@option) => { None };
    (@option $old:literal) => { Some($old) };
}

messages! {
    // Written by the state machine. Of two lines that both match, the more specific one comes first.
    command_skipped(index): Skipped, "an operator skipped the command at log index {index}",
        was "the command at log index {index} was skipped by an operator";
    mds_joining(mds, address): MdsGroup, "metadata server {mds} at {address} is being added to the cluster",
        was "metadata server {mds} at {address} is to join the group";
    mds_leaving(mds): MdsGroup, "metadata server {mds} is being removed from the cluster",
        was "metadata server {mds} is to leave the group";
    mds_left(mds): MdsGroup, "metadata server {mds} has been removed from the cluster",
        was "metadata server {mds} has left the group";
    cs_draining(cs): CsRelease, "chunk server {cs} is being drained: its replicas are re-replicated on other servers",
        was "chunk server {cs} is being released: its copies are made anew on others";
    cs_removed(cs): CsRelease, "chunk server {cs} has no replicas left and was removed",
        was "chunk server {cs} holds nothing any more and was dropped";
    cs_in_service(cs): CsRelease, "chunk server {cs} is back in service",
        was "chunk server {cs} stays";
    cs_in_maintenance(cs): CsRelease, "chunk server {cs} is in maintenance: its chunks are not re-replicated while it is down",
        was "cs-release {cs}\tchunk server {cs} is in maintenance: it is waited for when it is away";
    password_changed(): Password, "the password was changed; connected hosts are getting new keys",
        was "the password was changed: hosts that are connected get new keys";
    password_change_finished(): Password, "the password change is complete; older keys are no longer valid",
        was "the change of the password has ended: older keys are worth nothing";
    token_created(id, role): Token, "token {id} was created for the role {role}";
    token_revoked(id): Token, "token {id} was revoked";
    token_redeemed(name, role, id): KeyIssued, "{name} was issued a key with the role {role} for token {id}";
    host_revoked(host): HostRevoked, "the key of host {host} was revoked",
        was "host {host} was shut out";
    setting_reset(name): Setting, "setting {name} was reset to its default",
        was "the setting {name} is now as usual";
    setting_changed(name, value): Setting, "setting {name} was changed to {value}",
        was "the setting {name} is now {value}";
    size_ignored(inode, reported, size): EndIgnored,
        "inode {inode}: ignored the reported size {reported}, because the range after {size} has not been zeroed yet",
        was "inode {inode}: an end at {reported} was reported before the file was zeroed past {size}; it does not count";
    mds_moved(mds, address): MdsGroup, "metadata server {mds} now listens on {address}";
    cs_adopted(cs): Restore, "chunk server {cs} is newer than the restored metadata and was added again";
    restore_started(mds): Restore,
        "the metadata was restored on metadata server {mds}; files are unavailable until all chunk servers have listed their replicas";
    revocation_restored(host): HostRevoked, "the key of host {host} was revoked after the backup, and stays revoked";
    quarantined(file, cause): Restore,
        "the restore has quarantined all or a part of {file}, because {cause} after the backup; see `pstorage metadata report`";
    damage_marked(file): Lost, "{file} was marked as damaged, because its new content has lost data";
    damage_cleared(file): Lost, "{file} is no longer marked as damaged";
    quarantine_released(files): Lost, "an operator accepted the loss of data in {files:quarantined file}";
    restore_finished(files, chunks): Restore,
        "the restore has finished: {files:file} may be stale or incomplete, and {chunks:chunk is|chunks are} lost; see `pstorage metadata report`";

    // Metadata servers.
    leader_elected(mds, term): Leader, "metadata server {mds} became leader in term {term}";
    voters_changed(voters): MdsGroup, "voting metadata servers: {voters}";
    members_changed(voters, learners): MdsGroup, "voting metadata servers: {voters}; non-voting: {learners}";
    mds_unreachable(mds, address, responding, voters): MdsSilent,
        "metadata server {mds} ({address}) is not responding; {responding} of {voters:voter is|voters are} responding";
    mds_online(mds, address, after, responding, voters): MdsBack,
        "metadata server {mds} ({address}) is responding again after {after}; {responding} of {voters:voter is|voters are} responding";
    mds_behind(mds, address, lag): MdsBehind,
        "metadata server {mds} ({address}) is {lag} log entries behind; check for a slow disk or network";
    mds_caught_up(mds, address): MdsCaughtUp, "metadata server {mds} ({address}) has caught up";
    mds_diverged(mds, index): MdsDiffer,
        "CRITICAL: state of metadata server {mds} differs from the majority at log index {index}; that server will exit";
    states_diverged(index): MdsDiffer,
        "CRITICAL: metadata server states differ at log index {index} and no majority agrees; stop the cluster and compare \
         the servers' directories";
    log_corrupt(mds, count, file, offset, cause): LogCorrupt,
        "metadata server {mds}: {count:log file is|log files are} corrupt, starting with `{file}` at byte {offset} ({cause}); replacing \
         them with a new snapshot";
    log_repaired(mds): LogRepaired, "metadata server {mds}: log repaired";

    // Chunk servers. `location` is the server's address and host.
    cs_started(cs, location): CsStarted, "chunk server {cs} ({location}) has started";
    cs_started_after_crash(cs, location): CsStarted,
        "chunk server {cs} ({location}) has started, after its host lost power or crashed";
    cs_restarting(cs, location, count): CsStarted,
        "chunk server {cs} ({location}) has started {count:time} since the last report; see its log for the cause";
    cs_online(cs, location, after, running, servers): CsBack,
        "chunk server {cs} ({location}) is responding again after {after}; {running} of {servers:chunk server is|chunk servers are} running";
    cs_online_after_crash(cs, location, after, running, servers): CsBack,
        "chunk server {cs} ({location}) is responding again after {after}, after its host lost power or crashed; {running} of \
         {servers:chunk server is|chunk servers are} running";
    cs_unreachable(cs, location, running, servers): CsSilent,
        "chunk server {cs} ({location}) is not responding; {running} of {servers:chunk server is|chunk servers are} running";
    cs_blocking(cs, location, running, servers, chunks): CsSilent,
        "chunk server {cs} ({location}) is not responding; {running} of {servers:chunk server is|chunk servers are} running; writes to \
         {chunks:chunk} are blocked";
    cs_offline(cs, location, duration): CsOffline,
        "chunk server {cs} ({location}) has been offline for {duration}; its replicas are being rebuilt on other servers \
         where possible";
    site_lost(site): SiteDown,
        "site {site} is declared down, because none of its chunk servers works; writes continue without it";
    site_without_replacement(site): SiteDown,
        "site {site} is declared down, because none of its chunk servers can replace a failed replica; writes no longer \
         wait for it";
    site_up(site): SiteUp, "site {site} is up again, and receives the changes that it has missed";
    site_caught_up(site): SiteUp, "site {site} has caught up";
    site_link_down(link): SiteLinkDown, "{link} is down, although servers run at both ends; check that network";
    site_link_up(link): SiteLinkUp, "{link} works again";
    site_preferred(site): SitePreferred, "site {site} is now preferred, and continues if only the link between the sites fails";
    site_preference_removed(): SitePreferred, "no site is preferred any more";
    paths_broken(server, mds, count): PathDown,
        "{server} and metadata server {mds} are running, but cannot reach each other (broken paths: {count}); check the \
         network and the firewalls";
    paths_working(): PathUp, "no path between running servers is broken any more";
    cs_slow(cs, location, ms): CsSlow,
        "chunk server {cs} ({location}) is slow: disk requests take {ms} ms, many times longer than on other servers. It \
         receives no new replicas, and writes avoid it; check the disk";
    cs_speed_ok(cs, location): CsNoLongerSlow, "chunk server {cs} ({location}) is no longer slow";
    disk_failing(cs, detail): DiskFailing,
        "the disk of chunk server {cs} is failing: {detail}; replace it with `pstorage disk replace {cs} PATH`";
    cs_full(cs, host): CsFull, "chunk server {cs} (host {host}) is full and accepts no new replicas";
    cs_space_ok(cs, host): CsSpaceAvailable, "chunk server {cs} (host {host}) has free space again";
    cs_duplicate(cs, address, host, first_address, first_host): CsDuplicate,
        "a second chunk server with id {cs} at {address} (host {host}) was refused: that id is in use at {first_address} (host \
         {first_host}). Was a directory or a virtual machine cloned? Remove the clone's directory and run `cs create` there";

    // Redundancy, space and background work.
    replica_dropped(chunk, cs, cause, detail): ReplicasDropped,
        "chunk {chunk} dropped its replica on chunk server {cs}: {cause}; {detail}";
    replicas_dropped(count, chunk, cs, cause, detail): ReplicasDropped,
        "{count:chunk dropped its replica|chunks dropped their replicas} on chunk server {cs}: {cause}; the first was chunk {chunk}: {detail}";
    repair_running(degraded, chunks): Repair, "{degraded} of {chunks:chunk is|chunks are} degraded; the missing replicas are being rebuilt";
    repair_paused(degraded, chunks): Repair,
        "{degraded} of {chunks:chunk is|chunks are} degraded; repair is paused until `pstorage jobs resume replicate`";
    repair_stuck(degraded, chunks): RepairStuck,
        "{degraded} of {chunks:chunk is|chunks are} degraded; no other chunk server can store the missing replicas. Start the offline \
         servers or add one";
    repaired(chunks, after): Repaired, "all chunks are fully replicated again after {after} ({chunks} in total)";
    recovery_suspended(hosts, limit): RecoverySuspended,
        "recovery suspended: chunk servers on {hosts:host} are offline, more than the limit of {limit} \
         (mds.wd.max_offline_cs_hosts), so their replicas are not rebuilt. Check the network, or start some of the servers";
    recovery_resumed(): RecoveryResumed, "recovery resumed: enough hosts are back online";
    writes_lost(chunk, inode, last, path): Lost,
        "chunk {chunk} of inode {inode} (path {path}): all its servers lost their memory in a crash or power loss; any \
         unflushed writes after record {last} are lost, and all flushed ones are kept";
    continuing_without(server): Lost,
        "an operator let chunks continue without chunk server {server}, and gave up the unflushed writes that only it may hold";
    space_low(percent, used, capacity): SpaceLow,
        "the cluster is {percent} % full: {used} of {capacity}. Add chunk servers or remove files; a disk accepts no new \
         replicas once it is 95 % full";
    space_ok(percent): SpaceBack, "the cluster has free space again: {percent} % used";
    no_space(needed, found, missing): NoSpace,
        "a file cannot grow: a new chunk needs {needed:chunk server} with free space, but there are {found} ({missing} \
         missing). Start or add chunk servers, or remove files";
    task_failing(detail): TaskFailing, "{detail}. Check the logs of the chunk servers";
    task_recovered(task): TaskRecovered, "{task} tasks are no longer failing";
    scrub_started(run): Scrub, "manual scrub {run} of all data started";
    scrub_finished(cs, run, found, repaired, lost): Scrub,
        "chunk server {cs}: scrub {run} finished; since the server started, {found} corrupt blocks were found, {repaired} \
         repaired and {lost} unrecoverable";
    session_revoked(session, client, operator): Revoked,
        "session of client {session} ({client}) was ended and its locks released by `revoke` on {operator}";
    fenced_write_kept(session, inode, path): FencedWrite,
        "inode {inode} may contain a write that client {session} sent after it was fenced: the replicas that could have \
         undone it lost power, are corrupt or were removed. No acknowledged write is lost. Check the file: {path}";
    client_cut_off(session, client, cs, address): ClientCutOff,
        "client {session} ({client}) cannot reach chunk server {cs} at {address}, but other chunk servers can. Its \
         replicas are kept. The client's requests go through another server if possible, and wait otherwise. Check the \
         network between the two hosts";
    writeback_lost(session, client, directories): WritebackLost,
        "client {session} ({client}) has failed or is not responding, and lost its leases on {directories:directory}; \
         its most recent changes are lost unless they were fsynced";
    writeback_refused(session, client, reason): WritebackLost,
        "client {session} ({client}) sent an invalid change ({reason}); that change and its later ones are lost";
    content_lost(session, client, files, first): WritebackLost,
        "client {session} ({client}) lost its leases before it had written out {files:new file}, starting with {first}; \
         they may be empty or incomplete, so write them again";
    content_lost_to_space(session, client, files, first): WritebackLost,
        "client {session} ({client}) found no space for {files:new file}, starting with {first}; they are empty or \
         incomplete. Free some space and write them again";

    // Upgrades, metadata size and lost chunks.
    level_raised(level): Upgrade, "the cluster was raised to feature level {level}; older releases can no longer run a metadata server";
    snapshot_failed(mds, error): SnapshotFailed, "metadata server {mds} failed to write a snapshot, so its log keeps growing: {error}";
    memory_low(percent): MetadataFull,
        "the metadata uses {percent} % of mds.memory.limit; at the limit, creating files fails. Delete files or raise the limit";
    quota_set(directory, bytes, files): Quota, "the quota of {directory} was set to {bytes} bytes and {files:file}";
    quota_low(directory, used, limit, unit): QuotaLow,
        "{directory} holds {used} of the {limit} {unit} that its quota allows; delete files, or raise it with `pstorage attr set`";
    owner_quota_set(owner, directory, bytes, files): Quota,
        "the quota of {owner} in {directory} was set to quota-bytes={bytes} quota-files={files}";
    owner_quota_low(owner, directory, used, limit, unit): QuotaLow,
        "{owner} has {used} of the {limit} {unit} that its quota in {directory} allows; delete files, or raise it with \
         `pstorage attr set`";
    metadata_behind(cs): MdsDiffer,
        "chunk server {cs} has seen newer metadata than this cluster has, so files are unavailable; see `pstorage status`";
    chunks_lost(count): Lost, "{count:chunk has|chunks have} no usable replica, and reading that data fails; see `pstorage metadata lost`";
    loss_accepted(replaced, zeroed): Lost,
        "an operator accepted the loss of data: {replaced:chunk uses|chunks use} an older replica or stripe, and {zeroed} read as zeros";
    stripe_loss_accepted(stripes): Lost,
        "an operator accepted the loss of data in {stripes:stripe}; trying to copy the remaining data shards";

    // Volumes. `client` is the host and purpose of the process that reported the event.
    volume_created(volume, size, client): Volume, "volume {volume} of {size} bytes was created from {client}";
    volume_resized(volume, size, client): Volume, "volume {volume} was resized to {size} bytes from {client}";
    volume_renamed(volume, new_name, client): Volume, "volume {volume} was renamed to {new_name} from {client}";
    volume_overwritten(volume, client): Volume, "volume {volume} was overwritten by an import from {client}";
    volume_rekeyed(volume, key, client): Volume, "volume {volume} was rekeyed to encryption key {key} from {client}";
    volume_deleted(volume, client): Volume, "volume {volume} was deleted from {client}";
    volume_undeleted(volume, new_name, client): Volume, "the deleted volume {volume} was restored as {new_name} from {client}";
    volume_purged(volume, client): Volume, "the deleted volume {volume} was purged from {client}";
    volume_expired(volume): Volume, "the deleted volume {volume} was purged, because its time was over";
    volume_purged_for_space(volume): Volume, "the deleted volume {volume} was purged early, because the cluster needs the space";
    target_created(target, client): Target, "iSCSI target {target} was created from {client}";
    target_changed(target, command, client): Target, "iSCSI target {target} was changed with `{command}` from {client}";
    target_deleted(target, client): Target, "iSCSI target {target} was deleted from {client}";
    volume_access_set(volume, access): VolumeOwner, "volume {volume} is now {access}";
    volume_attached(volume, owner): VolumeOwner, "volume {volume} was attached to {owner}";
    volume_detached(volume, owner): VolumeOwner, "volume {volume} was detached from {owner}";
    volume_claimed(volume, owner, writer): VolumeOwner, "volume {volume} was opened for writing by its owner {owner}: {writer}";
    volume_released(volume, client): VolumeOwner, "volume {volume} was closed through {client}, and has no owner";
    migration_begun(volume, owner, target): VolumeOwner, "volume {volume} is migrating from {owner} to {target}";
    migration_finished(volume, owner): VolumeOwner, "volume {volume} has migrated to {owner}";
    migration_aborted(volume, target): VolumeOwner, "the migration of volume {volume} to {target} was aborted";
    volume_taken_over(volume, former, owner): VolumeFenced, "volume {volume} was taken from {former} by force, and attached to {owner}";
    volume_detached_by_force(volume, owner): VolumeFenced, "volume {volume} was detached from {owner} by force";
    writer_replaced(new, old, volume): VolumeFenced, "{new} has replaced {old} as a writer of volume {volume}, after a fence of that one's gateway";
    damaged_opened(client, content): DamagedOpen, "{client} has opened {content}, which is damaged: parts of it may be zeros or outdated";
    writer_refused(client, volume, reason): VolumeFenced, "{client} refused write access to volume {volume}: {reason}";
    snapshot_taken(volume, name, client): VolumeSnapshot, "snapshot {volume}@{name} was taken from {client}";
    snapshot_deleted(volume, name, client): VolumeSnapshot, "snapshot {volume}@{name} was deleted from {client}";
    snapshot_cloned(volume, name, clone, client): VolumeSnapshot, "snapshot {volume}@{name} was cloned as volume {clone} from {client}";
    volume_rolled_back(volume, name, client): VolumeSnapshot, "volume {volume} was rolled back to its snapshot {name} from {client}";
    volume_flattened(volume, client): VolumeSnapshot, "the clone {volume} was made independent from {client}";
    snapshot_dropped(volume, name): SnapshotStore, "snapshot {volume}@{name} was dropped, because its store is full";
    volume_converted(volume, client): VolumeSnapshot, "volume {volume} was converted to native snapshots from {client}";
    snapshot_scheduled(volume, name): VolumeSnapshot, "snapshot {volume}@{name} was taken by its schedule";
    snapshot_expired(volume, name): VolumeSnapshot, "snapshot {volume}@{name} was deleted by its schedule";
    directory_snapshot_taken(directory, name, client): DirectorySnapshot, "snapshot {directory}@{name} was taken from {client}";
    directory_snapshot_deleted(directory, name, client): DirectorySnapshot, "snapshot {directory}@{name} was deleted from {client}";
    directory_snapshot_scheduled(directory, name): DirectorySnapshot, "snapshot {directory}@{name} was taken by its schedule";
    directory_snapshot_expired(directory, name): DirectorySnapshot, "snapshot {directory}@{name} was deleted by its schedule";
    snapshot_dropped_for_space(volume, name): SnapshotStore, "snapshot {volume}@{name} was dropped to free space";
    snapshot_schedule_failed(volume, error): SnapshotStore, "a scheduled snapshot of {volume} has failed: {error}";
    snapshots_full(volume): SnapshotStore, "the snapshots of {volume} have reached their size limit or quota, so writes that need a \
         copy fail; delete a snapshot or raise the limit";
    base_replicas_raised(file, replicas): VolumeSnapshot, "the chunks of {file} that clones read get {replicas:replica}, like those \
         clones";
    base_decoded(file): VolumeSnapshot, "the retained data of {file} is being decoded, because its erasure coding survives fewer \
         failures than its clones";
    snapshot_problem(volume, problem): SnapshotStore, "the snapshot store of {volume} has a problem: {problem}";
    guest_refused(client, guest): VolumeFenced, "gateway {client} has refused {guest}";
    gateway_started(client): Gateway, "gateway {client} has started";
    gateway_stopped(client): Gateway, "gateway {client} has stopped";
    gateway_failed(client, reason): GatewayFailed, "gateway {client} has failed: {reason}";
    lun_gateway_fenced(target, lun, port): GatewayFailed, "the gateway with port {port} has failed, and was fenced from LUN {lun} of iSCSI target {target}";
    lun_preempted(target, lun, initiator, key): Lun, "{initiator} has preempted the key {key} on LUN {lun} of iSCSI target {target}";
    lun_cleared(target, lun, initiator): Lun, "{initiator} has cleared the registrations on LUN {lun} of iSCSI target {target}";
    lun_path_optimized(target, lun, port): Lun, "port {port} is now the optimised path to LUN {lun} of iSCSI target {target}";

    // Backups of volumes.
    backup_created(volume, target, backup, client): Backup, "volume {volume} was backed up to target {target} as {backup} from {client}";
    backup_restored(volume, target, backup, client): Backup, "volume {volume} was restored from backup {backup} in target {target} from {client}";
    directory_backup_created(directory, target, backup, client): Backup, "directory {directory} was backed up to target {target} as {backup} from {client}";
    path_restored(path, target, backup, client): Backup, "{path} was restored from backup {backup} in target {target} from {client}";
    backup_snapshot_abandoned(directory, name): Backup, "snapshot {directory}@{name} was deleted, because its backup was interrupted";
    backup_target_set(target, client): Backup, "backup target {target} was added or changed from {client}";
    backup_target_removed(target, client): Backup, "backup target {target} was removed from {client}";
    backup_schedule_set(schedule, client): Backup, "backup schedule {schedule} was added or changed from {client}";
    backup_schedule_removed(schedule, client): Backup, "backup schedule {schedule} was removed from {client}";
    backup_schedule_failed(schedule, client, cause): BackupFailed, "backup schedule {schedule} has failed on {client}: {cause}";
    backup_schedule_recovered(schedule): Backup, "backup schedule {schedule} works again";

    // Mirroring between clusters.
    mirror_peer_set(peer, client): Mirror, "mirror peer {peer} was added or changed from {client}";
    mirror_peer_removed(peer, client): Mirror, "mirror peer {peer} was removed from {client}";
    mirror_set(mirror, client): Mirror, "mirror {mirror} was added or changed from {client}";
    mirror_removed(mirror, client): Mirror, "mirror {mirror} was removed from {client}";
    mirror_promoted(mirror, client): Mirror, "this cluster was made the primary of mirror {mirror} from {client}";
    mirror_demoted(mirror, client): Mirror, "this cluster was made the copy of mirror {mirror} from {client}";
    mirror_failed(mirror, client, cause): MirrorFailed, "mirror {mirror} has failed on {client}: {cause}";
    mirror_recovered(mirror): Mirror, "mirror {mirror} works again";

    // Nodes, service groups and the lock manager.
    node_joined(node, id, addresses): Node, "node {node} (id {id}) has joined from {addresses}";
    node_left(node): Node, "node {node} has left: its agent was stopped";
    node_failed(node, locks, memberships): NodeFailed,
        "node {node} is not responding and its lease has expired; fencing it to release {locks:lock} and {memberships} \
         group memberships";
    idle_node_failed(node): NodeFailed,
        "node {node} is not responding and its lease has expired; it is not fenced, because it has no locks or groups";
    standby_node_failed(node): NodeFailed,
        "node {node} is not responding and its lease has expired; it is not fenced, because it was only standing by";
    node_fence_requested(node): NodeFenced, "an operator is fencing node {node}";
    node_powered_off(node): NodeFenced, "an operator is fencing node {node}, and confirms that it is powered off";
    node_fenced(node): NodeFenced, "node {node} is fenced: it can no longer write, and its locks and groups are released";
    node_released(node): NodeFenced,
        "the locks, groups and HA resources of node {node} are released; chunks whose servers are all unreachable wait for its fence";
    node_readmitted(node): Node, "node {node} may rejoin; chunks whose servers are all unreachable still wait for its fence";
    node_unfenced(node): Node, "node {node} was unfenced and may rejoin";
    node_removed(node, id): Node, "node {node} (id {id}) was removed";
    member_exited(pid, node, group): Group, "process {pid} on node {node} exited without leaving group {group}";
    member_activated(pid, node, group, epoch): Group,
        "process {pid} on node {node} is the active member of group {group}, with epoch {epoch}";
    lock_deadlock(mode, resource, space): Lock,
        "a request for {mode} on {resource} in lockspace {space} was refused, because it would deadlock";
    value_invalidated(resource, space): Lock,
        "the value block of {resource} in lockspace {space} is invalid, because its writer died while holding the lock";

    // Erasure coding.
    encoding_set(file, scheme, after): Encoding, "chunks of {file} are encoded as {scheme} after {after} without writes";
    encoding_removed(file): Encoding, "{file} is no longer erasure coded";
    encoding_failed(file, reason): EncodingFailed, "the erasure coding of {file} is held up: {reason}";
    stripes_degraded(count): EncodingFailed, "{count} erasure-coded chunks lack shards";
    stripes_unreadable(count): EncodingFailed,
        "{count} erasure-coded chunks have too few shards left, and reading them waits or fails; see `pstorage metadata lost`";
    stripes_complete(): Encoding, "all erasure-coded chunks have all their shards again";

    // Shares.
    share_changed(share, change): Share, "share {share} was changed: {change}";
    share_grace_started(share): Share,
        "the server of share {share} has stopped; only its NFS clients can lock its files until they have reclaimed their locks";
    share_grace_ended(share): Share, "the grace period of share {share} has ended";
    share_grace_expired(share): ShareFailed,
        "share {share} has not returned in time, so other hosts can lock its files again; see `pstorage ha status`";
    share_locks_forfeited(share): ShareFailed,
        "the NFS clients of share {share} have lost their locks, because another host has locked a file while the share was down";

    // The HA manager.
    ha_configured(summary): Ha, "the HA configuration was changed: {summary}";
    ha_manager_started(node): Ha, "the HA manager of node {node} has started";
    ha_manager_stopped(node): Ha, "the HA manager of node {node} has stopped";
    ha_operation(operation, resource, node): Ha, "{operation} of {resource} on {node} succeeded";
    ha_operation_failed(operation, resource, node, reason): HaFailed,
        "{operation} of {resource} on {node} failed: {reason}";
    ha_fenced(node, target, operation): HaFailed, "node {node} has fenced {target} ({operation})";
    ha_fence_failed(node, target, operation, reason): HaFailed,
        "node {node} failed to fence {target} ({operation}): {reason}";
    ha_node_failed(node): NodeFailed,
        "node {node} is not responding and its lease has expired; fencing it to recover its HA resources";
}

#[cfg(test)]
mod tests {
    use super::super::record::{split_field, split_template};
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_template_uses_exactly_its_fields() {
        for message in ALL {
            for template in [message.text].into_iter().chain(message.first_release) {
                let used: BTreeSet<&str> = split_template(template).1.map(|(field, _)| split_field(field).0).collect();
                assert_eq!(used, message.fields.iter().copied().collect(), "{}", message.name);
            }
        }
    }
}
