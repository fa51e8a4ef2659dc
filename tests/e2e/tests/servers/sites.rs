//! Tests a cluster in two sites with a witness, on hosts in namespaces.

mod database;

use crate::fixture::{Fixture, program};
use crate::hosts::{print_diagnosis, token_in};
use anyhow::Result;
use testkit::hosts::Operator;
use testkit::prerequisite::has_root;

/// Waits until the output of `status --json` meets a condition of jq.
fn await_status(o: &mut Operator, host: usize, condition: &str) -> Result<()> {
    o.retry(host, &format!("pstorage status --json | jq -en 'input | {condition}'")).map(drop)
}

fn await_warning(o: &mut Operator, host: usize, code: &str) -> Result<()> {
    await_status(o, host, &format!(r#"any(.warnings[]; .code == "{code}" and .cause == null)"#))
}

fn await_redundancy(o: &mut Operator) -> Result<()> {
    let survives = "[.sites.sites[].loss_survived] == [true, true]";
    await_status(o, 1, &format!("{survives} and .warnings == [] and .report.healthy == .report.chunks"))
}

#[test]
fn two_hosts_become_sites_and_one_continues_with_the_witness() -> Result<()> {
    if !has_root() {
        return Ok(());
    }
    let files = Fixture::new("sites");
    let mut o = Operator::with_system_directories(program(), &files.path(""), 3)?;
    convert(&mut o).and_then(|()| lose_first_site(&mut o)).inspect_err(|_| print_diagnosis(&mut o))
}

fn convert(o: &mut Operator) -> Result<()> {
    let join = format!("pstorage join {}", token_in(&o.run_ok(1, "pstorage init mycl --disk /srv/a")?)?);
    o.run_ok(1, "seq 300000 >data; pstorage fs put data /before")?;
    o.expect_output(2, &format!("{join} --site witness"), 2, "reserved")?;
    o.expect_output(2, &format!("{join} --site b --disk /srv/a"), 0, "`pstorage site set NAME` on host1")?;
    o.expect_output(1, "pstorage site list", 0, "no sites")?;
    o.run_ok(1, "pstorage config set mds.alloc.sites=1")?;
    await_warning(o, 1, "no-site")?;
    o.run_ok(1, "pstorage config set mds.alloc.sites=0")?;
    o.expect_output(1, "pstorage site set --witness", 1, "has disks")?;
    o.run_ok(1, "pstorage site set a --json | jq -en 'input.enabled'")?;
    await_warning(o, 1, "site-at-risk")?;

    o.expect_output(3, &join, 1, "--site NAME, or with --witness")?;
    o.expect_output(3, &format!("{join} --witness"), 0, "this host is a witness")?;
    o.run_ok(3, "test ! -e /run/pstorage/nbd/mycl.sock")?;
    await_redundancy(o)
}

fn lose_first_site(o: &mut Operator) -> Result<()> {
    o.hosts.isolate(1)?;
    o.hosts.kill(1)?;
    await_warning(o, 2, "site-down")?;
    o.run_ok(2, "seq 300000 >data; pstorage fs cat /before | cmp - data; pstorage fs put data /after")?;
    await_status(o, 2, r#".sites.sites[1].loss | contains("the only current replicas")"#)?;
    o.boot(1)?;
    await_redundancy(o)?;
    o.run_ok(1, "pstorage fs cat /after | cmp - data; pstorage get-event | grep 'site a is up again'").map(drop)
}
