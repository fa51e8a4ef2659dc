//! Scripts in which the cluster fills up after the holder has accepted the content of new files. In most of them even the
//! reserved space is unusable, as on a full copy-on-write file system.

use super::content_scenarios::{NEW, OLD, flush, meta, rename, write};
use super::scenarios::Stage;
use crate::actor::Role;
use crate::cluster::ClusterConfig;
use crate::world::{S, Verdict};
use client::{ClientAnswer, ClientError, ClientOp};
use types::InodeId;
use wire::names::{FileKind, MetaError, MetaOp, NewInode};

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
    let (mut s, _, files) = Stage::with_stalled_files(mutant)?;
    let until = s.world.now() + 10 * S;
    s.world.slots_of(Role::Cs).into_iter().for_each(|slot| s.world.slot_mut(slot).disk.full_until = until);
    s.succeed(s.holder, ClientOp::Flush { ino: None })?;
    s.succeed(s.holder, ClientOp::Detach)?;
    s.world.kill(s.holder);
    files.into_iter().try_for_each(|file| s.expect_content(s.other, file, NEW))?;
    s.expect_events(&[])
}

/// Two holders accept content while they are cut off, and a third client fills the cluster. `meanwhile` follows.
fn fill_behind_holders(mutant: Option<&str>, meanwhile: fn(&mut Stage)) -> Result<(), String> {
    static PIECE: [u8; 1 << 16] = [3; 1 << 16];
    let mut config = ClusterConfig::default();
    config.sizes.segments = 2;
    let mut s = Stage::with_config(config, mutant)?;
    let holders = s.world.slots_of(Role::Client).split_off(1);
    let make = |name: String, kind| {
        let new = NewInode { mode: 0o755, uid: 0, gid: 0, mtime: None, exact: true };
        meta(MetaOp::MakeNode { parent: meta_state::ROOT, name: name.into(), new, umask: 0, kind, rdev: 0 })
    };
    let ballast = s.inode(s.other, make("ballast".into(), FileKind::File))?;
    let mut directories = Vec::new();
    for holder in &holders {
        s.holder = *holder;
        directories.push(s.inode(s.other, make(format!("of-{}", holder.0), FileKind::Dir))?);
        s.create_closed(directories[directories.len() - 1], "first", &[])?;
    }
    s.pass(S);
    let cut_off = holders.clone();
    let rule =
        s.world.add_rule(Box::new(move |m| if cut_off.contains(&m.from) { Verdict::Drop } else { Verdict::Pass }));
    let mut files = Vec::new();
    for (holder, directory) in holders.iter().zip(directories) {
        s.holder = *holder;
        for n in 0..5 {
            files.push(s.create_closed(directory, &n.to_string(), &PIECE[..40_000])?);
        }
    }
    let mut offset = 0;
    for length in [PIECE.len(), 4096] {
        let write = |offset| ClientOp::Write { ino: ballast, offset, data: PIECE[..length].into(), buffered: false };
        while s.call(s.other, write(offset))? != Err(NO_SPACE) {
            offset += PIECE.len() as u64;
        }
    }
    meanwhile(&mut s);
    s.world.remove_rule(rule);
    s.pass(2 * S);
    files.into_iter().try_for_each(|file| s.expect_content(s.other, file, &PIECE[..8192]))?;
    s.expect_events(&[])
}

pub fn filled_by_another(mutant: Option<&str>) -> Result<(), String> {
    fill_behind_holders(mutant, |_| {})
}

pub fn filled_then_restarted(mutant: Option<&str>) -> Result<(), String> {
    fill_behind_holders(mutant, |s| {
        for slot in s.world.slots_of(Role::Cs) {
            s.world.kill(slot);
            s.world.start(slot);
        }
        s.pass(2 * S);
        if let Some(leader) = super::leader(&mut s.world) {
            s.world.kill(leader);
        }
        s.pass(2 * S);
    })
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
