//! Says which operations carry each property of a volume, and why. `docs/reference/volume-properties.md` shows the table.
//!
//! A new extended attribute or field of a layout does not compile until it has a property here.

use types::Layout;
use wire::attributes::Entry;

/// The ways in which a volume gets its content from elsewhere.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    Clone,
    /// Over a volume that exists, whose properties are the ones to carry.
    Import,
    /// `volume send`, and `volume receive` into a new volume.
    Send,
    /// Under the volume's own name.
    Restore,
    Mirror,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Property {
    SerialNumber,
    Encryption,
    Durability,
    AccessMode,
    Placement,
    RateLimits,
    Schedules,
    Records,
    ContentState,
}

/// One row of the table.
pub struct Rule {
    pub title: &'static str,
    pub carried_by: &'static [Operation],
    pub reason: &'static str,
}

impl Operation {
    pub const ALL: [Operation; 5] =
        [Operation::Clone, Operation::Import, Operation::Send, Operation::Restore, Operation::Mirror];
}

impl Property {
    pub const ALL: [Property; 9] = [
        Property::SerialNumber,
        Property::Encryption,
        Property::Durability,
        Property::AccessMode,
        Property::Placement,
        Property::RateLimits,
        Property::Schedules,
        Property::Records,
        Property::ContentState,
    ];

    pub fn rule(self) -> Rule {
        use Operation::{Import, Mirror, Restore};
        let (title, carried_by, reason): (_, &'static [Operation], _) = match self {
            Property::SerialNumber => (
                "Serial number",
                &[Import, Restore, Mirror],
                "Guests find their disks by it. A clone or a received volume exists beside its source, so it gets a new one.",
            ),
            Property::Encryption => {
                ("Encryption", &Operation::ALL, "The content is cipher text, or must not become plain text unnoticed.")
            }
            Property::Durability => {
                ("`durability=sync`", &[Import, Restore, Mirror], "A guest that never flushes relies on it.")
            }
            Property::AccessMode => {
                ("Access mode", &[Import, Restore, Mirror], "A guest relies on it to keep a second writer out.")
            }
            Property::Placement => (
                "Replicas, tier, failure domain, encoding and chunk size",
                &[Import, Restore],
                "They must suit the hardware, so a mirror's cluster uses its defaults.",
            ),
            Property::RateLimits => {
                ("Rate limits", &[Import, Restore], "They divide one cluster's capacity among its guests.")
            }
            Property::Schedules => (
                "Schedules and the snapshot limit",
                &[Import],
                "A schedule must not back up or delete anything before you have checked a new volume.",
            ),
            Property::Records => (
                "Mirror, Kubernetes claim and time of the last backup",
                &[Import],
                "They refer to one volume in one cluster.",
            ),
            Property::ContentState => (
                "Base of a clone, marks of unfinished work, and the attached gateway",
                &[],
                "They describe the old content.",
            ),
        };
        Rule { title, carried_by, reason }
    }

    pub fn is_carried_by(self, operation: Operation) -> bool {
        self.rule().carried_by.contains(&operation)
    }

    /// Returns `None` for an extended attribute that pstorage does not set on volumes.
    pub fn of_attribute(name: &[u8]) -> Option<Property> {
        use Entry::*;
        match Entry::of(name)? {
            IDENTITY => Some(Property::SerialNumber),
            ENCRYPTION => Some(Property::Encryption),
            LIMITS => Some(Property::RateLimits),
            VOLUME_SCHEDULE => Some(Property::Schedules),
            CLAIM | FORMAT | LABEL | LAST_BACKUP | RECOVERED | MIRROR_MEMBER => Some(Property::Records),
            BASE | MARKS | MIGRATION | OPENER | RESTORE => Some(Property::ContentState),
            PROBE => None,
            STORE_GENERATION | STORE_LOSSES | STORE_PROCESS | STORE_STATUS => None,
            BACKUP_RUNS | BACKUP_SCHEDULE | BACKUP_TARGET | REMOVED_BACKUP_TARGETS => None,
            MIRROR | MIRROR_ATTEMPT | MIRROR_PEER => None,
            ISCSI_SESSIONS | ISCSI_TARGET | SHARE | SHARE_CONNECTIONS => None,
            DISK | DISK_FAILING | DISK_REPLY | DISK_REQUEST | DISSOLUTION | HOST | HOST_REQUEST | PORT_CHECK => None,
            NOTIFICATION_CHANNELS | NOTIFICATION_HEARTBEAT | NOTIFICATION_RECORD => None,
            WEB_AUTHORITY | WEB_EVENTS | WEB_TOKENS | WEB_USERS => None,
        }
    }
}

/// Returns `own` with those parts of the source's layout that the operation carries. Durability is never weakened.
pub fn carry_layout(operation: Operation, source: Layout, own: Layout) -> Layout {
    let placement = if Property::Placement.is_carried_by(operation) { source } else { own };
    let is_synchronous = Property::Durability.is_carried_by(operation) && source.durability == types::Durability::Sync;
    let durability = if is_synchronous { source.durability } else { own.durability };
    let Layout { kind, chunk_log2, stripe_log2, stripe_width, norm, min, ec, tier, domain, flags, durability: _ } =
        placement;
    Layout { kind, chunk_log2, stripe_log2, stripe_width, norm, min, ec, tier, domain, flags, durability }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reference_shows_every_rule() {
        let page = include_str!("../../../../docs/reference/volume-properties.md");
        for property in Property::ALL {
            let Rule { title, reason, .. } = property.rule();
            let cells = Operation::ALL.map(|operation| if property.is_carried_by(operation) { "Yes" } else { "No" });
            let row = format!("| {title} | {} | {reason} |", cells.join(" | "));
            assert!(page.contains(&row), "the page lacks {row}");
        }
    }
}
