//! Scenarios about changing a file's replica count.

use super::fixture::{Fixture, expect_value, setup};
use crate::actor::{AdminOp, AppOp};
use crate::catalog::Script;
use crate::world::{MS, S};

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "replica-count-changes",
            "the replica count of a file changes to one, three, two and three while it is being written",
            replica_count_changes as Script,
        ),
        (
            "fewer-replicas-during-reads",
            "a reader and two of three servers are partitioned from the metadata cluster while the minimum \
             replica count drops to one",
            fewer_replicas_during_reads as Script,
        ),
    ]
}

fn replica_count_changes(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let [writer, other] = [c.clients[0], c.clients[1]];
    let mut last = c.settled_write(writer, 0)?;
    for (n, replicas) in [(1, (1, 1)), (3, (3, 2)), (2, (2, 1)), (3, (3, 3))] {
        c.set_replicas(replicas)?;
        for _ in 0..400 {
            last = c.driver.write(writer, 0, 0)?;
            c.driver.run_for(50 * MS);
            if c.members()?.len() == n {
                break;
            }
        }
        let chunk = c.first_chunk()?;
        if (chunk.members.len(), chunk.min) != (n, replicas.1) {
            return Err(format!("expected replica counts {replicas:?}, but the chunk is {chunk:?}"));
        }
        let seen = c.driver.read(other, 0, 0)?;
        expect_value("read by the other client", seen, last)?;
    }
    c.driver.finish()
}

/// Two of three chunk read leases suffice while a fence must reach two members. Once a fence needs only one member, a
/// reader needs all three.
fn fewer_replicas_during_reads(mutant: Option<&str>) -> Result<(), String> {
    let mut c = setup(mutant)?;
    let [old, new] = [c.clients[0], c.clients[1]];
    c.settled_write(old, 0)?;
    let [b, a, d] = c.three_members()?;
    let mds = c.mds.clone();
    c.partition(old, &mds);
    for away in [b, d] {
        c.partition(away, &mds);
        c.partition(away, &[new]);
    }
    c.partition(old, &[a]);
    c.set_replicas((1, 1))?;
    c.driver.begin_write(new, 0, 0)?;
    for _ in 0..400 {
        c.driver.begin(old, AppOp::Read { file: 0, block: 0, count: 1 })?;
        c.driver.run_for(50 * MS);
    }
    c.driver.run_for(S);
    c.driver.finish()
}

impl Fixture {
    /// Sets the target and minimum replica counts of file 0.
    pub fn set_replicas(&mut self, replicas: (u8, u8)) -> Result<(), String> {
        let ino = self.first_chunk()?.ino;
        let ticket = (1 << 47) + 4096 + self.driver.world.now();
        let op = AppOp::Admin(AdminOp::SetReplicas(ino.0, replicas));
        self.driver.world.submit(self.clients[1], ticket, op).then_some(()).ok_or("the client is not running".into())
    }
}
