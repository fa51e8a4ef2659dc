//! Scenarios about flushes: the periodic background flush, and what a broken connection resends.

use super::super::Shape;
use super::cast::{cast, cast_as, must, same};
use crate::actor::AppOp;
use crate::kept::Script;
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
    ]
}

fn is_flush(msg: &Msg) -> bool {
    matches!(msg, Msg::Data(DataCtl::Flush { .. }))
}

fn periodic_flush(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast_as(Shape { pages: true, ..Shape::default() }, mutant)?;
    let (reader, mount) = (c.clients[0], c.clients[1]);
    let flushes = c.stage.rule_count(move |m| m.from == mount && is_flush(m.msg));
    let value = c.stage.write(mount, 0, 0)?;
    c.stage.run_for(5 * S + 600 * MS);
    must(flushes.get() == 3, format!("{} flush requests instead of one per replica", flushes.get()))?;
    c.stage.run_for(11 * S);
    must(flushes.get() == 3, "an idle mount keeps flushing")?;
    c.kill(&[mount]);
    c.power_of_all();
    same("the write after a power loss", c.stage.read(reader, 0, 0)?, value)?;
    c.stage.finish()
}

fn unrelated_reset(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let writer = c.clients[0];
    c.settled_write(writer, 0)?;
    let members = c.three()?;
    let outsider = c.outsider(&members)?;
    let rule = c.hold(|_, _, m| is_flush(m));
    let flush = c.stage.begin(writer, AppOp::Flush { file: 0 })?;
    c.stage.run_for(10 * MS);
    let sent = c.stage.world.held();
    c.stage.world.reset(writer, outsider);
    c.stage.run_for(50 * MS);
    must(sent == 3 && c.stage.world.held() == sent, "the flush was resent to servers that did not fail")?;
    c.stage.world.remove_rule(rule);
    c.stage.world.release(true, |_, _, _| true);
    c.stage.wait(flush)?;
    c.stage.finish()
}
