//! Names that an earlier release used in its output, each with the standard name that replaced it. Machine-readable
//! output carries both. `docs/reference/compatibility.md` lists them for users.

use serde::Serialize;
use serde_json::{Map, Value};

/// Pairs of an old name and its standard name.
#[derive(Clone, Copy)]
pub struct Renames(&'static [(&'static str, &'static str)]);

impl Renames {
    /// Returns the standard name for `name`, which is `name` itself unless it was renamed.
    pub fn standard(self, name: &str) -> &str {
        self.0.iter().find(|(old, _)| *old == name).map_or(name, |(_, standard)| standard)
    }

    /// Returns the old name for `name`, which is `name` itself unless it replaced another.
    pub fn old(self, name: &str) -> &str {
        self.0.iter().find(|(_, standard)| *standard == name).map_or(name, |(old, _)| old)
    }
}

/// The event log stores the old names.
pub const EVENT_KINDS: Renames = Renames(&[
    ("mds-silent", "mds-unreachable"),
    ("mds-back", "mds-online"),
    ("mds-group", "mds-membership"),
    ("mds-differ", "mds-diverged"),
    ("log-damaged", "log-corrupt"),
    ("log-whole", "log-repaired"),
    ("cs-silent", "cs-unreachable"),
    ("cs-back", "cs-online"),
    ("cs-damaged", "cs-corrupt"),
    ("cs-swift", "cs-speed-ok"),
    ("cs-room", "cs-space-ok"),
    ("mended", "blocks-repaired"),
    ("copy-given-up", "replica-discarded"),
    ("copies-differ", "replicas-differ"),
    ("copies-dropped", "replicas-dropped"),
    ("failed", "recovery-suspended"),
    ("failed-over", "recovery-resumed"),
    ("space-back", "space-ok"),
    ("no-room", "no-space"),
    ("end-ignored", "file-size-ignored"),
    ("key-given", "key-issued"),
    ("host-out", "host-revoked"),
]);

/// Without the prefix `pstorage_`.
pub const METRICS: Renames = Renames(&[
    ("answers", "up"),
    ("mds_answers", "mds_up"),
    ("cs_answers", "cs_up"),
    ("mds_leads", "mds_is_leader"),
    ("cs_copies", "cs_replicas"),
    ("cs_damaged_blocks_found", "cs_corrupt_blocks_found"),
    ("process_leads", "process_is_leader"),
    ("process_copies", "process_replicas"),
    ("process_unclean_copies", "process_unclean_replicas"),
    ("process_damaged_blocks_total", "process_corrupt_blocks_total"),
    ("process_io_slowest_seconds", "process_io_max_latency_seconds"),
]);

/// The STATUS column of metadata servers. `stat -X` prints the old values.
pub const MDS_STATES: Renames = Renames(&[("silent", "unreachable"), ("spare", "non-voter")]);

/// JSON keys, by the scopes in which they occur. An object's scope is the key that holds it or its array, or the name
/// passed to [`json`] for the outermost object. Other objects are left alone, so keys that are data never match.
const KEYS: &[(&[&str], Renames)] = &[
    (&["get-attr", "fs partial-uploads"], Renames(&[("folder", "directory")])),
    (&["fs partial-uploads"], Renames(&[("of", "source_size"), ("upto", "uploaded_bytes")])),
    (&["fs cp", "fs du"], Renames(&[("folders", "directories")])),
    (&["fs put", "fs get"], Renames(&[("kept_files", "skipped_files"), ("kept_bytes", "skipped_bytes")])),
    (&["chunks", "cs", "jobs", "totals"], Renames(&[("copies", "replicas")])),
    (&["replicas"], Renames(&[("copy", "replica_id")])),
    (&["clusters"], Renames(&[("named", "addresses"), ("locked", "auth_required")])),
    (&["scrub"], Renames(&[("well", "healthy"), ("all", "totals")])),
    (&["totals"], Renames(&[("gone", "removed_files")])),
    (
        &["totals", "integrity"],
        Renames(&[
            ("found", "corrupt"),
            ("mended", "repaired"),
            ("overtaken", "superseded"),
            ("given_up", "discarded_replicas"),
            ("asked", "current_run"),
            ("run", "completed_run"),
        ]),
    ),
    (
        &["report"],
        Renames(&[
            ("answered_by", "reported_by"),
            ("braked", "recovery_suspended_hosts"),
            ("led", "leader_seconds"),
            ("locks_waited", "locks_waiting"),
        ]),
    ),
    (&["report", "jobs"], Renames(&[("allowance", "rate_limit"), ("counting", "recount_pending")])),
    (&["cs"], Renames(&[("trouble", "last_error")])),
    (&["mds"], Renames(&[("vitals", "usage")])),
    (&["clients"], Renames(&[("about", "description")])),
    (&["events"], Renames(&[("about", "subject")])),
    (&["load", "disk"], Renames(&[("waited", "total_latency_us"), ("slowest", "max_latency_us")])),
    (&["locks"], Renames(&[("waited", "waiting")])),
    (&["locks"], Renames(&[("waits", "waiting")])),
];

/// JSON keys whose values were renamed, as (scope, old key, standard key, values). The old key keeps the old values.
const VALUES: &[(&str, &str, &str, Renames)] = &[
    ("events", "kind", "type", EVENT_KINDS),
    ("status", "protection", "security", Renames(&[("sealed", "encrypted")])),
    ("list-services", "status", "state", Renames(&[("runs", "running"), ("no disk", "missing")])),
    ("clusters", "found_by", "sources", Renames(&[("memory", "cache")])),
    ("locks", "family", "type", Renames(&[("Bytes", "fcntl"), ("Whole", "flock")])),
];

/// Converts `output` to JSON in which every renamed key appears under both names. Commands build their output with the
/// standard names, while the structs of the `wire` crate have the old ones.
pub fn json(scope: &str, output: impl Serialize) -> Value {
    let mut value = serde_json::to_value(output).expect("command output always serializes to JSON");
    add_names(scope, &mut value);
    value
}

fn add_names(scope: &str, value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| add_names(scope, item)),
        Value::Object(object) => {
            object.iter_mut().for_each(|(key, inner)| add_names(key, inner));
            let keys = KEYS.iter().filter(|(scopes, _)| scopes.contains(&scope));
            for (old, standard) in keys.flat_map(|(_, renames)| renames.0) {
                copy_key(object, old, standard, Value::clone);
                copy_key(object, standard, old, Value::clone);
            }
            for (_, old, standard, values) in VALUES.iter().filter(|entry| entry.0 == scope) {
                copy_key(object, old, standard, |value| translate(value, &|name| values.standard(name)));
                copy_key(object, standard, old, |value| translate(value, &|name| values.old(name)));
            }
        }
        _ => {}
    }
}

