//! Cluster events for operators.
//!
//! An event travels as one line of text: its kind, its subject, a tab and a message. Any version can therefore show
//! the events of a newer one.

use std::fmt::{self, Display};

/// The severity of an event.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Severity {
    /// No action is needed.
    Info,
    /// An operator should investigate soon.
    Warn,
    /// Data is lost or the cluster cannot make progress.
    Err,
}
impl Severity {
    /// All severities, lowest first.
    pub const ALL: [Severity; 3] = [Severity::Info, Severity::Warn, Severity::Err];
    /// The name shown to users.
    pub fn name(self) -> &'static str {
        match self {
            Severity::Info => "info",
            Severity::Warn => "warn",
            Severity::Err => "err",
        }
    }
}

/// The component that an event comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Source {
    /// The metadata service, for events about the cluster as a whole.
    Mds,
    /// The Raft log of the metadata servers.
    Jrn,
    /// A chunk server.
    Cs,
    /// A client.
    Clnt,
    /// Authentication: the cluster password and host keys.
    Auth,
}
impl Source {
    /// The name shown to users.
    pub fn name(self) -> &'static str {
        match self {
            Source::Mds => "MDS",
            Source::Jrn => "JRN",
            Source::Cs => "CS",
            Source::Clnt => "CLNT",
            Source::Auth => "AUTH",
        }
    }
}

