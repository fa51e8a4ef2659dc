//! Scripts about the content of files and the reporting of its loss. The model knows neither, so they check each result.

use super::scenarios::Stage;
use super::user::User;
use crate::actor::{Role, SlotId};
use crate::cluster::MetaActor;
use crate::world::{Envelope, MS, S, Verdict};
use client::{Client, ClientAnswer, ClientError, ClientOp};
use types::InodeId;
use wire::directories::DirectoryMsg;
use wire::names::{FileKind, MetaOp, MetaOutcome, NewInode, RenameMode, SetAttr};
use wire::{LeaseKind, Msg};

/// Too large for inline data.
pub const OLD: &[u8] = &[1; 3000];
pub const NEW: &[u8] = &[2; 4000];
/// Longer than a session or a recall lasts.
const LIMIT: u64 = 70 * S;

pub fn meta(op: MetaOp) -> ClientOp {
    ClientOp::Meta { op, want: LeaseKind::None }
}
pub fn write(ino: InodeId, data: &'static [u8]) -> ClientOp {
    ClientOp::Write { ino, offset: 0, data: data.into(), buffered: true }
}
pub fn flush(ino: InodeId) -> ClientOp {
    ClientOp::Flush { ino: Some(ino) }
}
pub fn chmod(ino: InodeId) -> ClientOp {
    meta(MetaOp::Setattr { ino, set: SetAttr { mode: Some(0o600), ..SetAttr::default() } })
}
pub fn rename(parent: InodeId, from: &str, to: &str) -> ClientOp {
    let (name, to_name) = (from.into(), to.into());
    meta(MetaOp::Rename { parent, name, to_parent: parent, to_name, mode: RenameMode::Replace, keep: false })
}
pub fn list(ino: InodeId) -> ClientOp {
    meta(MetaOp::Readdir { ino, after: Vec::new(), limit: 100 })
}

