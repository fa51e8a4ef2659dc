//! Scripts about when directories are leased, recalled and revoked.

use super::content_scenarios::{NEW, chmod, flush, list, meta};
use super::model::Op;
use super::scenarios::{LEASED, Stage, create};
use super::user::{Step, User};
use crate::cluster::ClusterConfig;
use crate::cluster::servers::FIRST_CS;
use crate::world::S;
use client::{ClientAnswer, ClientError};
use host::node::{Effects, Input, Node};
use meta_state::ROOT;
use types::{ChunkId, CsId, InodeId, LeaseEpoch, Nanos, NodeId, SessionId, Term};
use wire::admin::{AdminMsg, Horizon};
use wire::file_snapshots::{Change, NewSnapshot};
use wire::names::{FileKind, MetaError, MetaOp, MetaOutcome, NewInode, RenameMode};

const NEW_INODE: NewInode = NewInode { mode: 0o755, uid: 0, gid: 0, mtime: None, exact: true };

fn mkdir(parent: InodeId, name: &str) -> client::ClientOp {
    meta(MetaOp::Mkdir { parent, name: name.into(), new: NEW_INODE })
}
fn ensure(condition: bool, otherwise: &str) -> Result<(), String> {
    if condition { Ok(()) } else { Err(otherwise.into()) }
}

pub fn grant_while_cached(mutant: Option<&str>) -> Result<(), String> {
    let mut s = Stage::new(mutant)?;
    s.run(s.other, &[Op::Create { name: (0, b'e'), tag: 2, is_directory: true }, Op::Sync, Op::Stat { tag: 2 }])?;
    s.run(s.holder, &[Op::SetGroup { tag: 2, group: 3 }])?;
    s.run(s.other, &[Op::Stat { tag: 2 }])?;
    s.end_with_rollback_of(0)
}

pub fn release_while_cached(mutant: Option<&str>) -> Result<(), String> {
    let mut s = Stage::new(mutant)?;
    s.run(s.holder, &[Op::SetGroup { tag: LEASED, group: 2 }])?;
    s.run(s.other, &[Op::SetGroup { tag: LEASED, group: 3 }])?;
    s.run(s.holder, &[Op::Stat { tag: LEASED }])?;
    s.end_with_rollback_of(0)
}

pub fn level_too_low(mutant: Option<&str>) -> Result<(), String> {
    const UPGRADE_INDEX: u64 = 100;
    let config = ClusterConfig { upgrade_at: Some(UPGRADE_INDEX), ..ClusterConfig::default() };
    let mut s = Stage::with_config(config, mutant)?;
    let file = s.create_closed(ROOT, "file", NEW)?;
    s.succeed(s.holder, flush(file))?;
    s.expect_content(s.other, file, NEW)?;
    let stats = s.holder_client()?.writeback_stats();
    ensure(stats.is_unsupported && stats.changes + stats.losses == 0, &format!("at level 1: {stats:?}"))?;
    for _ in 0..UPGRADE_INDEX {
        s.succeed(s.other, chmod(file))?;
    }
    s.pass(31 * S);
    s.succeed(s.holder, mkdir(ROOT, "later"))?;
    let stats = s.holder_client()?.writeback_stats();
    ensure(!stats.is_unsupported && stats.changes == 1, &format!("after the upgrade: {stats:?}"))
}

pub fn recall_while_held(mutant: Option<&str>) -> Result<(), String> {
    let mut s = Stage::new(mutant)?;
    s.run(s.holder, &[create(LEASED, b'a', 2)])?;
    // This server claims to have seen newer metadata, until an operator removes it.
    let (cs, epoch) = (CsId(FIRST_CS), LeaseEpoch(u64::MAX));
    let horizon = Horizon { chunk: ChunkId::NONE, epoch, session: SessionId::NONE, term: Term(0) };
    let claim = Input::Message(NodeId::Cs(cs), AdminMsg::Horizon(horizon).into());
    s.leader()?.input(Nanos::ZERO, claim, &mut Effects::default());
    s.begin(s.other, [Step::Names(Op::List { tag: LEASED })]);
    // Longer than a recall may take.
    s.pass(35 * S);
    ensure(s.world.node::<User>(s.other).is_some_and(|user| user.is_running()), "the listing did not wait")?;
    s.expect_events(&[])?;
    s.succeed(s.other, meta(MetaOp::ReleaseCs { cs, force: true }))?;
    s.wait(s.other)?;
    s.expect_events(&[])?;
    s.end_with_rollback_of(0)
}

pub fn uncommitted_inode(mutant: Option<&str>) -> Result<(), String> {
    let mut s = Stage::new(mutant)?;
    let mut newest = InodeId::NONE;
    for (name, is_change) in [("queried", false), ("changed", true)] {
        newest = s.inode(s.holder, mkdir(ROOT, name))?;
        s.succeed(s.other, if is_change { chmod(newest) } else { meta(MetaOp::Getattr { ino: newest }) })?;
    }
    ensure(s.holder_client()?.is_absent(ROOT, b"unused"), "an unrelated directory was recalled")?;
    // The holder keeps its leases in use, but never creates this one.
    let (start, unused) = (s.world.now(), meta(MetaOp::Getattr { ino: InodeId(newest.0 + 1) }));
    let result = s.call(s.other, unused)?;
    ensure(result == Err(ClientError::Meta(MetaError::NotFound)), &format!("an unused number gave {result:?}"))?;
    ensure(s.world.now() < start + 2 * S, "the query waited until the leases were idle")
}