macro_rules! kinds {
    ($(#[doc = $what:literal] $kind:ident = $name:literal, $source:ident, $severity:ident;)+) => {
        /// The kind of an event. The doc comment of each variant is also its user-facing description.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Kind {
            $(#[doc = $what] $kind,)+
        }
        impl Kind {
            pub const ALL: &[Kind] = &[$(Kind::$kind,)+];
            fn properties(self) -> (&'static str, Source, Severity, &'static str) {
                match self {
                    $(Kind::$kind => ($name, Source::$source, Severity::$severity, $what),)+
                }
            }
        }
    };
}
kinds! {
    /// A metadata server became the leader.
    Leader = "leader", Jrn, Info;
    /// A metadata server is not responding.
    MdsSilent = "mds-silent", Jrn, Warn;
    /// A metadata server is responding again.
    MdsBack = "mds-back", Jrn, Info;
    /// A metadata server is running but lags far behind the Raft log.
    MdsBehind = "mds-behind", Jrn, Warn;
    /// A lagging metadata server has caught up.
    MdsCaughtUp = "mds-caught-up", Jrn, Info;
    /// A metadata server joined or left the cluster, or the set of voters changed.
    MdsGroup = "mds-group", Jrn, Info;
    /// Raft log files of a metadata server are corrupt.
    LogCorrupt = "log-damaged", Jrn, Warn;
    /// The corrupt Raft log of a metadata server was repaired.
    LogRepaired = "log-whole", Jrn, Info;
    /// The states of the metadata servers have diverged.
    MdsDiffer = "mds-differ", Jrn, Err;
    /// An operator skipped a command in the Raft log.
    Skipped = "skipped", Jrn, Err;
    /// A chunk server started.
    CsStarted = "cs-started", Cs, Info;
    /// A chunk server is not responding.
    CsSilent = "cs-silent", Cs, Warn;
    /// A chunk server has been unreachable for so long that its chunks are being re-replicated.
    CsOffline = "cs-offline", Cs, Warn;
    /// A chunk server is responding again.
    CsBack = "cs-back", Cs, Info;
    /// A chunk server is being drained, was returned to service, or was removed.
    CsRelease = "cs-release", Cs, Info;
    /// A chunk server failed because its disk failed.
    CsFailed = "cs-failed", Cs, Err;
    /// The store of a chunk server was corrupted while the server was down.
    CsCorrupt = "cs-damaged", Cs, Warn;
    /// A chunk server cannot read or write its ledger, which a restore of the metadata needs.
    LedgerFailed = "ledger-failed", Cs, Warn;
    /// A chunk server runs on an older copy of its store; its replicas are checked and repaired.
    CsRestored = "cs-restored", Cs, Warn;
    /// A second process with the id of a running chunk server was refused.
    CsDuplicate = "cs-duplicate", Cs, Err;
    /// The disk of a chunk server is much slower than the others.
    CsSlow = "cs-slow", Cs, Warn;
    /// The disk of a chunk server is no longer slow.
    CsNoLongerSlow = "cs-swift", Cs, Info;
    /// SMART predicts the failure of a chunk server's disk.
    DiskFailing = "disk-failing", Cs, Warn;
    /// A chunk server has no free space for new replicas.
    CsFull = "cs-full", Cs, Warn;
    /// A full chunk server has free space again.
    CsSpaceAvailable = "cs-room", Cs, Info;
    /// Corrupt blocks were found and repaired.
    BlocksRepaired = "mended", Cs, Warn;
    /// A replica has incorrect content and is being replaced.
    ReplicaAbandoned = "copy-given-up", Cs, Warn;
    /// The replicas of a chunk differ, and none is known to be correct.
    ReplicasDiffer = "copies-differ", Cs, Err;
    /// Data is lost, unless a server that holds it comes back.
    Lost = "lost", Cs, Err;
    /// A full scrub started or finished.
    Scrub = "scrub", Cs, Info;
    /// A site was declared down, and writes continue without it.
    SiteDown = "site-down", Mds, Warn;
    /// A site that was declared down takes part in writes again, or has caught up.
    SiteUp = "site-up", Mds, Info;
    /// No path works between two sites, or between a site and the witness, although servers run at both ends.
    SiteLinkDown = "site-link-down", Mds, Warn;
    /// That link works again.
    SiteLinkUp = "site-link-up", Mds, Info;
    /// A site was named as the preferred one, or the preference was removed.
    SitePreferred = "site-preferred", Mds, Info;
    /// Replicas were dropped, and their chunks continue in a degraded state.
    ReplicasDropped = "copies-dropped", Mds, Warn;
    /// Degraded chunks are being re-replicated.
    Repair = "repair", Mds, Warn;
    /// Chunks are degraded, and no chunk server can take new replicas of them.
    RepairStuck = "repair-stuck", Mds, Warn;
    /// All chunks are fully replicated again.
    Repaired = "repaired", Mds, Info;
    /// Recovery is suspended because too many hosts are offline.
    RecoverySuspended = "failed", Mds, Err;
    /// Recovery resumed because enough hosts are back online.
    RecoveryResumed = "failed-over", Mds, Info;
    /// The cluster is low on free space.
    SpaceLow = "space-low", Mds, Warn;
    /// The cluster has enough free space again.
    SpaceBack = "space-back", Mds, Info;
    /// A file could not grow because too few chunk servers have free space.
    NoSpace = "no-room", Mds, Err;
    /// A takeover or background job keeps failing.
    TaskFailing = "task-failing", Mds, Warn;
    /// A failing takeover or background job has recovered.
    TaskRecovered = "task-recovered", Mds, Info;
    /// A file size reported by a client was ignored because a truncated range had not been zeroed yet.
    EndIgnored = "end-ignored", Clnt, Warn;
    /// An operator terminated the session of a client.
    Revoked = "revoked", Clnt, Warn;
    /// A file may contain a write that a client sent after it was fenced, because no replica was left that could undo it.
    FencedWrite = "fenced-write", Clnt, Warn;
    /// A client cannot reach a chunk server that other chunk servers can reach.
    ClientCutOff = "client-cut-off", Clnt, Warn;
    /// A mount with `metadata=writeback` lost changes that it had not committed, or the content of new files.
    WritebackLost = "writeback-lost", Clnt, Warn;
    /// A change of the cluster password started or finished.
    Password = "password", Auth, Info;
    /// A key was issued to a host.
    KeyIssued = "key-given", Auth, Info;
    /// An operator revoked the key of a host.
    HostRevoked = "host-out", Auth, Info;
    /// A join token or a web token was created or revoked.
    Token = "token", Auth, Info;
    /// A connection or an authentication attempt was rejected.
    Refused = "refused", Auth, Warn;
    /// A metadata server cannot issue keys.
    NoKeys = "no-keys", Auth, Err;
    /// A running server cannot be reached at one of its addresses, or cannot reach a running metadata server.
    PathDown = "path-down", Mds, Warn;
    /// A server can be reached at an address again, or no path between running servers is broken any more.
    PathUp = "path-up", Mds, Info;
    /// A setting was changed.
    Setting = "setting", Mds, Info;
    /// The cluster's feature level was raised.
    Upgrade = "upgrade", Mds, Info;
    /// A metadata server failed to write a snapshot.
    SnapshotFailed = "snapshot-failed", Jrn, Warn;
    /// The metadata is close to its memory limit.
    MetadataFull = "metadata-full", Mds, Warn;
    /// The quota of a directory, a user or a group was changed.
    Quota = "quota", Mds, Info;
    /// A directory, a user or a group has used 90 % of its quota.
    QuotaLow = "quota-low", Mds, Warn;
    /// The metadata was restored from a backup or recovered from one server.
    Restore = "restore", Mds, Warn;
    /// A volume was created, resized, renamed, overwritten, rekeyed, deleted, undeleted or purged.
    Volume = "volume", Clnt, Info;
    /// An exclusive volume got or lost its owner, a migration began or ended, or the access mode of a volume was changed.
    VolumeOwner = "volume-owner", Clnt, Info;
    /// An exclusive volume was taken from its writer by force, or a gateway refused a second writer or a guest from before a fence.
    VolumeFenced = "volume-fenced", Clnt, Warn;
    /// A client has opened a volume, file or snapshot that is marked as damaged.
    DamagedOpen = "damaged-open", Clnt, Warn;
    /// A snapshot was taken, cloned or deleted, or a volume was rolled back, flattened or converted.
    VolumeSnapshot = "volume-snapshot", Clnt, Info;
    /// A snapshot of a directory was taken or deleted.
    DirectorySnapshot = "directory-snapshot", Clnt, Info;
    /// A snapshot was dropped to free space, a csnap store is corrupt, a scheduled snapshot failed, or writes to a file with snapshots fail.
    SnapshotStore = "snapshot-store", Clnt, Warn;
    /// The erasure coding of a file or directory was changed, or all stripes are complete again.
    Encoding = "encoding", Mds, Info;
    /// Stripes lack shards or are unreadable, or a file cannot be encoded or decoded.
    EncodingFailed = "encoding-failed", Mds, Warn;
    /// An iSCSI target was created, changed or deleted.
    Target = "iscsi-target", Clnt, Info;
    /// A gateway that serves volumes started or stopped.
    Gateway = "gateway", Clnt, Info;
    /// A gateway could not start, gave up its session, or was fenced by the other gateways of a LUN.
    GatewayFailed = "gateway-failed", Clnt, Warn;
    /// An initiator preempted or cleared the registrations of a LUN, or another path became the optimised one.
    Lun = "iscsi-lun", Clnt, Info;
    /// A node joined or left the cluster, or was unfenced or removed.
    Node = "node", Clnt, Info;
    /// The lease of a node expired.
    NodeFailed = "node-failed", Clnt, Warn;
    /// A node is being fenced, or its fence is complete.
    NodeFenced = "node-fenced", Clnt, Warn;
    /// A member of a service group failed, or another member became the active one.
    Group = "group", Clnt, Info;
    /// The lock manager refused a deadlock, or invalidated a value block because its writer died.
    Lock = "lock", Clnt, Warn;
    /// The HA configuration was changed, a resource was started, stopped or moved, or an HA manager started or stopped.
    Ha = "ha", Clnt, Info;
    /// An operation on an HA resource failed, or the HA manager fenced a node or failed to.
    HaFailed = "ha-failed", Clnt, Warn;
    /// A command backed up or restored a volume or directory, a backup target or schedule was changed, or a failing backup schedule has recovered.
    Backup = "backup", Clnt, Info;
    /// A backup schedule has begun to fail.
    BackupFailed = "backup-failed", Clnt, Warn;
    /// A mirror or a peer was added, changed or removed, a mirror has changed its role, or a failing mirror has recovered.
    Mirror = "mirror", Clnt, Info;
    /// A mirror is failing, and its copy is overdue or needs an operator's decision.
    MirrorFailed = "mirror-failed", Clnt, Warn;
    /// A share was changed, or the grace period of an NFS share has started or ended.
    Share = "share", Clnt, Info;
    /// An NFS share has not returned in time, so its clients may lose their locks.
    ShareFailed = "share-failed", Clnt, Warn;
    /// A user or a token has changed something through the dashboard or its APIs, or has tried to.
    WebRequest = "web-request", Auth, Info;
    /// A user of the dashboard was added, changed or removed.
    WebUser = "web-user", Auth, Info;
    /// A user has run a command that destroys something. Only the audit log has these.
    Command = "command", Auth, Info;
    /// A notification channel was added, changed or removed, or a failing one has recovered.
    Notification = "notification", Clnt, Info;
    /// Notifications cannot be delivered to a channel.
    NotificationFailed = "notification-failed", Clnt, Warn;
    /// An event of a kind that this version does not know.
    Other = "other", Mds, Info;
}

impl Kind {
    /// The name stored in the event log, which never changes. The command line shows some kinds under a newer name.
    pub fn name(self) -> &'static str {
        self.properties().0
    }
    pub fn source(self) -> Source {
        self.properties().1
    }
    pub fn severity(self) -> Severity {
        self.properties().2
    }
    /// A one-sentence description for users.
    pub fn description(self) -> &'static str {
        self.properties().3.trim()
    }
    /// Returns the kind with the given name, if any.
    pub fn from_name(name: &str) -> Option<Kind> {
        Kind::ALL.iter().copied().find(|k| k.name() == name)
    }
}
impl Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Formats an event for storage. `about` names a server or host; it may be empty and must not contain spaces.
pub fn format_line(kind: Kind, about: impl Display, text: impl Display) -> String {
    let about = about.to_string();
    let blank = if about.is_empty() { "" } else { " " };
    format!("{kind}{blank}{about}\t{text}")
}