impl Stage {
    /// Returns the stage and a leased directory that contains the durable file "target".
    pub fn with_target(mutant: Option<&str>) -> Result<(Stage, InodeId), String> {
        let mut s = Stage::new(mutant)?;
        let directory = s.lookup(s.holder, meta_state::ROOT, "d")?;
        let target = s.create_closed(directory, "target", OLD)?;
        s.succeed(s.holder, flush(target))?;
        Ok((s, directory))
    }
    pub fn pass(&mut self, time: u64) {
        self.world.run_until(self.world.now() + time);
    }
    pub fn holder_client(&mut self) -> Result<&mut Client, String> {
        Ok(&mut self.world.node::<User>(self.holder).ok_or("the holder is down")?.client)
    }
    pub fn call(&mut self, slot: SlotId, op: ClientOp) -> Result<Result<ClientAnswer, ClientError>, String> {
        let (stall, limit) = (format!("stall: {op:?} does not end"), self.world.now() + LIMIT);
        self.world.node::<User>(slot).ok_or("the client is down")?.call(op);
        self.world.wake(slot);
        while self.world.now() < limit {
            self.pass(MS / 2);
            if let Some(reply) = self.world.node::<User>(slot).and_then(|user| user.reply.take()) {
                return Ok(reply);
            }
        }
        Err(stall)
    }
    /// Starts an operation of the holder whose result is ignored.
    pub fn begin_in_background(&mut self, op: ClientOp) -> Result<(), String> {
        self.world.node::<User>(self.holder).ok_or("the holder is down")?.background = Some(op);
        self.world.wake(self.holder);
        Ok(())
    }
    pub fn succeed(&mut self, slot: SlotId, op: ClientOp) -> Result<ClientAnswer, String> {
        let what = format!("{op:?}");
        self.call(slot, op)?.map_err(|error| format!("{what:.200} failed with {error:?}"))
    }
    pub fn expect_error(&mut self, op: ClientOp, expected: ClientError) -> Result<(), String> {
        let what = format!("{op:?}");
        match self.call(self.holder, op)? {
            Err(error) if error == expected => Ok(()),
            result => Err(format!("{what:.200} returned {result:?} instead of {expected:?}")),
        }
    }
    fn expect_loss(&mut self, op: ClientOp) -> Result<(), String> {
        self.expect_error(op, ClientError::LeaseLost)
    }
    pub fn leader(&mut self) -> Result<&mut MetaActor, String> {
        let slot = super::leader(&mut self.world).ok_or("there is no leader")?;
        self.world.node::<MetaActor>(slot).ok_or_else(|| "the leader is down".into())
    }
    /// Checks that there is one `writeback-lost` event for each of these texts, and no other.
    pub fn expect_events(&mut self, expected: &[&str]) -> Result<(), String> {
        self.pass(100 * MS);
        let all = self.leader()?.0.state().events(usize::MAX);
        let events: Vec<String> =
            all.iter().map(|event| format!("{event:?}")).filter(|event| event.contains("writeback-lost")).collect();
        match events.len() == expected.len() && expected.iter().all(|text| events.iter().any(|e| e.contains(text))) {
            true => Ok(()),
            false => Err(format!("expected events with {expected:?}, got {events:?}")),
        }
    }
    pub fn inode(&mut self, slot: SlotId, op: ClientOp) -> Result<InodeId, String> {
        match self.succeed(slot, op)? {
            ClientAnswer::Meta(MetaOutcome::Attr { attr, .. }) => Ok(attr.ino),
            answer => Err(format!("expected attributes, got {answer:?}")),
        }
    }
    pub fn lookup(&mut self, slot: SlotId, parent: InodeId, name: &str) -> Result<InodeId, String> {
        self.inode(slot, meta(MetaOp::Lookup { parent, name: name.into() }))
    }
    fn create_open(&mut self, parent: InodeId, name: &str) -> Result<InodeId, String> {
        let new = NewInode { mode: 0o644, uid: 0, gid: 0, mtime: None, exact: true };
        let op = MetaOp::MakeNode { parent, name: name.into(), new, umask: 0, kind: FileKind::File, rdev: 0 };
        self.inode(self.holder, ClientOp::Meta { op, want: LeaseKind::Write })
    }
    pub fn create_closed(&mut self, parent: InodeId, name: &str, data: &'static [u8]) -> Result<InodeId, String> {
        let ino = self.create_open(parent, name)?;
        self.succeed(self.holder, write(ino, data))?;
        self.succeed(self.holder, ClientOp::WriteOut { ino })?;
        self.holder_client()?.release_new_file(ino);
        self.world.wake(self.holder);
        Ok(ino)
    }
    pub fn expect_content(&mut self, slot: SlotId, ino: InodeId, expected: &[u8]) -> Result<(), String> {
        match self.succeed(slot, ClientOp::Read { ino, offset: 0, length: 8192 })? {
            ClientAnswer::Data(data) if data == expected => Ok(()),
            answer => Err(format!("expected {} bytes, read {:.60}", expected.len(), format!("{answer:?}"))),
        }
    }
    pub fn expect_target(&mut self, directory: InodeId, expected: &[u8]) -> Result<(), String> {
        let target = self.lookup(self.other, directory, "target")?;
        self.expect_content(self.other, target, expected)
    }
    fn expect_released(&mut self, directory: InodeId) -> Result<(), String> {
        match self.holder_client()?.is_absent(directory, b"unused") {
            true => Err("the directory is still leased".into()),
            false => Ok(()),
        }
    }
    /// Leaves the new file "tmp" in a write-out that cannot proceed, and has its directory released. Returns the file
    /// and the rule that blocks the write-out.
    fn block_write_out(&mut self, directory: InodeId) -> Result<(InodeId, u32), String> {
        let (holder, leaders) = (self.holder, self.world.slots_of(Role::Mds));
        let rule = move |m: &Envelope<'_>| match m.from == holder && !leaders.contains(&m.to) {
            true => Verdict::Drop,
            false => Verdict::Pass,
        };
        let rule = self.world.add_rule(Box::new(rule));
        let tmp = self.create_closed(directory, "tmp", NEW)?;
        self.succeed(self.other, list(directory))?;
        self.pass(100 * MS);
        self.expect_released(directory)?;
        Ok((tmp, rule))
    }
    /// Checks that the loss of "tmp" is reported by an unrelated flush, and that it cannot replace the target.
    fn expect_tmp_lost(&mut self, directory: InodeId) -> Result<(), String> {
        self.expect_loss(rename(directory, "tmp", "target"))?;
        self.expect_loss(flush(directory))?;
        self.expect_target(directory, OLD)
    }
}

pub fn close_after_chmod(mutant: Option<&str>) -> Result<(), String> {
    let (mut s, directory) = Stage::with_target(mutant)?;
    let tmp = s.create_closed(directory, "tmp", &[])?;
    s.pass(6 * S);
    s.expect_released(directory)?;
    for op in [write(tmp, NEW), chmod(tmp), ClientOp::WriteOut { ino: tmp }, rename(directory, "tmp", "target")] {
        s.succeed(s.holder, op)?;
    }
    s.pass(200 * MS);
    s.world.kill(s.holder);
    s.expect_target(directory, NEW)
}

