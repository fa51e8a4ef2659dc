//! Scripts for the cases that random faults rarely reach. They end with the same checks as a seed.

use super::model::{Op, Tag};
use super::user::{Phase, Shared, Step, User};
use super::{START, STEP, build, check, finish};
use super::{content_scenarios as content, lease_scenarios as leases, space_scenarios as space};
use crate::actor::{Role, SlotId};
use crate::catalog::Script;
use crate::cluster::{ClusterConfig, Switches};
use crate::world::{MS, S, Verdict, World};
use wire::{Msg, ToMds};

/// Returns the name, description and script of every scenario.
pub fn all() -> Vec<(&'static str, &'static str, Script)> {
    vec![
        ("holder-cut-off", "another client changes the directory of a partitioned holder", holder_cut_off),
        ("leaders-frozen", "all metadata servers are frozen for longer than a session lasts", leaders_frozen),
        ("sync-then-death", "a holder dies just after a sync", sync_then_death),
        ("link-then-death", "a holder dies just after an ordinary change that follows a local one", link_then_death),
        ("recall-with-backlog", "a directory is recalled while several batches are waiting", recall_with_backlog),
        ("recall-behind-full-batches", "those batches are full of renames", recall_behind_full_batches),
        ("slow-handover", "a directory is recalled while a new file waits for its lease", slow_handover),
        (
            "close-after-chmod",
            "a written file comes under a lease, is closed and replaces another",
            content::close_after_chmod,
        ),
        ("open-empty-file", "another client removes a new file that is open and empty", content::open_empty_file),
        ("rewrite-after-loss", "files and names are used again after a loss", content::rewrite_after_loss),
        ("write-out-fails", "a new file loses its lease after its directory was released", content::write_out_fails),
        (
            "write-out-expires",
            "the session ends during a write-out in a released directory",
            content::write_out_expires,
        ),
        (
            "listing-behind-writes",
            "a writer lists its file while another client reads it",
            content::listing_behind_writes,
        ),
        ("grant-while-cached", "a directory is leased while another client caches it", leases::grant_while_cached),
        ("release-while-cached", "a directory is recalled while its holder caches it", leases::release_while_cached),
        ("level-too-low", "write-back starts only once the cluster has been upgraded", leases::level_too_low),
        ("recall-while-held", "a directory is recalled while the cluster is held", leases::recall_while_held),
        ("uncommitted-inode", "another client names an inode that exists only in memory", leases::uncommitted_inode),
        ("tree-walks", "a tree is changed and removed with few waits", leases::tree_walks),
        ("boundary-turns", "a holder works on both sides of a snapshot's boundary in turn", leases::boundary_turns),
        (
            "filled-by-another",
            "another client fills the cluster before accepted content arrives",
            space::filled_by_another,
        ),
        (
            "filled-then-restarted",
            "the same, and the chunk servers and the leader restart",
            space::filled_then_restarted,
        ),
        ("full-then-freed", "accepted content finds the cluster full, and later has space", space::full_then_freed),
        ("full-then-replaced", "content that waits for space is removed or truncated", space::full_then_replaced),
        ("full-then-recalled", "another client reads a file that waits for space", space::full_then_recalled),
        ("too-few-servers", "accepted content finds most chunk servers offline", space::too_few_servers),
        ("full-at-unmount", "the holder unmounts while content waits for space", space::full_at_unmount),
    ]
}

/// The directory that the holder has leased when a script begins.
pub(super) const LEASED: Tag = 1000;

pub(super) fn create(directory: Tag, name: u8, tag: Tag) -> Op {
    Op::Create { name: (directory, name), tag, is_directory: false }
}

pub(super) struct Stage {
    pub world: World,
    shared: Shared,
    /// The client without write-back.
    pub other: SlotId,
    pub holder: SlotId,
}

impl Stage {
    pub fn new(mutant: Option<&str>) -> Result<Stage, String> {
        Stage::with_config(ClusterConfig::default(), mutant)
    }
    pub fn with_config(config: ClusterConfig, mutant: Option<&str>) -> Result<Stage, String> {
        let switches = Switches::without(mutant).ok_or("unknown mutant")?;
        let (mut world, shared) = build(1, ClusterConfig { switches, ..config }, crate::scenario::trace_printer());
        shared.borrow_mut().phase = Phase::Scripted;
        world.run_until(START + 5 * STEP);
        let clients = world.slots_of(Role::Client);
        let mut s = Stage { world, shared, other: clients[0], holder: clients[1] };
        s.run(s.holder, &[Op::Create { name: (0, b'd'), tag: LEASED, is_directory: true }, Op::Sync])?;
        // The servers reserve space after the first batch, and the renewal of the leases brings the credit.
        s.pass(800 * MS);
        Ok(s)
    }
    pub fn begin(&mut self, slot: SlotId, steps: impl IntoIterator<Item = Step>) {
        self.world.node::<User>(slot).into_iter().zip([steps]).for_each(|(user, steps)| user.enqueue(steps));
        self.world.wake(slot);
    }
    pub fn run(&mut self, slot: SlotId, ops: &[Op]) -> Result<(), String> {
        for op in ops {
            self.begin(slot, [Step::Names(*op)]);
            self.wait(slot)?;
        }
        Ok(())
    }
    pub fn wait(&mut self, slot: SlotId) -> Result<(), String> {
        let limit = self.world.now() + 20 * S;
        while !self.world.node::<User>(slot).is_some_and(|user| user.has_finished(Phase::Scripted)) {
            if self.world.now() > limit {
                return Err(format!("stall: the operations of slot {} do not end", slot.0));
            }
            self.world.run_until(self.world.now() + MS / 2);
        }
        Ok(())
    }
    /// Drops the holder's messages that match for a while.
    pub fn drop_from_holder(&mut self, time: u64, matches: fn(&Msg) -> bool) {
        let (holder, until) = (self.holder, self.world.now() + time);
        let rule = move |m: &crate::world::Envelope<'_>| match m.from == holder && m.now < until && matches(m.msg) {
            true => Verdict::Drop,
            false => Verdict::Pass,
        };
        self.world.add_rule(Box::new(rule));
    }
    /// Returns the number of changes that were rolled back.
    fn end(mut self) -> Result<u64, String> {
        finish(&mut self.world, &self.shared)?;
        check(&self.shared)
    }
    pub fn end_with_rollback_of(self, expected: u64) -> Result<(), String> {
        match self.end()? {
            lost if lost == expected => Ok(()),
            lost => Err(format!("{lost} changes were rolled back instead of {expected}")),
        }
    }
}

