//! The cluster properties and meta attributes that have a defined meaning: their names, older names and types.

use crate::xml::{A_BOOLEAN, A_DURATION, A_SCORE, one_of};
use ha_policy::model::value::parse_bool;
use ha_policy::model::{FenceAction, Keyword, Millis, NoQuorumPolicy, OnFail, PlacementRules, Role, Score, Timestamp};

/// The kind of object that an attribute set belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    Cluster,
    Resource,
    Operation,
    /// Names and values that the cluster passes on or compares without interpreting them.
    Opaque,
}

#[derive(Clone, Copy)]
pub enum Type {
    Boolean,
    Score,
    Count,
    Duration,
    Date,
    Text,
    OneOf(&'static [&'static str]),
    Keyword(fn(&str) -> Result<&'static str, String>),
    /// Switches on the named feature, which is not implemented, with any value but 0 or false.
    Unsupported(&'static str),
}

pub struct Known {
    pub name: &'static str,
    pub other_names: &'static [&'static str],
    pub kind: Type,
}

const fn option(name: &'static str, kind: Type) -> Known {
    Known { name, other_names: &[], kind }
}

const fn renamed(name: &'static str, other_names: &'static [&'static str], kind: Type) -> Known {
    Known { name, other_names, kind }
}

fn keyword<T: Keyword>(text: &str) -> Result<&'static str, String> {
    T::parse(text).map(T::as_str).ok_or_else(one_of::<T>)
}

/// Heartbeat's penalty per failure. The reader converts the two values that have an equivalent.
pub const FAILURE_STICKINESS: &str = "resource-failure-stickiness";

/// Cluster properties that are now resource defaults, as (property, meta attribute).
pub const MOVED_TO_RESOURCE_DEFAULTS: [(&str, &str); 4] = [
    ("default-resource-stickiness", "resource-stickiness"),
    ("default-resource-failure-stickiness", "migration-threshold"),
    ("default-migration-threshold", "migration-threshold"),
    ("is-managed-default", "is-managed"),
];
pub const MOVED_TO_OPERATION_DEFAULTS: [(&str, &str); 1] = [("default-action-timeout", "timeout")];

/// Properties that described the old cluster stack or selected a behaviour that no longer exists.
pub const OBSOLETE: [&str; 5] =
    ["cluster-infrastructure", "expected-quorum-votes", "remove-after-stop", "short-resource-names", "dc-version"];

const CLUSTER: &[Known] = &[
    option("placement-rules", Type::Keyword(keyword::<PlacementRules>)),
    option("placement-strategy", Type::OneOf(&["default", "utilization", "balanced", "minimal"])),
    option("no-quorum-policy", Type::Keyword(keyword::<NoQuorumPolicy>)),
    option("symmetric-cluster", Type::Boolean),
    option("maintenance-mode", Type::Boolean),
    option("stop-all-resources", Type::Boolean),
    renamed("stop-orphan-resources", &["stop-removed-resources"], Type::Boolean),
    renamed("stop-orphan-actions", &["cancel-removed-actions"], Type::Boolean),
    option("start-failure-is-fatal", Type::Boolean),
    option("enable-startup-probes", Type::Boolean),
    renamed("stonith-enabled", &["fencing-enabled"], Type::Boolean),
    renamed("stonith-action", &["fencing-action"], Type::Keyword(keyword::<FenceAction>)),
    renamed("stonith-timeout", &["fencing-timeout"], Type::Duration),
    renamed("stonith-max-attempts", &["fencing-max-attempts"], Type::Score),
    // May be negative, which asks for a value derived from the watchdog's own timeout.
    renamed("stonith-watchdog-timeout", &["fencing-watchdog-timeout"], Type::Text),
    renamed("fence-reaction", &["fencing-reaction"], Type::Text),
    option("allow-unfenced-recovery", Type::Boolean),
    option("storage-fencing", Type::Boolean),
    option("have-watchdog", Type::Boolean),
    option("startup-fencing", Type::Boolean),
    option("concurrent-fencing", Type::Boolean),
    option("priority-fencing-delay", Type::Duration),
    option("node-health-strategy", Type::OneOf(&["none", "migrate-on-red", "only-green", "progressive", "custom"])),
    option("node-health-base", Type::Score),
    option("node-health-green", Type::Score),
    option("node-health-yellow", Type::Score),
    option("node-health-red", Type::Score),
    option("node-pending-timeout", Type::Duration),
    renamed("cluster-delay", &["transition-idle-timeout"], Type::Duration),
    option("cluster-recheck-interval", Type::Text),
    option("cluster-name", Type::Text),
    option("batch-limit", Type::Text),
    option("migration-limit", Type::Text),
    option("node-action-limit", Type::Text),
    option("dc-deadtime", Type::Text),
    option("election-timeout", Type::Text),
    option("shutdown-escalation", Type::Text),
    option("enable-acl", Type::Boolean),
    option("shutdown-lock", Type::Unsupported("shutdown locks")),
    option("notification-agent", Type::Unsupported("notification agents (replaced by alerts)")),
    option("notification-recipient", Type::Unsupported("notification agents (replaced by alerts)")),
    option("default-resource-stickiness", Type::Score),
    option("default-resource-failure-stickiness", Type::Score),
    option("default-migration-threshold", Type::Score),
    option("is-managed-default", Type::Boolean),
    option("default-action-timeout", Type::Duration),
];

