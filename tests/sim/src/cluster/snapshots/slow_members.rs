//! A scripted case in which the readers of a snapshot have to choose between slow members and a dead one.

use super::Run;
use super::calls::Request;
use super::scenarios::READER;
use crate::catalog::Script;
use crate::system::System;
use crate::world::{MS, S};

/// Returns the name, description and script of every scenario.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![(
        "snapshot-reads-avoid-dead-member",
        "one member is silent, and the others have been slow once",
        reads_avoid_dead_member as Script,
    )]
}

fn reads_avoid_dead_member(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_file(mutant)?;
    let snapshot = run.snapshot()?;
    run.look_at(snapshot)?;
    run.cluster.observe(&mut run.world);
    let survey = &run.cluster.survey;
    let first = survey.chunks().iter().find(|chunk| chunk.index == 0).ok_or("the file has no chunk")?;
    let members = Vec::from_iter(first.members.iter().filter_map(|member| survey.slot(*member)));
    for (nth, member) in members.into_iter().enumerate() {
        run.world.freeze(member, if nth == 0 { 5 * S } else { 300 * MS });
    }
    run.submit(run.clients[READER], Request::SnapshotData(snapshot, 0..2)).ok_or("the reader is down")?;
    run.run_for(S)?;
    let since = run.world.now();
    (0..10).try_for_each(|_| run.look_at(snapshot))?;
    match (run.world.now() - since) / MS {
        ..250 => run.check(),
        took => Err(format!("ten reads took {took} ms")),
    }
}
