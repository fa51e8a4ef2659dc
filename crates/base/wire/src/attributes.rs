//! The extended attributes in which pstorage keeps its own data, and the keys that may read each of them.
//!
//! The leader enforces this table. Only a server key reads an attribute in one of the [`NAMESPACES`] that the table lacks. See
//! `docs/internals/decisions/0166-one-record-store.md`.

use crate::volume::{self, backups, mirrors};
use crate::{admin_records, file_shares, health};

/// The prefixes of pstorage's own attributes. All other attributes belong to users.
pub const NAMESPACES: [&str; 2] = [volume::XATTR_PREFIX, "system.pstorage."];

/// The keys that may read an attribute.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Readers {
    /// Other keys get an error.
    ServerKeys,
    /// Other keys get the reply for an attribute that does not exist.
    ServerKeysUnseen,
    /// Every key. A client-only key gets the value without its CHAP secrets, unless it serves that iSCSI target.
    AllKeysRedacted,
    /// Every key that may read the file.
    AllKeys,
}

/// An entry of the table. Other crates cannot construct one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Attribute {
    /// A name that ends with a dot stands for all names with that prefix.
    pub name: &'static str,
    pub readers: Readers,
}

macro_rules! table {
    ($($entry:ident = $name:expr => $readers:ident;)*) => {
        $(pub const $entry: Attribute = Attribute { name: $name, readers: Readers::$readers };)*
        const ALL: &[Attribute] = &[$($entry),*];

        /// The entries, for a decision that each new attribute needs.
        #[allow(non_camel_case_types, clippy::upper_case_acronyms)]
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Entry {
            $($entry),*
        }

        impl Entry {
            pub fn of(name: &[u8]) -> Option<Entry> {
                let all = [$(($entry, Entry::$entry)),*];
                all.into_iter().find(|(attribute, _)| attribute.matches(name)).map(|(_, entry)| entry)
            }
        }
    };
}

table! {
    // Volumes and directories.
    BASE = volume::BASE_XATTR => AllKeys;
    CLAIM = "trusted.pstorage.claim" => AllKeys;
    ENCRYPTION = volume::ENCRYPTION_XATTR => AllKeys;
    FORMAT = volume::FORMAT_XATTR => AllKeys;
    IDENTITY = volume::IDENTITY_XATTR => AllKeys;
    LABEL = "trusted.pstorage.label" => AllKeys;
    LIMITS = volume::LIMITS_XATTR => AllKeys;
    MARKS = volume::MARKS_XATTR => AllKeys;
    MIGRATION = volume::MIGRATION_XATTR_PREFIX => AllKeys;
    OPENER = volume::OPENER_XATTR => AllKeys;
    // It is never stored. Reading it tests whether a file system responds.
    PROBE = "trusted.pstorage.probe" => AllKeys;

    // Snapshot stores.
    STORE_GENERATION = "trusted.pstorage.generation" => AllKeys;
    STORE_LOSSES = "trusted.pstorage.restore-losses" => AllKeys;
    STORE_PROCESS = volume::PROCESS_XATTR_PREFIX => AllKeys;
    STORE_STATUS = volume::STATUS_XATTR => AllKeys;

    // Backups.
    BACKUP_RUNS = backups::RUNS_XATTR => AllKeys;
    BACKUP_SCHEDULE = backups::SCHEDULE_XATTR => AllKeys;
    BACKUP_TARGET = backups::BACKUP_TARGET_XATTR => ServerKeys;
    LAST_BACKUP = backups::LAST_BACKUP_XATTR => AllKeys;
    RECOVERED = "trusted.pstorage.recovered" => AllKeys;
    REMOVED_BACKUP_TARGETS = "trusted.pstorage.removed" => AllKeys;
    RESTORE = "trusted.pstorage.restore" => AllKeys;
    VOLUME_SCHEDULE = backups::VOLUME_SCHEDULE_XATTR => AllKeys;

    // Mirrors.
    MIRROR = mirrors::MIRROR_XATTR => AllKeys;
    MIRROR_ATTEMPT = mirrors::ATTEMPT_XATTR => AllKeys;
    MIRROR_MEMBER = mirrors::MEMBER_XATTR => AllKeys;
    MIRROR_PEER = mirrors::PEER_XATTR => ServerKeys;

    // iSCSI targets and shares.
    ISCSI_SESSIONS = volume::SESSIONS_XATTR_PREFIX => AllKeys;
    ISCSI_TARGET = volume::TARGET_XATTR => AllKeysRedacted;
    SHARE = file_shares::SHARE_XATTR => ServerKeys;
    SHARE_CONNECTIONS = "system.pstorage.share-connections" => AllKeys;

    // Hosts and disks.
    DISK = "trusted.pstorage.disk" => AllKeys;
    DISK_FAILING = health::DISK_FAILING_XATTR => AllKeys;
    DISK_REPLY = "trusted.pstorage.reply" => AllKeys;
    DISK_REQUEST = "trusted.pstorage.request" => AllKeys;
    DISSOLUTION = "system.pstorage.dissolve" => AllKeys;
    HOST = admin_records::HOST_XATTR => AllKeys;
    HOST_REQUEST = "trusted.pstorage.host-request" => AllKeys;
    PORT_CHECK = "trusted.pstorage.ports." => AllKeys;

    // The dashboard.
    NOTIFICATION_CHANNELS = "system.pstorage.web-notification-channels" => ServerKeysUnseen;
    NOTIFICATION_HEARTBEAT = "system.pstorage.web-notification-heartbeat" => ServerKeysUnseen;
    NOTIFICATION_RECORD = "system.pstorage.web-notification-record" => ServerKeysUnseen;
    WEB_AUTHORITY = "system.pstorage.web-authority" => ServerKeysUnseen;
    WEB_EVENTS = volume::WEB_EVENTS_XATTR => ServerKeysUnseen;
    WEB_TOKENS = volume::WEB_TOKENS_XATTR => ServerKeysUnseen;
    WEB_USERS = "system.pstorage.web-users" => ServerKeysUnseen;
}

