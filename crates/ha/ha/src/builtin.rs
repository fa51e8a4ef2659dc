//! The names of the agents that are part of the program.

use ha_policy::model::{Agent, AgentClass};
use std::time::Duration;

/// The OCF provider of the built-in agents.
pub const PROVIDER: &str = "pstorage";
/// The end of a stop's timeout is for ending a guest that has not shut down.
pub const GUEST_DESTROY_TIME: Duration = Duration::from_secs(30);

/// The meta attribute that lets a guest stay on its node if the live migration for a requested move fails.
pub const ON_MOVE_FAILURE: &str = "on-move-failure";

/// The socket of a virtual machine's NBD gateway. A live migration needs the same path on all nodes.
pub fn gateway_socket(uuid: &str) -> String {
    format!("/run/pstorage/nbd/ha-{uuid}.sock")
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Builtin {
    Address,
    Filesystem,
    Process,
    IscsiPortal,
    VirtualMachine,
    Share,
}

impl Builtin {
    pub const ALL: [Builtin; 6] = [
        Builtin::Address,
        Builtin::Filesystem,
        Builtin::Process,
        Builtin::IscsiPortal,
        Builtin::VirtualMachine,
        Builtin::Share,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Builtin::Address => "Address",
            Builtin::Filesystem => "Filesystem",
            Builtin::Process => "Process",
            Builtin::IscsiPortal => "IscsiPortal",
            Builtin::VirtualMachine => "VirtualMachine",
            Builtin::Share => "Share",
        }
    }

    pub fn parameters(self) -> &'static [&'static str] {
        match self {
            Builtin::Address => &["ip", "cidr_netmask", "nic", "check_duplicates"],
            Builtin::Filesystem => &["volume", "device", "directory", "fstype", "options", "format", "fsck"],
            Builtin::Process => {
                &["command", "user", "directory", "check_command", "check_tcp", "check_http", "check_timeout"]
            }
            Builtin::IscsiPortal => &["target", "portal"],
            Builtin::VirtualMachine => &["domain", "uuid", "xml", "volumes", "migration_uri"],
            Builtin::Share => &["share", "protocol"],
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
