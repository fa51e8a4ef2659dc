//! The catalog of scenarios. Each one reproduces a case that a protocol rule or the code must handle.

use crate::actor::Role;
use crate::quorum::{Bug, Quorum};
use crate::scenario::Driver;
use crate::world::{MS, Verdict};

/// A scenario script. It runs with the given rule disabled, or with all rules for `None`, and returns what went wrong.
pub type Script = fn(Option<&str>) -> Result<(), String>;

/// Returns the name, description and script of every scenario for a system.
pub fn scenarios(system: &str) -> Vec<(&'static str, &'static str, Script)> {
    match system {
        "quorum" => vec![(
            "quorum-new-then-old",
            "a client reads a value that only one server has, then reads from the other servers",
            quorum_new_then_old as Script,
        )],
        #[cfg(feature = "cluster")]
        "cluster" => crate::cluster::scenarios::all(),
        #[cfg(feature = "cluster")]
        "mixed" => {
            use crate::cluster::{coordination, mixed, snapshots};
            let of_nodes = [coordination::scenarios::all(), coordination::multipath::scenarios::all()];
            let of_files = [snapshots::scenarios::all(), snapshots::encoding::scenarios::all()];
            [mixed::scenarios::all(), of_nodes.concat(), of_files.concat()].concat()
        }
        #[cfg(feature = "cluster")]
        "writeback" => crate::cluster::writeback::scenarios::all(),
        #[cfg(feature = "cluster")]
        "space" => crate::cluster::space::scenarios::all(),
        _ => Vec::new(),
    }
}

/// Returns the scenarios that must fail when this rule is disabled. The mutant search tries them first.
pub fn scenarios_for_mutant(system: &str, mutant: &str) -> Vec<&'static str> {
    #[cfg(feature = "cluster")]
    if matches!(system, "cluster" | "mixed" | "space") {
        use crate::cluster::{scenarios, snapshots};
        let all = scenarios::MUTANT_SCENARIOS.iter().chain(&snapshots::scenarios::MUTANT_SCENARIOS);
        let all = all.chain(&snapshots::encoding::scenarios::MUTANT_SCENARIOS);
        return all.filter(|f| f.0 == mutant).map(|f| f.1).collect();
    }
    let _ = (system, mutant);
    Vec::new()
}

fn quorum_new_then_old(mutant: Option<&str>) -> Result<(), String> {
    let bug = match mutant {
        None => None,
        Some(m) => Some(Bug::ALL.iter().find(|b| b.0 == m).ok_or_else(|| format!("unknown mutant `{m}`"))?.1),
    };
    let mut s = Driver::new(Quorum::new(bug), 1);
    s.run_for(100 * MS);
    let (servers, clients) = (s.world.slots_of(Role::Cs), s.world.slots_of(Role::Client));
    s.write(clients[0], 0, 0)?;
    let (writer, one) = (clients[0], servers[0]);
    let rule = s.rule(move |m| match m.msg {
        wire::Msg::Write(_) if m.from == writer && m.to != one => Verdict::Hold,
        _ => Verdict::Pass,
    });
    s.begin_write(clients[0], 0, 0)?;
    s.run_for(50 * MS);
    s.cut(clients[1], servers[2]);
    s.read(clients[1], 0, 0)?;
    s.heal(clients[1], servers[2]);
    s.cut(clients[1], servers[0]);
    s.read(clients[1], 0, 0)?;
    if s.world.held() == 0 {
        return Err("scenario precondition failed: no message was held".into());
    }
    s.world.remove_rule(rule);
    s.world.release(true, |_, _, _| true);
    s.finish()
}