impl Attribute {
    fn matches(&self, name: &[u8]) -> bool {
        if self.name.ends_with('.') { name.starts_with(self.name.as_bytes()) } else { name == self.name.as_bytes() }
    }
}

/// Returns the keys that may read the attribute with this name.
pub fn readers(name: &[u8]) -> Readers {
    if !NAMESPACES.iter().any(|namespace| name.starts_with(namespace.as_bytes())) {
        return Readers::AllKeys;
    }
    ALL.iter().find(|entry| entry.matches(name)).map_or(Readers::ServerKeys, |entry| entry.readers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::Path;

    /// Collects the names of pstorage's attributes in the Rust files below a directory, except for those in tests.
    fn collect_names(directory: &Path, names: &mut BTreeSet<String>) {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.file_stem().is_some_and(|stem| stem == "tests" || stem == "target") {
                continue;
            }
            if path.is_dir() {
                collect_names(&path, names);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                names.extend(names_in(&fs::read_to_string(&path).unwrap()));
            }
        }
    }

    fn names_in(source: &str) -> Vec<String> {
        let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let code = code.replace("{XATTR_PREFIX}", volume::XATTR_PREFIX);
        let code = code.replace("{WEB_XATTR_PREFIX}", volume::WEB_XATTR_PREFIX);
        let is_in_name = |c: &char| c.is_ascii_alphanumeric() || "._-".contains(*c);
        let mut names = Vec::new();
        for namespace in NAMESPACES {
            for (quote, _) in code.match_indices(&format!("\"{namespace}")) {
                names.push(String::from_iter(code[quote + 1..].chars().take_while(is_in_name)));
            }
        }
        names.retain(|name| !NAMESPACES.contains(&name.as_str()) && name != volume::WEB_XATTR_PREFIX);
        names
    }

    #[test]
    fn the_table_has_every_attribute_in_the_source() {
        let mut names = BTreeSet::new();
        collect_names(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."), &mut names);
        assert!(names.contains(volume::LIMITS_XATTR), "the scan has not found the source");
        names.retain(|name| !ALL.iter().any(|entry| entry.matches(name.as_bytes())));
        assert!(names.is_empty(), "add these to the table in `wire::attributes`: {names:?}");
    }

    #[test]
    fn the_scan_finds_literals_and_names_that_are_built_from_a_prefix() {
        let source = r#"f("trusted.pstorage.a", format!("{XATTR_PREFIX}b.{id}"), format!("{WEB_XATTR_PREFIX}c"))"#;
        assert_eq!(names_in(source), ["trusted.pstorage.a", "trusted.pstorage.b.", "system.pstorage.web-c"]);
    }

    #[test]
    fn each_entry_is_in_a_namespace_and_overlaps_no_other() {
        for entry in ALL {
            assert!(NAMESPACES.iter().any(|namespace| entry.name.starts_with(namespace)), "{entry:?}");
            assert_eq!(ALL.iter().filter(|other| other.matches(entry.name.as_bytes())).count(), 1, "{entry:?}");
        }
    }

    #[test]
    fn an_unlisted_attribute_needs_a_server_key_unless_it_belongs_to_a_user() {
        for (name, expected) in [
            ("trusted.pstorage.later", Readers::ServerKeys),
            ("trusted.pstorage.limits2", Readers::ServerKeys),
            ("system.pstorage.later", Readers::ServerKeys),
            ("system.pstorage.backup-target", Readers::ServerKeys),
            ("system.pstorage.mirror-peer", Readers::ServerKeys),
            ("system.pstorage.share", Readers::ServerKeys),
            ("system.pstorage.web-users", Readers::ServerKeysUnseen),
            ("trusted.pstorage.target", Readers::AllKeysRedacted),
            ("trusted.pstorage.sessions.1", Readers::AllKeys),
            ("trusted.overlay.opaque", Readers::AllKeys),
            ("system.posix_acl_access", Readers::AllKeys),
            ("user.pstorage.note", Readers::AllKeys),
        ] {
            assert_eq!(readers(name.as_bytes()), expected, "{name}");
        }
    }
}
