//! All protocol rule switches by name: the rules for replicas, sessions and leases, the lock rules of the metadata
//! state, and the rules of nodes, groups and the lock manager.

use agent::AgentRules;
use meta_state::coordination::CoordinationRules;
use meta_state::{AttachmentRules, LockRules};
use multipath::MultipathRules;
use replica::rules::Rules;

/// The set of enabled rules.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Switches {
    /// Rules of the nodes.
    pub rules: Rules,
    /// Rules of locks.
    pub locks: LockRules,
    /// Rules of nodes, groups and the lock manager on the metadata servers.
    pub coordination: CoordinationRules,
    /// Rules of the owners of volumes on the metadata servers.
    pub attachments: AttachmentRules,
    /// Rules of the host agent.
    pub agent: AgentRules,
    /// Rules of the gateways of a SCSI logical unit.
    pub multipath: MultipathRules,
}

impl Switches {
    /// All rules enabled, as in production.
    pub const ALL: Switches = Switches {
        rules: Rules::ALL,
        locks: LockRules::ALL,
        coordination: CoordinationRules::ALL,
        attachments: AttachmentRules::ALL,
        agent: AgentRules::ALL,
        multipath: MultipathRules::ALL,
    };

    /// Returns all rules except `mutant`, or `None` if there is no rule of that name.
    pub fn without(mutant: Option<&str>) -> Option<Switches> {
        let Some(name) = mutant else { return Some(Switches::ALL) };
        let rules = Rules::without(name).map(|rules| Switches { rules, ..Switches::ALL });
        rules
            .or_else(|| LockRules::without(name).map(|locks| Switches { locks, ..Switches::ALL }))
            .or_else(|| CoordinationRules::without(name).map(|coordination| Switches { coordination, ..Switches::ALL }))
            .or_else(|| AttachmentRules::without(name).map(|attachments| Switches { attachments, ..Switches::ALL }))
            .or_else(|| AgentRules::without(name).map(|agent| Switches { agent, ..Switches::ALL }))
            .or_else(|| MultipathRules::without(name).map(|multipath| Switches { multipath, ..Switches::ALL }))
    }
    /// Returns the names of all rules.
    pub fn names() -> Vec<&'static str> {
        [
            Rules::NAMES,
            LockRules::NAMES,
            CoordinationRules::NAMES,
            AttachmentRules::NAMES,
            AgentRules::NAMES,
            MultipathRules::NAMES,
        ]
        .concat()
    }
}

#[cfg(test)]
mod tests {
    use super::Switches;
    use std::collections::BTreeSet;

    #[test]
    fn each_name_disables_a_different_rule() {
        let names = Switches::names();
        let all: BTreeSet<String> =
            names.iter().map(|n| format!("{:?}", Switches::without(Some(n)).unwrap())).collect();
        assert_eq!(all.len(), names.len());
        assert!(!all.contains(&format!("{:?}", Switches::ALL)));
        assert_eq!(Switches::without(Some("no such rule")), None);
    }
}
