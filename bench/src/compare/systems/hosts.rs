//! Further hosts in a sandbox, as network namespaces on one bridge. They share everything but their addresses.

use crate::compare::sandbox::{ADDRESS, Sandbox};
use anyhow::Result;

/// A host. The first is the sandbox itself, which has the metadata servers and the mount.
#[derive(Clone, Copy)]
pub struct Host(pub usize);

impl Host {
    pub const FIRST: Host = Host(1);
    /// The host without servers.
    pub const REMOTE: Host = Host(4);

    pub fn create_all(sandbox: &Sandbox) -> Result<()> {
        let mut script = format!("ip link add br0 up type bridge; ip address add {ADDRESS}/24 dev br0");
        for n in Host::FIRST.0 + 1..=Host::REMOTE.0 {
            script += &format!(
                "; ip netns add host{n}; ip link add port{n} up master br0 type veth peer name eth0 netns host{n}
                 ip -n host{n} address add 10.77.0.{n}/24 dev eth0
                 ip -n host{n} link set eth0 up; ip -n host{n} link set lo up"
            );
        }
        sandbox.run_ok(&["sh", "-ec", &script]).map(drop)
    }
    /// Returns the words that run a following command on this host.
    pub fn prefix(self) -> String {
        if self.0 == Host::FIRST.0 { String::new() } else { format!("nsenter --net=/run/netns/host{}", self.0) }
    }
}
