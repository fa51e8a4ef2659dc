//! The metrics of the agent.

use agent::Agent;
use lifecycle::observe::Role;
use terminal::prometheus::Metrics;

/// The role of `agent`.
pub struct AgentRole;

impl Role for AgentRole {
    type Node = Agent;

    const CLIENT_ROLE: &str = "agent";
    fn log_level(_: &Agent) -> u64 {
        0
    }
    fn metrics(node: &Agent, m: &mut Metrics) {
        let (stats, now) = (node.stats(), host::clock::now());
        let lease = node.lease().map_or(0.0, |lease| lease.expires.since(now).0 as f64 / 1e9);
        m.single_gauge("agent_online", "1 if the node is a member of the cluster.", node.member_as().is_some().into());
        m.single_gauge("agent_lease_seconds", "Time until the node's lease expires.", lease);
        m.single_gauge("agent_programs", "Programs that are connected to the agent.", stats.programs as f64);
        m.counter("agent_requests", "Requests of programs for locks and groups.", stats.requests as f64);
        m.counter("agent_joins", "Times that the node has joined the cluster.", stats.epochs as f64);
        m.counter("agent_suspensions", "Times that the lease was not renewed in time.", stats.suspensions as f64);
    }
}
