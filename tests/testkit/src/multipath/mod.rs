//! A target with a gateway on each of two nodes, and the failures under which its reservations must hold.

mod commands;
pub mod trials;

pub use commands::{Action, Commands, Status};

use crate::block_client::IscsiClient;
use crate::manual_cluster::{ManualCluster, TIMEOUT};
use crate::process::{Process, wait_until};
use anyhow::{Context, Result};
use serde_json::Value;
use std::net::SocketAddr;

pub const IQN: &str = "iqn.2014-06.com.pstorage:store";
/// Path `n` leads through the gateway on this node, which has the target port `n + 1`.
pub const NODES: [&str; 2] = ["a", "b"];

/// Starts the agent of a path's node.
pub fn start_agent(cluster: &mut ManualCluster, path: usize) -> Result<()> {
    let command =
        cluster.command(&format!("agent --simulated --node {} -a {}", NODES[path], cluster.address(path + 1)));
    Ok(cluster.spawn_command(NODES[path], command)?.wait_for("has joined", 0, TIMEOUT)?)
}

/// The target `store` with its LUN 0.
pub struct Paths<'a> {
    pub cluster: &'a mut ManualCluster,
}

impl<'a> Paths<'a> {
    /// Starts the agents of a running cluster, and creates the target.
    pub fn without_gateways(cluster: &'a mut ManualCluster) -> Result<Paths<'a>> {
        (0..NODES.len()).try_for_each(|path| start_agent(cluster, path))?;
        cluster.ok("iscsi create -n store")?;
        cluster.ok("iscsi lun-add -t store -l 0 -s 256M")?;
        Ok(Paths { cluster })
    }

    /// Also starts both gateways. Path 0 is the optimised one.
    pub fn new(cluster: &'a mut ManualCluster) -> Result<Paths<'a>> {
        let mut paths = Paths::without_gateways(cluster)?;
        (0..NODES.len()).try_for_each(|path| paths.start_gateway(path))?;
        Ok(paths)
    }

    pub fn portal(&self, path: usize) -> SocketAddr {
        (self.cluster.address(path + 1), 3260).into()
    }

    pub fn url(&self, path: usize) -> String {
        format!("iscsi://{}/{IQN}/0", self.portal(path))
    }

    pub fn start_gateway(&mut self, path: usize) -> Result<()> {
        let arguments = format!("--node {} iscsi serve -t store --portal {}", NODES[path], self.portal(path));
        self.cluster.start_gateway(&format!("gateway{path}"), &arguments)
    }

    pub fn gateway(&mut self, path: usize) -> Result<&mut Process> {
        self.cluster.process(&format!("gateway{path}"))
    }

    /// Logs in as `host`. The gateway may still be restarting.
    pub fn connect(&self, host: &str, path: usize) -> Result<IscsiClient> {
        let (initiator, mut last) = (format!("iqn.2026-01.test.pstorage:{host}"), None);
        let waited = wait_until("a login", TIMEOUT, || {
            last.insert(IscsiClient::connect_as(&initiator, self.portal(path), IQN, 0)).is_ok()
        });
        last.context("no login was tried")?.with_context(|| format!("{waited:?}"))
    }

    /// The LUN's record as `iscsi list` shows it.
    pub fn record(&self) -> Result<Value> {
        Ok(self.cluster.json("iscsi list -t store")?["targets"][0]["luns"][0]["state"].take())
    }
}
