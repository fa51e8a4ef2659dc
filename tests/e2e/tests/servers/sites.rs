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

#[test]
fn the_preferred_site_continues_and_broken_links_are_named() -> Result<()> {
    if !has_root() {
        return Ok(());
    }
    let files = Fixture::new("preferred-site");
    let mut o = Operator::with_system_directories(program(), &files.path(""), 3)?;
    let steps = [prefer_second_site, cut_paths_to_witness, cut_link, remove_preferred_site];
    steps.into_iter().try_for_each(|step| step(&mut o)).inspect_err(|_| print_diagnosis(&mut o))
}

#[test]
fn a_link_that_stalls_again_and_again_is_named() -> Result<()> {
    if !has_root() {
        return Ok(());
    }
    let files = Fixture::new("unstable-link");
    let mut o = Operator::with_system_directories(program(), &files.path(""), 3)?;
    prefer_second_site(&mut o)?;
    for _ in 0..12 {
        o.hosts.set_partition([&[1], &[2]], true)?;
        std::thread::sleep(std::time::Duration::from_millis(2800));
        o.hosts.set_partition([&[1], &[2]], false)?;
        std::thread::sleep(std::time::Duration::from_secs(4));
        if o.run_ok(2, "pstorage status || true")?.contains("[path-unstable]") {
            return await_warning(&mut o, 2, "path-unstable");
        }
    }
    print_diagnosis(&mut o);
    anyhow::bail!("`status` has not mentioned the stalls")
}

fn await_leader_in_second_site(o: &mut Operator) -> Result<()> {
    await_status(o, 1, r#".sites | .preferred.state == "leading" and [.sites[].has_leader] == [false, true]"#)
}

fn await_event(o: &mut Operator, text: &str) -> Result<()> {
    o.retry(2, &format!("pstorage event list --lines 1024 | grep '{text}'")).map(drop)
}

fn prefer_second_site(o: &mut Operator) -> Result<()> {
    let join = format!("pstorage join {}", token_in(&o.run_ok(1, "pstorage init mycl --site a --disk /srv/a")?)?);
    o.run_ok(2, &format!("{join} --site b --disk /srv/a"))?;
    o.run_ok(3, &format!("{join} --witness"))?;
    await_redundancy(o)?;
    o.expect_output(1, "pstorage site prefer c", 1, "the sites are a, b")?;
    o.expect_output(1, "pstorage site prefer witness", 1, "does not exist")?;
    o.run_ok(1, r#"pstorage site prefer b --json | jq -en 'input.preferred == "b"'"#)?;
    await_leader_in_second_site(o)?;
    o.retry(1, "pstorage site list | grep 'Preferred: site b, which has the metadata leader'")?;
    await_event(o, "site b is now preferred")
}

fn cut_paths_to_witness(o: &mut Operator) -> Result<()> {
    o.hosts.set_partition([&[1], &[3]], true)?;
    await_warning(o, 2, "site-link-down")?;
    await_status(
        o,
        2,
        r#".paths.links_down == [["a", "witness"]] and [.sites.sites[].loss_survived] == [true, false]"#,
    )?;
    await_status(o, 2, r#".failures.summary | contains("the loss of host host2")"#)?;

    // Without sites, the same fault is one of single paths.
    o.run_ok(2, "pstorage config set mds.alloc.sites=0")?;
    await_warning(o, 2, "path-down")?;
    await_event(o, "cannot reach each other")?;
    o.run_ok(2, "pstorage config set mds.alloc.sites=1")?;
    o.hosts.set_partition([&[1], &[3]], false)?;
    await_event(o, "the link between site a and the witness works again")?;
    await_redundancy(o)?;

    // The agent of the witness needs no storage, so the leadership does not follow it.
    o.hosts.set_partition([&[2], &[3]], true)?;
    await_status(o, 2, r#".paths.links_down == [["b", "witness"]] and .sites.preferred.state == "leading""#)?;
    o.hosts.set_partition([&[2], &[3]], false)?;
    await_redundancy(o)
}

fn cut_link(o: &mut Operator) -> Result<()> {
    o.run_ok(1, "seq 300000 >data; pstorage fs put data /before")?;
    await_leader_in_second_site(o)?;
    o.hosts.set_partition([&[1], &[2]], true)?;
    o.retry(2, "seq 300000 >data; pstorage fs cat /before | cmp - data")?;
    o.run_ok(2, "pstorage fs put data /after")?;
    await_status(
        o,
        2,
        r#".sites.sites[0].cut_off and [.warnings[] | select(.cause == null) | .code] == ["site-link-down"]"#,
    )?;
    await_event(o, "the link between sites a and b is down")?;
    await_status(o, 1, r#"[.warnings[].code] == ["cut-off"] and .cut_off.isolated_site == "a""#)?;
    o.expect_output(1, "pstorage status", 1, "site a is cut off from site b")?;
    o.hosts.set_partition([&[1], &[2]], false)?;
    await_redundancy(o)?;
    o.run_ok(1, "pstorage fs cat /after | cmp - data").map(drop)
}

fn remove_preferred_site(o: &mut Operator) -> Result<()> {
    o.run_ok(2, "pstorage site set c --yes")?;
    await_warning(o, 1, "site-not-leading")?;
    o.run_ok(1, "pstorage site prefer --none")?;
    await_status(o, 1, ".sites.preferred == null and .warnings == []")
}