fn holder_cut_off(mutant: Option<&str>) -> Result<(), String> {
    let mut s = Stage::new(mutant)?;
    s.drop_from_holder(5 * S, |_| true);
    s.run(s.holder, &[create(LEASED, b'a', 1)])?;
    s.run(s.other, &[create(LEASED, b'b', 2)])?;
    s.run(s.holder, &[Op::Lookup { name: (LEASED, b'b') }, Op::Sync])?;
    s.end_with_rollback_of(1)
}

fn leaders_frozen(mutant: Option<&str>) -> Result<(), String> {
    let mut s = Stage::new(mutant)?;
    s.world.slots_of(Role::Mds).into_iter().for_each(|slot| s.world.freeze(slot, 40 * S));
    // A real client has given its connection up by then, and needs a moment for the next.
    s.drop_from_holder(40 * S + 200 * MS, |_| true);
    s.run(s.holder, &[create(LEASED, b'a', 1)])?;
    s.pass(41 * S);
    s.run(s.holder, &[Op::Sync])?;
    s.expect_events(&[])?;
    s.end_with_rollback_of(0)
}

fn sync_then_death(mutant: Option<&str>) -> Result<(), String> {
    let mut s = Stage::new(mutant)?;
    s.run(s.holder, &[create(LEASED, b'a', 1), Op::Sync, create(LEASED, b'b', 2)])?;
    s.world.kill(s.holder);
    s.end_with_rollback_of(1)
}

fn link_then_death(mutant: Option<&str>) -> Result<(), String> {
    let mut s = Stage::new(mutant)?;
    s.run(s.other, &[create(0, b'f', 2), Op::Sync])?;
    s.run(s.holder, &[create(LEASED, b'a', 4), Op::Link { name: (0, b'g'), tag: 2 }])?;
    s.world.kill(s.holder);
    s.end_with_rollback_of(0)
}

fn recall_with_backlog(mutant: Option<&str>) -> Result<(), String> {
    let mut s = Stage::new(mutant)?;
    s.drop_from_holder(400 * MS, |message| matches!(message, Msg::Directory(_)));
    // Each rename that replaces a file seals a batch.
    let replace = Op::Rename { from: (LEASED, b'n'), to: (LEASED, b'a') };
    s.run(s.holder, &[create(LEASED, b'a', 2), create(LEASED, b'n', 4), replace, create(LEASED, b'n', 6), replace])?;
    s.run(s.holder, &[Op::Create { name: (LEASED, b'z'), tag: 8, is_directory: true }])?;
    s.run(s.other, &[Op::List { tag: LEASED }])?;
    s.end_with_rollback_of(0)
}

/// The renames wait for nothing, so they fill the batch in flight, a sealed one and the open one.
fn recall_behind_full_batches(mutant: Option<&str>) -> Result<(), String> {
    let mut s = Stage::new(mutant)?;
    s.drop_from_holder(800 * MS, |message| matches!(message, Msg::Directory(_)));
    let (a, b) = ((LEASED, b'a'), (LEASED, b'b'));
    s.run(s.holder, &[Op::Create { name: a, tag: 2, is_directory: true }])?;
    s.run(s.holder, &[Op::Rename { from: a, to: b }, Op::Rename { from: b, to: a }].repeat(280))?;
    s.run(s.other, &[Op::List { tag: LEASED }])?;
    s.end_with_rollback_of(0)
}

fn slow_handover(mutant: Option<&str>) -> Result<(), String> {
    let mut s = Stage::new(mutant)?;
    s.drop_from_holder(400 * MS, |message| matches!(message, Msg::ToMds(ToMds::Meta { .. })));
    s.run(s.holder, &[create(LEASED, b'a', 1)])?;
    s.run(s.other, &[Op::Lookup { name: (LEASED, b'a') }])?;
    let file = s.world.node::<User>(s.other).map(|user| user.newest());
    s.begin(s.other, file.map(Step::Read));
    s.wait(s.other)?;
    s.end_with_rollback_of(0)
}