const RESOURCE: &[Known] = &[
    option("target-role", Type::Keyword(keyword::<Role>)),
    option("is-managed", Type::Boolean),
    option("maintenance", Type::Boolean),
    option("priority", Type::Score),
    option("critical", Type::Boolean),
    option("resource-stickiness", Type::Score),
    option(FAILURE_STICKINESS, Type::Score),
    option("migration-threshold", Type::Score),
    option("failure-timeout", Type::Duration),
    option("multiple-active", Type::OneOf(&["stop_start", "stop_only", "block", "stop_unexpected"])),
    option("requires", Type::OneOf(&["nothing", "quorum", "fencing", "unfencing"])),
    option("fence-with", Type::OneOf(&["storage", "power"])),
    option("on-move-failure", Type::OneOf(&["restart", "stay"])),
    option("provides", Type::Text),
    option("restart-type", Type::Text),
    option("resource-discovery", Type::Text),
    option("allow-migrate", Type::Boolean),
    option("allow-unhealthy-nodes", Type::Boolean),
    option("ordered", Type::Boolean),
    option("collocated", Type::Boolean),
    option("clone-max", Type::Count),
    option("clone-min", Type::Count),
    option("clone-node-max", Type::Count),
    option("globally-unique", Type::Boolean),
    option("interleave", Type::Boolean),
    option("notify", Type::Boolean),
    option("promotable", Type::Boolean),
    renamed("promoted-max", &["master-max"], Type::Count),
    renamed("promoted-node-max", &["master-node-max"], Type::Count),
    option("remote-node", Type::Unsupported("guest nodes")),
    option("container", Type::Unsupported("container resources")),
    option("isolation", Type::Unsupported("isolation wrappers")),
    option("isolation-host", Type::Unsupported("isolation wrappers")),
    option("isolation-instance", Type::Unsupported("isolation wrappers")),
    option("isolation-wrapper", Type::Unsupported("isolation wrappers")),
];

const OPERATION: &[Known] = &[
    option("timeout", Type::Duration),
    option("on-fail", Type::Keyword(keyword::<OnFail>)),
    option("enabled", Type::Boolean),
    option("record-pending", Type::Boolean),
    option("start-delay", Type::Duration),
    option("interval-origin", Type::Date),
    renamed("requires", &["prereq"], Type::OneOf(&["nothing", "quorum", "fencing", "unfencing"])),
];

/// Option names are compared without regard to case, and with `_` for `-`.
pub fn is_spelling_of(text: &str, name: &str) -> bool {
    let fold = |byte: u8| if byte == b'_' { b'-' } else { byte.to_ascii_lowercase() };
    text.trim().len() == name.len() && text.trim().bytes().map(fold).eq(name.bytes().map(fold))
}

impl Scope {
    pub fn options(self) -> &'static [Known] {
        match self {
            Scope::Cluster => CLUSTER,
            Scope::Resource => RESOURCE,
            Scope::Operation => OPERATION,
            Scope::Opaque => &[],
        }
    }

    pub fn find(self, name: &str) -> Option<&'static Known> {
        let is_named = |known: &&Known| [known.name].iter().chain(known.other_names).any(|n| is_spelling_of(name, n));
        self.options().iter().find(is_named)
    }
}

impl Type {
    /// Returns the standard spelling of a value, or the remedy if it is invalid.
    pub fn normalize(self, value: &str) -> Result<String, String> {
        let value = value.trim();
        match self {
            Type::Boolean => parse_bool(value).map(|flag| flag.to_string()).ok_or_else(|| A_BOOLEAN.into()),
            Type::Score if matches!(value, "red" | "yellow" | "green") => Ok(value.into()),
            Type::Score => {
                // Old files write priorities as `1.0`.
                let whole = value.split_once('.').filter(|(_, fraction)| fraction.bytes().all(|digit| digit == b'0'));
                let score = Score::parse(whole.map_or(value, |(whole, _)| whole));
                score.map(|score| score.to_string()).ok_or_else(|| A_SCORE.into())
            }
            Type::Count => {
                value.parse::<u64>().map(|count| count.to_string()).map_err(|_| "use a whole number from 0".into())
            }
            Type::Duration => Millis::parse(value).map(|time| time.to_string()).ok_or_else(|| A_DURATION.into()),
            Type::Date => {
                Timestamp::parse(value).map(|time| time.to_string()).ok_or_else(|| "use an ISO 8601 date".into())
            }
            Type::Text | Type::Unsupported(_) => Ok(value.into()),
            Type::OneOf(words) => match words.iter().find(|word| is_spelling_of(value, word)) {
                Some(word) => Ok(word.to_string()),
                None => Err(format!("use one of {}", words.join(", "))),
            },
            Type::Keyword(parse) => parse(value).map(str::to_string),
        }
    }
}
