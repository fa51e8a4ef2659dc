//! Observes the output about volumes, targets, keys, nodes and HA resources, on a cluster with a password and an agent.

use crate::entries;
use crate::observed::Observed;
use crate::web::{cluster, start_web};
use anyhow::Result;
use testkit::http::Client;
use testkit::loopback::free_port;
use testkit::manual_cluster::TIMEOUT;
use testkit::process::wait_until;

#[test]
fn output_keys_and_routes_are_present() -> Result<()> {
    let (mut c, mut observed) = (cluster("released-output")?, Observed::default());
    c.sh(&format!("echo secret | pstorage make-mds -I -P --replicas 1:1 -a {} -r mds1", c.address(1)))?;
    c.start("mds1")?;
    c.add_cs(1)?;
    c.wait_healthy(1, 1)?;
    let (agent, gateway) = (free_port(c.address(2))?, free_port(c.address(3))?);
    let mut start_agent = c.command(&format!("--node a agent --no-disk-monitor --metrics {agent}"));
    start_agent.env("PSTORAGE_NO_WATCHDOG", "1");
    c.spawn_command("agent", start_agent)?.wait_for("has joined", 0, TIMEOUT)?;
    std::fs::write(c.path("image.raw"), vec![7; 65_536])?;
    c.ok("fs put image.raw /file")?;

    for entry in entries(include_str!("released/json-commands.txt")) {
        let (command, arguments) = entry.split_once(':').unwrap();
        let output = c.ok(&format!("--node a {command} --json{arguments}"))?;
        observed.add_json(command, &serde_json::from_str(&output)?);
    }

    c.start_gateway("gateway", &format!("vhost-user image --socket socket --metrics {gateway}"))?;
    let web = start_web(&mut c, "--state-dir state")?;
    let client = Client::new(web).with_token(c.ok("web token create admin")?.trim());
    let (queries, actions): (Vec<_>, Vec<_>) =
        entries(include_str!("released/routes.txt")).partition(|request| request.starts_with("GET "));
    actions.iter().for_each(|request| observe_route(&mut observed, &client, request));

    // Some values appear only after a measurement or a background count. On a timeout, the assertion names them.
    let released = include_str!("released/volumes-and-nodes.txt");
    let _ = wait_until("all released keys", TIMEOUT, || {
        queries.iter().for_each(|request| observe_route(&mut observed, &client, request));
        for (process, address) in [("agent", agent), ("gateway", gateway), ("web", web)] {
            observed.add_metrics(&format!("{process} /metrics"), &Client::new(address).get("/metrics").unwrap().body);
        }
        observed.missing(released).is_empty()
    });
    c.stop("agent")?;
    observed.assert_covers(released);
    Ok(())
}

/// Sends `METHOD PATH [BODY]`, and adds the status and the keys of the response.
fn observe_route(observed: &mut Observed, client: &Client, request: &str) {
    let mut parts = request.splitn(3, ' ');
    let [method, path, body] = std::array::from_fn(|_| parts.next().unwrap_or_default());
    let response = client.send(method, &format!("/api/v1/{path}"), body).unwrap();
    let route = format!("{method} {}", path.split('?').next().unwrap());
    observed.add(&route, &response.status.to_string());
    observed.add_json(&route, &response.json());
}
