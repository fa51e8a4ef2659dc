//! The kinds of definition, and what a restore does with each record that a cluster can have.

use wire::attributes::Entry;

/// The kinds of definition, in the order in which they are restored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Kind {
    BackupSchedule,
    /// A quota, a snapshot schedule, a snapshot limit, a Kubernetes claim, or the backup schedule that a volume names.
    Setting,
    IscsiTarget,
    Share,
    HaResource,
    /// It is only reported.
    Manual(ManualKind),
}

/// The definitions that an administrator has to create again. Most give access to the cluster, or hold the secrets of another system.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ManualKind {
    /// Its value may not suit the new hosts.
    ClusterSetting,
    BackupTarget,
    MirrorPeer,
    /// The peer may have promoted it.
    Mirror,
    NotificationChannels,
    WebUsers,
    WebTokens,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Kind::BackupSchedule => "backup-schedule",
            Kind::Setting => "setting",
            Kind::IscsiTarget => "iscsi-target",
            Kind::Share => "share",
            Kind::HaResource => "ha-resource",
            Kind::Manual(ManualKind::ClusterSetting) => "cluster-setting",
            Kind::Manual(ManualKind::BackupTarget) => "backup-target",
            Kind::Manual(ManualKind::MirrorPeer) => "mirror-peer",
            Kind::Manual(ManualKind::Mirror) => "mirror",
            Kind::Manual(ManualKind::NotificationChannels) => "notification-channels",
            Kind::Manual(ManualKind::WebUsers) => "web-users",
            Kind::Manual(ManualKind::WebTokens) => "web-tokens",
        }
    }

    /// Returns how to start a restored definition, unless it is in effect at once.
    pub fn start_command(self) -> Option<&'static str> {
        match self {
            Kind::BackupSchedule => Some("pstorage backup schedule resume NAME"),
            Kind::Setting | Kind::Manual(_) => None,
            Kind::IscsiTarget => Some("pstorage iscsi start -t NAME"),
            Kind::Share | Kind::HaResource => Some("pstorage ha start NAME"),
        }
    }

    /// Returns the kind of definition that an attribute stores. The match is exhaustive, so a new record needs a decision here.
    pub(super) fn stored_in(attribute: Entry) -> Option<Kind> {
        use Entry::*;
        match attribute {
            BACKUP_SCHEDULE => Some(Kind::BackupSchedule),
            CLAIM | VOLUME_SCHEDULE => Some(Kind::Setting),
            ISCSI_TARGET => Some(Kind::IscsiTarget),
            SHARE => Some(Kind::Share),
            BACKUP_TARGET => Some(Kind::Manual(ManualKind::BackupTarget)),
            MIRROR_PEER => Some(Kind::Manual(ManualKind::MirrorPeer)),
            MIRROR => Some(Kind::Manual(ManualKind::Mirror)),
            NOTIFICATION_CHANNELS => Some(Kind::Manual(ManualKind::NotificationChannels)),
            WEB_USERS => Some(Kind::Manual(ManualKind::WebUsers)),
            WEB_TOKENS => Some(Kind::Manual(ManualKind::WebTokens)),
            // `volume_admin::properties` decides which of these come back with their volume.
            BASE | ENCRYPTION | FORMAT | IDENTITY | LABEL | LIMITS | MARKS | MIGRATION | OPENER | PROBE => None,
            LAST_BACKUP | RECOVERED | RESTORE | MIRROR_MEMBER => None,
            STORE_GENERATION | STORE_LOSSES | STORE_PROCESS | STORE_STATUS => None,
            // These record what the lost cluster was doing.
            BACKUP_RUNS | REMOVED_BACKUP_TARGETS | MIRROR_ATTEMPT | ISCSI_SESSIONS | SHARE_CONNECTIONS => None,
            NOTIFICATION_HEARTBEAT | NOTIFICATION_RECORD | WEB_EVENTS => None,
            // The new cluster has its own hosts, disks and certificates.
            DISK | DISK_FAILING | DISK_REPLY | DISK_REQUEST | DISSOLUTION | HOST | HOST_REQUEST | PORT_CHECK => None,
            WEB_AUTHORITY => None,
        }
    }
}

impl ManualKind {
    /// False if one record has all definitions of the kind.
    pub(super) fn has_name(self) -> bool {
        !matches!(self, ManualKind::NotificationChannels | ManualKind::WebUsers | ManualKind::WebTokens)
    }

    /// Returns the command that creates such a definition.
    pub fn command(self) -> &'static str {
        match self {
            ManualKind::ClusterSetting => "pstorage config set",
            ManualKind::BackupTarget => "pstorage backup target add",
            ManualKind::MirrorPeer => "pstorage mirror peer",
            ManualKind::Mirror => "pstorage mirror add",
            ManualKind::NotificationChannels => "pstorage notify add",
            ManualKind::WebUsers => "pstorage web user add",
            ManualKind::WebTokens => "pstorage web token create",
        }
    }
}
