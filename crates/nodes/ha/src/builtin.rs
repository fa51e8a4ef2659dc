//! The names of the agents that are part of the program.

use ha_policy::model::{Agent, AgentClass};

/// The OCF provider of the built-in agents.
pub const PROVIDER: &str = "pstorage";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Builtin {
    Address,
    Filesystem,
    Process,
    IscsiPortal,
}

impl Builtin {
    pub const ALL: [Builtin; 4] = [Builtin::Address, Builtin::Filesystem, Builtin::Process, Builtin::IscsiPortal];

    pub fn name(self) -> &'static str {
        match self {
            Builtin::Address => "Address",
            Builtin::Filesystem => "Filesystem",
            Builtin::Process => "Process",
            Builtin::IscsiPortal => "IscsiPortal",
        }
    }

    pub fn agent(self) -> Agent {
        Agent::ocf(PROVIDER, self.name())
    }

    pub fn of(agent: &Agent) -> Option<Builtin> {
        match (agent.class, agent.provider.as_deref()?, agent.kind.as_str()) {
            (AgentClass::Ocf, PROVIDER, kind) => Builtin::ALL.into_iter().find(|builtin| builtin.name() == kind),
            (AgentClass::Ocf, "external", "Filesystem") | (AgentClass::Ocf, _, "Filesystem-qla-monitor") => {
                Some(Builtin::Filesystem)
            }
            _ => None,
        }
    }
}
