//! Scenarios about flushes: the periodic background flush, predicted flushes, and what a broken connection resends.

use super::super::ClusterConfig;
use super::fixture::{ensure, expect_value, setup, setup_with};
use crate::actor::AppOp;
use crate::catalog::Script;
use crate::world::{MS, S};
use wire::{DataCtl, Msg};

/// The name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "periodic-flush",
            "a mount flushes within five seconds a write that no application syncs",
            periodic_flush as Script,
        ),
        (
            "unrelated-reset-resends-no-flush",
            "the connection to a server without a replica breaks while a flush is waiting",
            unrelated_reset as Script,
        ),
        (
            "flushed-writes-take-one-round-trip",
            "a client that flushes every write stops sending flush requests, and its writes survive a power loss",
            flushed_writes as Script,
        ),
    ]
}

fn is_flush(msg: &Msg) -> bool {
    matches!(msg, Msg::Data(DataCtl::Flush { .. }))
}

fn periodic_flush(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup_with(ClusterConfig { pages: true, ..ClusterConfig::default() }, mutant)?;
    let (reader, mount) = (c.clients[0], c.clients[1]);
    let flushes = c.driver.rule_count(move |m| m.from == mount && is_flush(m.msg));
    // The first write to a file is durable.
    c.driver.write(mount, 0, 0)?;
    let value = c.driver.write(mount, 0, 0)?;
    c.driver.run_for(5 * S + 600 * MS);
    ensure(flushes.get() == 3, format!("{} flush requests instead of one per replica", flushes.get()))?;
    c.driver.run_for(11 * S);
    ensure(flushes.get() == 3, "an idle mount keeps flushing")?;
    c.kill(&[mount]);
    c.power_cycle_all();
    expect_value("the write after a power loss", c.driver.read(reader, 0, 0)?, value)?;
    c.driver.finish()
}

fn flushed_writes(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let (writer, reader) = (c.clients[0], c.clients[1]);
    let flushes = c.driver.rule_count(move |m| m.from == writer && is_flush(m.msg));
    let (mut value, mut while_learning) = (0, 0);
    for round in 0..30 {
        if round == 20 {
            while_learning = flushes.get();
        }
        value = c.driver.write(writer, 0, 0)?;
        let flush = c.driver.begin(writer, AppOp::Flush { file: 0 })?;
        c.driver.wait(flush)?;
    }
    ensure(while_learning > 0 && flushes.get() == while_learning, "the last flushes needed requests of their own")?;
    c.kill(&[writer]);
    c.power_cycle_all();
    expect_value("the last write after a power loss", c.driver.read(reader, 0, 0)?, value)?;
    c.driver.finish()
}

fn unrelated_reset(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let writer = c.clients[0];
    c.unflushed_write(writer, 0)?;
    let members = c.three_members()?;
    let outsider = c.non_member(&members)?;
    let rule = c.hold(|_, _, m| is_flush(m));
    let flush = c.driver.begin(writer, AppOp::Flush { file: 0 })?;
    c.driver.run_for(10 * MS);
    let sent = c.driver.world.held();
    c.driver.world.reset(writer, outsider);
    c.driver.run_for(50 * MS);
    ensure(sent == 3 && c.driver.world.held() == sent, "the flush was resent to servers that did not fail")?;
    c.driver.world.remove_rule(rule);
    c.driver.world.release(true, |_, _, _| true);
    c.driver.wait(flush)?;
    c.driver.finish()
}