/// Does nothing unless `from` exists and `to` does not.
fn copy_key(object: &mut Map<String, Value>, from: &str, to: &str, convert: impl Fn(&Value) -> Value) {
    if let Some(value) = object.get(from).filter(|_| !object.contains_key(to)).map(convert) {
        object.insert(to.into(), value);
    }
}

/// Translates a name, or a sorted list of names.
fn translate(value: &Value, rename: &dyn Fn(&str) -> &str) -> Value {
    match value {
        Value::String(name) => rename(name).into(),
        Value::Array(names) => {
            let mut names: Vec<Value> = names.iter().map(|name| translate(name, rename)).collect();
            names.sort_by(|a, b| a.as_str().cmp(&b.as_str()));
            names.into()
        }
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use wire::events::Kind;

    #[test]
    fn either_name_brings_the_other() {
        let scrub = json("scrub", json!({"healthy": true, "totals": {"found": 1}, "run": 2}));
        let totals = json!({"found": 1, "corrupt": 1});
        assert_eq!(scrub, json!({"healthy": true, "well": true, "totals": totals, "all": totals, "run": 2}));
    }

    #[test]
    fn old_keys_keep_old_values() {
        let events = json("events", json!([{"kind": "cs-silent"}, {"kind": "lost"}]));
        assert_eq!(events, json!([{"kind": "cs-silent", "type": "cs-unreachable"}, {"kind": "lost", "type": "lost"}]));
        assert_eq!(json("status", json!({"security": "encrypted"}))["protection"], "sealed");
        assert_eq!(json("clusters", json!({"sources": ["cache", "list"]}))["found_by"], json!(["list", "memory"]));
    }

    #[test]
    fn objects_in_other_scopes_are_unchanged() {
        let output = json!({"replicas": "3:2", "attr": {"kind": "file", "name": "copies"}, "settings": {"copies": 1}});
        assert_eq!(json("fs info", &output), output);
    }

    #[test]
    fn event_kinds_have_distinct_names() {
        for (old, standard) in EVENT_KINDS.0 {
            assert!(Kind::from_name(old).is_some() && Kind::from_name(standard).is_none(), "{old}, {standard}");
            assert_eq!(EVENT_KINDS.old(standard), *old);
        }
    }

    #[test]
    fn every_old_name_is_documented() {
        let page = include_str!("../../../../docs/reference/compatibility.md").replace("`pstorage_", "`");
        let tables = [EVENT_KINDS, METRICS, MDS_STATES].into_iter();
        let tables = tables.chain(KEYS.iter().map(|entry| entry.1)).chain(VALUES.iter().map(|entry| entry.3));
        let keys = VALUES.iter().map(|entry| (entry.1, entry.2));
        for (old, standard) in tables.flat_map(|renames| renames.0).copied().chain(keys) {
            let has_both = |line: &str| [old, standard].iter().all(|name| line.contains(&format!("`{name}`")));
            assert!(page.lines().any(has_both), "docs/reference/compatibility.md lacks `{old}` and `{standard}`");
        }
    }
}