/// The parts of a stored event line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ParsedEvent<'a> {
    pub kind: Kind,
    /// The server or host that the event concerns; may be empty.
    pub subject: &'a str,
    /// The human-readable message.
    pub text: &'a str,
}

/// Phrases that identify the kind of an event stored without a kind prefix. The state machine writes some of these
/// while applying a command, so their text cannot change: metadata servers of all versions must write the same bytes.
/// The others were written by versions that had no kinds.
const UNTAGGED_PHRASES: &[(&str, Kind)] = &[
    ("LOST: ", Kind::Lost),
    ("writes after record", Kind::Lost),
    ("CRITICAL: ", Kind::MdsDiffer),
    ("skipped by an operator", Kind::Skipped),
    ("before the file was zeroed", Kind::EndIgnored),
    ("is being released", Kind::CsRelease),
    ("holds nothing any more and was dropped", Kind::CsRelease),
    (" stays", Kind::CsRelease),
    ("the group", Kind::MdsGroup),
    ("metadata servers that decide", Kind::MdsGroup),
    ("the setting ", Kind::Setting),
    ("the password was changed", Kind::Password),
    ("the change of the password has ended", Kind::Password),
    (" was shut out", Kind::HostRevoked),
];

/// Parses a stored event line. Never fails: an unrecognized line gets [`Kind::Other`].
pub fn parse_line(line: &str) -> ParsedEvent<'_> {
    if let Some((head, text)) = line.split_once('\t') {
        let (name, subject) = head.split_once(' ').unwrap_or((head, ""));
        if !name.is_empty() && name.bytes().all(|b| b == b'-' || b.is_ascii_lowercase()) && !subject.contains(' ') {
            return ParsedEvent { kind: Kind::from_name(name).unwrap_or(Kind::Other), subject, text };
        }
    }
    let kind = UNTAGGED_PHRASES.iter().find(|s| line.contains(s.0)).map_or(Kind::Other, |s| s.1);
    ParsedEvent { kind, subject: "", text: line }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_round_trips_through_a_line() {
        for kind in Kind::ALL.iter().copied() {
            assert_eq!(Kind::from_name(kind.name()), Some(kind), "two kinds have the same name");
            for subject in ["", "1026"] {
                let kept = format_line(kind, subject, "it happened\tso");
                assert_eq!(parse_line(&kept), ParsedEvent { kind, subject, text: "it happened\tso" });
            }
            assert!(kind.description().ends_with('.'), "{kind}");
        }
        assert!(Severity::Info < Severity::Err && Kind::Lost.severity() == Severity::Err);
    }

    #[test]
    fn events_of_other_versions_are_parsed() {
        let newer = parse_line("disk-hot 1026\tthe disk is hot");
        assert_eq!((newer.kind, newer.subject, newer.text), (Kind::Other, "1026", "the disk is hot"));
        let older = "chunk server 1027 holds nothing any more and was dropped";
        assert_eq!(parse_line(older), ParsedEvent { kind: Kind::CsRelease, subject: "", text: older });
        for odd in ["", "\t", "a b c\td", "what is this", "Ärger 1\tx"] {
            assert_eq!(parse_line(odd), ParsedEvent { kind: Kind::Other, subject: "", text: odd });
        }
    }
}
