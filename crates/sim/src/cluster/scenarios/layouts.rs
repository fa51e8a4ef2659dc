//! Scenarios about changing a file's replica count.

use super::cast::{Cast, cast, same};
use crate::actor::{AppOp, Operate};
use crate::kept::Script;
use crate::world::{MS, S};

/// Returns the name, description and script of every scenario in this file.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        (
            "replica-count-changes",
            "the replica count of a file changes to one, three, two and three while it is being written",
            copies_go_and_come as Script,
        ),
        (
            "fewer-replicas-during-reads",
            "a reader and two of three servers are partitioned from the metadata cluster while the minimum \
             replica count drops to one",
            fewer_copies_behind_a_reader as Script,
        ),
    ]
}

fn copies_go_and_come(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let [writer, other] = [c.clients[0], c.clients[1]];
    let mut last = c.settled_write(writer, 0)?;
    for (n, replicas) in [(1, (1, 1)), (3, (3, 2)), (2, (2, 1)), (3, (3, 3))] {
        c.copies(replicas)?;
        for _ in 0..400 {
            last = c.stage.write(writer, 0, 0)?;
            c.stage.run_for(50 * MS);
            if c.members()?.len() == n {
                break;
            }
        }
        let chunk = c.first_chunk()?;
        if (chunk.members.len(), chunk.min) != (n, replicas.1) {
            return Err(format!("expected replica counts {replicas:?}, but the chunk is {chunk:?}"));
        }
        let seen = c.stage.read(other, 0, 0)?;
        same("read by the other client", seen, last)?;
    }
    c.stage.finish()
}

/// Two of three chunk read leases suffice while a fence must reach two members. Once a fence needs only one member, a
/// reader needs all three.
fn fewer_copies_behind_a_reader(mutant: Option<&str>) -> Result<(), String> {
    let mut c = cast(mutant)?;
    let [old, new] = [c.clients[0], c.clients[1]];
    c.settled_write(old, 0)?;
    let [b, a, d] = c.three()?;
    let mds = c.mds.clone();
    c.cut_off(old, &mds);
    for away in [b, d] {
        c.cut_off(away, &mds);
        c.cut_off(away, &[new]);
    }
    c.cut_off(old, &[a]);
    c.copies((1, 1))?;
    c.stage.begin_write(new, 0, 0)?;
    for _ in 0..400 {
        c.stage.begin(old, AppOp::Read { file: 0, block: 0, count: 1 })?;
        c.stage.run_for(50 * MS);
    }
    c.stage.run_for(S);
    c.stage.finish()
}

impl Cast {
    /// Sets the target and minimum replica counts of file 0.
    fn copies(&mut self, replicas: (u8, u8)) -> Result<(), String> {
        let ino = self.first_chunk()?.ino;
        let ticket = (1 << 47) + 4096 + self.stage.world.now();
        let op = AppOp::Operate(Operate::Copies(ino.0, replicas));
        self.stage.world.submit(self.clients[1], ticket, op).then_some(()).ok_or("the client is not running".into())
    }
}