pub fn open_empty_file(mutant: Option<&str>) -> Result<(), String> {
    let (mut s, parent) = Stage::with_target(mutant)?;
    let file = s.create_open(parent, "open")?;
    s.succeed(s.other, meta(MetaOp::Unlink { parent, name: "open".into(), keep: false }))?;
    s.succeed(s.holder, write(file, NEW))?;
    s.succeed(s.holder, flush(file))?;
    s.expect_content(s.holder, file, NEW)
}

pub fn rewrite_after_loss(mutant: Option<&str>) -> Result<(), String> {
    let (mut s, directory) = Stage::with_target(mutant)?;
    let (first, second) = (s.create_closed(directory, "first", &[])?, s.create_closed(directory, "second", &[])?);
    s.succeed(s.holder, flush(directory))?;
    s.drop_from_holder(5 * S, |_| true);
    s.succeed(s.holder, chmod(first))?;
    s.succeed(s.holder, chmod(second))?;
    s.create_closed(directory, "lock", OLD)?;
    s.succeed(s.other, list(directory))?;
    s.pass(5 * S);
    s.expect_loss(flush(directory))?;
    // A truncation clears the loss of a file.
    let truncate = ClientOp::Truncate { ino: first, size: 0 };
    for op in [truncate, write(first, NEW), ClientOp::WriteOut { ino: first }, rename(directory, "first", "target")] {
        s.succeed(s.holder, op)?;
    }
    // So does reporting it.
    s.expect_loss(ClientOp::WriteOut { ino: second })?;
    s.succeed(s.holder, ClientOp::WriteOut { ino: second })?;
    // A file on the ordinary path does not inherit the loss with the name.
    s.create_closed(directory, "lock", OLD)?;
    s.expect_released(directory)?;
    s.succeed(s.holder, rename(directory, "lock", "second"))?;
    s.expect_target(directory, NEW)
}

pub fn write_out_fails(mutant: Option<&str>) -> Result<(), String> {
    let (mut s, directory) = Stage::with_target(mutant)?;
    let (tmp, rule) = s.block_write_out(directory)?;
    s.succeed(s.other, ClientOp::Truncate { ino: tmp, size: 0 })?;
    s.world.remove_rule(rule);
    // The report is repeated, and logged once.
    let until = s.world.now() + S;
    s.world.add_rule(Box::new(move |m| match m.msg {
        Msg::Directory(reply) if matches!(**reply, DirectoryMsg::LostOk { .. }) && m.now < until => Verdict::Drop,
        _ => Verdict::Pass,
    }));
    s.expect_tmp_lost(directory)?;
    s.pass(2 * S);
    s.expect_events(&["/d/tmp"])?;
    match s.holder_client()?.writeback_stats().lost_files {
        1 => Ok(()),
        count => Err(format!("{count} files were counted as lost instead of 1")),
    }
}

pub fn write_out_expires(mutant: Option<&str>) -> Result<(), String> {
    let (mut s, directory) = Stage::with_target(mutant)?;
    let (_, rule) = s.block_write_out(directory)?;
    s.drop_from_holder(LIMIT, |_| true);
    s.pass(LIMIT + 5 * S);
    s.world.remove_rule(rule);
    s.expect_tmp_lost(directory)?;
    s.expect_events(&["its leases on 1 directory", "/d/tmp"])
}

pub fn listing_behind_writes(mutant: Option<&str>) -> Result<(), String> {
    let (mut s, directory) = Stage::with_target(mutant)?;
    let (writer, file) = (s.other, s.lookup(s.other, directory, "target")?);
    let listed = |answer| match answer {
        Some(Ok(ClientAnswer::Meta(MetaOutcome::Names { entries, .. }))) if entries.len() == 1 => {
            Ok(entries[0].certain.then_some(entries[0].attr.size))
        }
        answer => Err(format!("expected one entry, got {answer:?}")),
    };
    s.succeed(writer, write(file, NEW))?;
    let size = listed(Some(s.call(writer, list(directory))?))?;
    if size != Some(NEW.len() as u64) {
        return Err(format!("the writer listed the size {size:?}"));
    }
    // The reply arrives after the writer has returned its lease.
    s.world.add_rule(Box::new(move |m| match m.msg {
        Msg::FromMds(_) if m.to == writer && format!("{:?}", m.msg).contains("Names") => Verdict::Delay(300 * MS),
        _ => Verdict::Pass,
    }));
    s.world.node::<User>(writer).ok_or("the writer is down")?.call(list(directory));
    s.world.wake(writer);
    s.pass(10 * MS);
    s.expect_content(s.holder, file, NEW)?;
    s.pass(400 * MS);
    match listed(s.world.node::<User>(writer).and_then(|user| user.reply.take()))? {
        Some(size) if size != NEW.len() as u64 => Err(format!("the former writer listed the size {size}")),
        _ => Ok(()),
    }
}
