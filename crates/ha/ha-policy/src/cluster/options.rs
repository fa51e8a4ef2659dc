//! The cluster properties that affect planning.

use super::rules::{Scope, Values};
use crate::model::value::parse_bool;
use crate::model::{Configuration, FenceAction, Keyword, Millis, NoQuorumPolicy, PlacementRules, Score, State};

/// The cluster property `placement-strategy`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Strategy {
    /// Ignores utilization.
    Default,
    /// Respects capacities.
    Utilization,
    /// Respects capacities and prefers the node with the most free capacity.
    Balanced,
    /// Respects capacities and fills one node after the other.
    Minimal,
}

/// The scores of the values that a `#health` attribute can have.
#[derive(Clone, Copy)]
pub struct HealthScores {
    pub base: Score,
    pub red: Score,
    pub yellow: Score,
    pub green: Score,
}

pub struct Options<'a> {
    pub rules: PlacementRules,
    pub cluster_name: Option<&'a str>,
    pub symmetric: bool,
    pub maintenance: bool,
    pub stop_all: bool,
    pub stop_orphans: bool,
    pub cancel_orphan_operations: bool,
    pub startup_probes: bool,
    pub has_quorum: bool,
    pub no_quorum_policy: NoQuorumPolicy,
    pub fencing: bool,
    pub startup_fencing: bool,
    pub concurrent_fencing: bool,
    /// A watchdog or the storage can fence any node, so no device is needed.
    pub needs_no_device: bool,
    pub fence_action: FenceAction,
    pub priority_fencing_delay: Millis,
    /// Whether the resources of a lost node are recovered although fencing is disabled.
    pub unfenced_recovery: bool,
    pub strategy: Strategy,
    /// `None` if health attributes do not affect placement.
    pub health: Option<HealthScores>,
}

impl<'a> Options<'a> {
    pub fn new(config: &'a Configuration, state: &State, scope: Scope, rules: Option<PlacementRules>) -> Options<'a> {
        let mut values = Values::new();
        scope.collect(config.properties.iter().filter(|set| set.id == "cib-bootstrap-options"), &mut values);
        scope.collect(&config.properties, &mut values);
        let text = |name| values.get(name).copied();
        let flag = |name, default| text(name).and_then(parse_bool).unwrap_or(default);
        let word = |name| text(name).unwrap_or_default().trim().to_ascii_lowercase();
        let score = |name, default| text(name).map_or(default, Score::parse_lossy);

        let rules = rules.or_else(|| text("placement-rules").and_then(Keyword::parse)).unwrap_or_default();
        let fencing = flag("stonith-enabled", true);
        let no_quorum_policy = match text("no-quorum-policy").and_then(Keyword::parse).unwrap_or_default() {
            // A cluster that has never had quorum must not fence itself while it starts.
            NoQuorumPolicy::Suicide if !fencing || !(state.has_quorum || state.quorum_panic) => NoQuorumPolicy::Stop,
            policy => policy,
        };
        let only_red =
            HealthScores { base: Score::ZERO, red: Score::NEG_INFINITY, yellow: Score::ZERO, green: Score::ZERO };
        Options {
            rules,
            cluster_name: text("cluster-name"),
            symmetric: flag("symmetric-cluster", true),
            maintenance: flag("maintenance-mode", false),
            stop_all: flag("stop-all-resources", false),
            stop_orphans: flag("stop-orphan-resources", true),
            cancel_orphan_operations: flag("stop-orphan-actions", true),
            startup_probes: flag("enable-startup-probes", true),
            has_quorum: state.has_quorum,
            no_quorum_policy,
            fencing,
            startup_fencing: flag("startup-fencing", true),
            concurrent_fencing: flag("concurrent-fencing", true),
            needs_no_device: flag("have-watchdog", false) || flag("storage-fencing", false),
            fence_action: text("stonith-action").and_then(Keyword::parse).unwrap_or_default(),
            priority_fencing_delay: text("priority-fencing-delay").and_then(Millis::parse).unwrap_or_default(),
            unfenced_recovery: rules == PlacementRules::Pacemaker || flag("allow-unfenced-recovery", false),
            strategy: match &*word("placement-strategy") {
                "utilization" => Strategy::Utilization,
                "balanced" => Strategy::Balanced,
                "minimal" => Strategy::Minimal,
                _ => Strategy::Default,
            },
            health: match &*word("node-health-strategy") {
                "migrate-on-red" => Some(only_red),
                "only-green" => Some(HealthScores { yellow: Score::NEG_INFINITY, ..only_red }),
                "progressive" => Some(HealthScores {
                    base: score("node-health-base", Score::ZERO),
                    red: score("node-health-red", Score::NEG_INFINITY),
                    yellow: score("node-health-yellow", Score::ZERO),
                    green: score("node-health-green", Score::ZERO),
                }),
                _ => None,
            },
        }
    }

    pub fn is_native(&self) -> bool {
        self.rules == PlacementRules::Native
    }

    /// The policy that is in force, which is `Ignore` while the cluster has quorum.
    pub fn quorum_policy(&self) -> NoQuorumPolicy {
        if self.has_quorum { NoQuorumPolicy::Ignore } else { self.no_quorum_policy }
    }
}