impl Stage {
    /// Has the other client create directories with two files and, down to this depth, six subdirectories each.
    fn create_tree(&mut self, parent: InodeId, name: &str, depth: u32) -> Result<InodeId, String> {
        let parent = self.inode(self.other, mkdir(parent, name))?;
        for name in ["x", "y"] {
            let (new, kind) = (NEW_INODE, FileKind::File);
            self.succeed(self.other, meta(MetaOp::Mknod { parent, name: name.into(), new, kind, rdev: 0 }))?;
        }
        for n in (0..6).filter(|_| depth > 0) {
            self.create_tree(parent, &n.to_string(), depth - 1)?;
        }
        Ok(parent)
    }
    /// Works through a directory as `rm -r` or `chmod -R` does.
    fn walk(&mut self, parent: InodeId, removes: bool) -> Result<(), String> {
        if !removes {
            self.succeed(self.holder, chmod(parent))?;
        }
        let ClientAnswer::Meta(MetaOutcome::Names { entries, .. }) = self.succeed(self.holder, list(parent))? else {
            return Err("expected a listing".into());
        };
        for entry in entries {
            let (name, is_directory) = (entry.name, entry.attr.kind == FileKind::Dir);
            if is_directory {
                self.walk(entry.attr.ino, removes)?;
            }
            let op = match (removes, is_directory) {
                (true, true) => meta(MetaOp::Rmdir { parent, name }),
                (true, false) => meta(MetaOp::Unlink { parent, name, keep: false }),
                (false, true) => continue,
                (false, false) => chmod(entry.attr.ino),
            };
            self.succeed(self.holder, op)?;
        }
        Ok(())
    }
}

pub fn tree_walks(mutant: Option<&str>) -> Result<(), String> {
    let mut s = Stage::new(mutant)?;
    let tree = s.create_tree(ROOT, "tree", 2)?;
    for (removes, most) in [(false, 4), (true, 6)] {
        s.pass(7 * S);
        s.walk(tree, removes)?;
        let user = s.world.node::<User>(s.holder).ok_or("the holder is down")?;
        let waits = std::mem::take(&mut user.waited_calls);
        ensure(waits <= most, &format!("{waits} operations waited in a tree of 43 directories"))?;
    }
    Ok(())
}

impl Stage {
    /// Has the holder create files in each of the directories in turn. Returns how many it has created in its memory.
    fn create_in_turn(&mut self, parents: &[InodeId], prefix: &str, count: u64) -> Result<u64, String> {
        let before = self.holder_client()?.writeback_stats().changes;
        for (n, parent) in (0..count).zip(parents.iter().copied().cycle()) {
            let name = format!("{prefix}{n}").into();
            let create = MetaOp::Mknod { parent, name, new: NEW_INODE, kind: FileKind::File, rdev: 0 };
            self.succeed(self.holder, meta(create))?;
        }
        Ok(self.holder_client()?.writeback_stats().changes - before)
    }
}

pub fn boundary_turns(mutant: Option<&str>) -> Result<(), String> {
    let mut s = Stage::new(mutant)?;
    let top = s.inode(s.other, mkdir(ROOT, "top"))?;
    let inside = s.inode(s.other, mkdir(top, "inside"))?;
    let outside = s.inode(s.other, mkdir(ROOT, "outside"))?;
    let snapshot = NewSnapshot { ino: top, name: "one".into(), uuid: 1, created: None, schedule: None };
    s.succeed(s.other, meta(MetaOp::ChangeSnapshots(Box::new(Change::Take(vec![snapshot])))))?;
    s.pass(11 * S);
    for (turn, directory) in [outside, inside, outside, inside].into_iter().enumerate() {
        let local = s.create_in_turn(&[directory], &format!("turn{turn}-"), 100)?;
        ensure(local >= 80, &format!("turn {turn} has made only {local} of 100 changes in memory"))?;
    }
    // Leases that are in use stay.
    let local = s.create_in_turn(&[inside, outside], "both", 200)?;
    ensure(local == 100, &format!("{local} of 200 changes on both sides were made in memory"))?;
    let (name, to_name, mode) = (b"both0".to_vec(), b"moved".to_vec(), RenameMode::Replace);
    let rename = MetaOp::Rename { parent: inside, name, to_parent: outside, to_name, mode, keep: false };
    s.expect_error(meta(rename), ClientError::Meta(MetaError::CrossSnapshot))?;
    let stats = s.holder_client()?.writeback_stats();
    ensure(stats.losses == 0, &format!("changes were lost: {stats:?}"))
}
