//! Tests the order in which `service host stop` stops a host's services.

use crate::fixture::{Fixture, program};
use anyhow::Result;
use testkit::hosts::Operator;
use testkit::prerequisite::has_root;

/// A guest that was running when it was added to HA uses the host's gateway until it has been migrated.
#[test]
fn the_gateway_runs_until_the_ha_resources_have_stopped() -> Result<()> {
    if !has_root() {
        return Ok(());
    }
    let files = Fixture::new("host-stop");
    let mut o = Operator::with_system_directories(program(), &files.path(""), 1)?;
    o.run_ok(1, "pstorage init mycl --disk /srv/a; pstorage set-config mds.failover.budget=60000")?;
    let service = "trap \"ss -Hlx >/srv/sockets; exit\" TERM; touch /srv/started; while :; do sleep 0.1; done";
    o.run_ok(1, &format!("pstorage ha add probe -- sh -c '{service}'"))?;
    o.retry(1, "test -e /srv/started")?;
    o.run_ok(1, "pstorage service host stop")?;
    o.expect_output(1, "cat /srv/sockets", 0, "/run/pstorage/nbd/mycl.sock")?;
    Ok(())
}
