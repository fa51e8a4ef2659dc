//! Scripts in which the cluster fills up after the holder has accepted the content of new files.

use super::content_scenarios::{NEW, OLD, flush, meta, rename, write};
use super::scenarios::Stage;
use crate::actor::Role;
use crate::world::S;
use client::{ClientAnswer, ClientError, ClientOp};
use types::InodeId;
use wire::names::{MetaError, MetaOp};

const NO_SPACE: ClientError = ClientError::Meta(MetaError::NoSpace);

impl Stage {
    fn set_full(&mut self, is_full: bool) {
        for slot in self.world.slots_of(Role::Cs) {
            self.world.slot_mut(slot).disk.full_until = if is_full { u64::MAX } else { 0 };
        }
    }
    /// Returns the stage, the directory with "target", and its files "a" and "b", which have found no space.
    fn with_stalled_files(mutant: Option<&str>) -> Result<(Stage, InodeId, [InodeId; 2]), String> {
        let (mut s, directory) = Stage::with_target(mutant)?;
        s.set_full(true);
        let files = [s.create_closed(directory, "a", NEW)?, s.create_closed(directory, "b", NEW)?];
        s.expect_error(ClientOp::SyncAll, NO_SPACE)?;
        s.expect_stalled(2)?;
        Ok((s, directory, files))
    }
    fn expect_stalled(&mut self, expected: u64) -> Result<(), String> {
        match self.holder_client()?.writeback_stats().stalled_files {
            count if count == expected => Ok(()),
            count => Err(format!("{count} files are waiting for space instead of {expected}")),
        }
    }
    fn expect_synced(&mut self) -> Result<(), String> {
        match self.succeed(self.holder, ClientOp::SyncAll)? {
            ClientAnswer::Synced(losses) if losses.is_empty() => Ok(()),
            answer => Err(format!("the sync returned {answer:?}")),
        }
    }
}

pub fn full_then_freed(mutant: Option<&str>) -> Result<(), String> {
    let (mut s, directory, [a, b]) = Stage::with_stalled_files(mutant)?;
    let target = s.lookup(s.holder, directory, "target")?;
    // The mount returns the lease of a file that has been closed for a while.
    s.begin_in_background(ClientOp::Close { ino: b })?;
    s.pass(8 * S);
    for op in [flush(a), write(a, OLD), rename(directory, "a", "target"), ClientOp::SyncAll] {
        s.expect_error(op, NO_SPACE)?;
    }
    s.expect_content(s.holder, a, NEW)?;
    s.succeed(s.holder, flush(target))?;
    s.set_full(false);
    s.pass(5 * S);
    s.expect_stalled(0)?;
    s.expect_synced()?;
    s.succeed(s.holder, rename(directory, "a", "target"))?;
    s.expect_target(directory, NEW)?;
    s.expect_content(s.other, b, NEW)?;
    s.expect_events(&[])
}

pub fn full_then_replaced(mutant: Option<&str>) -> Result<(), String> {
    let (mut s, parent, [a, b]) = Stage::with_stalled_files(mutant)?;
    s.succeed(s.holder, meta(MetaOp::Unlink { parent, name: "a".into(), keep: false }))?;
    for op in [ClientOp::Drop { ino: a }, ClientOp::Truncate { ino: b, size: 0 }, write(b, b"inline")] {
        s.succeed(s.holder, op)?;
    }
    s.expect_synced()?;
    s.expect_content(s.other, b, b"inline")?;
    s.expect_events(&[])
}

pub fn full_then_recalled(mutant: Option<&str>) -> Result<(), String> {
    let (mut s, directory, [a, b]) = Stage::with_stalled_files(mutant)?;
    s.succeed(s.other, ClientOp::Read { ino: a, offset: 0, length: 8192 })?;
    s.pass(2 * S);
    s.expect_error(flush(directory), NO_SPACE)?;
    s.expect_events(&["/d/a"])?;
    s.set_full(false);
    s.pass(5 * S);
    s.expect_content(s.other, b, NEW)
}

pub fn full_at_unmount(mutant: Option<&str>) -> Result<(), String> {
    let (mut s, ..) = Stage::with_stalled_files(mutant)?;
    s.expect_error(ClientOp::Flush { ino: None }, NO_SPACE)?;
    s.succeed(s.holder, ClientOp::Detach)?;
    s.world.kill(s.holder);
    s.expect_events(&["found no space for 2 new files"])
}

pub fn too_few_servers(mutant: Option<&str>) -> Result<(), String> {
    let (mut s, directory) = Stage::with_target(mutant)?;
    let servers = s.world.slots_of(Role::Cs).split_off(1);
    servers.iter().for_each(|slot| s.world.kill(*slot));
    let file = s.create_closed(directory, "a", NEW)?;
    s.pass(14 * S);
    servers.iter().for_each(|slot| s.world.start(*slot));
    s.pass(5 * S);
    s.expect_synced()?;
    s.expect_content(s.other, file, NEW)?;
    s.expect_events(&[])
}
