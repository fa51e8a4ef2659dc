//! Scripted cases in which a server returns with a record that no other member has, after a snapshot was taken without it.

use super::Run;
use super::calls::Request;
use super::scenarios::{FILE, GATEWAY, MOUNT, READER, SHARERS};
use crate::actor::{Role, SlotId};
use crate::catalog::Script;
use crate::cluster::ClusterConfig;
use crate::system::System;
use crate::world::{MS, S};
use wire::versions::VersionMsg;
use wire::{MdsToCs, Msg};

/// By then the session of a dead client has expired.
const SESSION_END: u64 = 45 * S;

/// Returns the name, description and script of every scenario.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        ("returning-record", "a server returns with a record that a snapshot lacks", same_leader as Script),
        ("returning-record-new-leader", "another leader has taken that snapshot", new_leader),
        (
            "tree-returning-record",
            "it is a directory's snapshot, and the large file's chunks were not taken over",
            tree,
        ),
    ]
}

/// No spare server can replace the one that fails.
fn config() -> ClusterConfig {
    ClusterConfig { servers: 3, ..ClusterConfig::default() }
}

fn same_leader(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_file_in(config(), mutant)?;
    let server = run.fail_with_record()?;
    let snapshot = run.snapshot()?;
    run.read_around_return(server, snapshot)
}

fn new_leader(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_file_in(config(), mutant)?;
    let server = run.fail_with_record()?;
    let snapshot = run.snapshot()?;
    run.run_for(SESSION_END)?;
    for slot in run.world.slots_of(Role::Mds) {
        run.world.kill(slot);
        run.world.start_later(slot, MS);
    }
    run.read_around_return(server, snapshot)
}

fn tree(mutant: Option<&str>) -> Result<(), String> {
    let mut run = Run::with_file_in(ClusterConfig { turn_budget: Some(1), ..config() }, mutant)?;
    run.create_tree()?;
    run.write(GATEWAY, FILE, 1022)?;
    let server = run.fail_with_record()?;
    run.run_for(SESSION_END)?;
    let snapshot = run.tree_snapshot()?;
    run.read_around_return(server, snapshot)
}

fn is_query(message: &Msg) -> bool {
    matches!(message, Msg::Version(message) if matches!(**message, VersionMsg::Query { .. }))
}

impl Run {
    /// Kills the writer, together with the only server that its last record has reached. Returns that server.
    fn fail_with_record(&mut self) -> Result<SlotId, String> {
        self.write(GATEWAY, FILE, 0)?;
        // The members learn that they have no tail.
        self.run_for(200 * MS)?;
        self.cluster.observe(&mut self.world);
        let survey = &self.cluster.survey;
        let first = survey.chunks().iter().find(|chunk| chunk.index == 0).ok_or("the file has no chunk")?;
        let server = survey.slot(first.members[0]).ok_or("unknown server")?;
        let records = self.hold(move |m| m.to != server && matches!(m.msg, Msg::Write(_)));
        self.begin_write(GATEWAY, FILE)?;
        [self.clients[GATEWAY], server].into_iter().for_each(|slot| self.world.kill(slot));
        self.world.remove_rule(records);
        self.world.release(false, |_, _, message| matches!(message, Msg::Write(_)));
        Ok(server)
    }

    /// Reads the snapshot while the server is down, and then before and after the takeover that undoes its record.
    fn read_around_return(&mut self, server: SlotId, snapshot: usize) -> Result<(), String> {
        self.look_at(snapshot)?;
        let is_fence = |message: &Msg| matches!(message, Msg::MdsToCs(MdsToCs::FenceChunk { .. }));
        let fences = self.hold(move |m| is_fence(m.msg));
        self.world.start_later(server, MS);
        self.run_for(5 * S)?;
        // The first reader still has its map.
        for client in [READER, MOUNT] {
            self.read_with_slow_members(client, snapshot, move |slot| slot != server)?;
        }
        // The server replies first, or the overdue takeover would leave it out again.
        self.world.release(true, |_, to, message| to == server && is_fence(message));
        self.run_for(5 * MS)?;
        self.world.remove_rule(fences);
        self.world.release(true, |_, _, message| is_fence(message));
        self.run_for(10 * S)?;
        // The server is a source again, even for a client that can reach no other.
        self.hold(move |m| m.to != server && is_query(m.msg));
        let is_read = self.read_snapshot(self.clients[SHARERS[0]], snapshot)?;
        is_read.then_some(()).ok_or("failed to read the snapshot from the server that has returned")?;
        self.check()
    }

    fn read_with_slow_members(
        &mut self,
        client: usize,
        snapshot: usize,
        is_slow: impl Fn(SlotId) -> bool + 'static,
    ) -> Result<(), String> {
        let queries = self.hold(move |m| is_slow(m.to) && is_query(m.msg));
        self.submit(self.clients[client], Request::SnapshotData(snapshot, 0..2)).ok_or("the reader is down")?;
        self.run_for(2 * S)?;
        self.world.remove_rule(queries);
        self.world.release(true, |_, _, message| is_query(message));
        self.run_for(S)
    }
}
