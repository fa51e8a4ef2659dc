//! A program that uses one block of a file under an exclusive lock. Nothing else may change the block while it holds the
//! lock, in particular no write that a failed holder had in flight.

use super::lock_user::Space;
use super::program::{Behavior, Context, unexpected};
use crate::actor::{AppOp, AppResult};
use crate::block::Seen;
use wire::coordination::locks::{Flags, LockId, LockOp, Mode, ValueUpdate};
use wire::coordination::{Notice, Op, Refusal, Reply};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Stage {
    #[default]
    Idle,
    Waiting,
    Reading,
    /// The value of the latest attempt. A write that has failed may still take effect, so it is repeated.
    Writing(u64),
}

#[derive(Default)]
pub struct DiskUser {
    space: Space,
    lock: u64,
    stage: Stage,
    /// What the block holds, if the program has read or written it under this lock.
    known: Option<Seen>,
}

impl Behavior for DiskUser {
    fn act(&mut self, cx: &mut Context<'_>) {
        let Some(space) = self.space.open(cx) else { return };
        let is_writing = matches!(self.stage, Stage::Writing(_));
        match self.stage {
            Stage::Idle if !cx.is_ending => {
                let (name, mode, flags) = ("disk".into(), Mode::Ex, Flags::NONE);
                self.lock = cx.request(Op::Lock(LockOp::Lock { space, name, mode, flags }));
                (self.stage, self.known) = (Stage::Waiting, None);
            }
            Stage::Idle | Stage::Waiting => {}
            Stage::Reading if cx.is_ending || self.known.is_some() && cx.rng.percent(20) => {
                cx.request(Op::Lock(LockOp::Unlock {
                    lock: LockId(self.lock),
                    update: ValueUpdate::Keep,
                    force: false,
                }));
                self.stage = Stage::Idle;
            }
            _ if !cx.has_lease() => {}
            _ if is_writing || cx.rng.percent(40) => {
                let value = cx.checkers.new_value();
                cx.io = Some(AppOp::Write { file: 0, block: 0, values: vec![value], buffered: false });
                self.stage = Stage::Writing(value);
            }
            _ => cx.io = Some(AppOp::Read { file: 0, block: 0, count: 1 }),
        }
    }

    fn on_reply(&mut self, _: &mut Context<'_>, _: u64, _: Op, result: Result<Reply, Refusal>) -> Result<(), String> {
        self.space.accept(&result);
        if matches!(result, Ok(Reply::Granted(_))) {
            self.stage = Stage::Reading;
        }
        result.map(drop).or_else(unexpected)
    }

    fn on_notice(&mut self, _: &mut Context<'_>, notice: Notice) -> Result<(), String> {
        let is_grant = self.stage == Stage::Waiting && matches!(notice, Notice::Completed { result: Ok(_), .. });
        self.stage = Stage::Reading;
        if is_grant { Ok(()) } else { unexpected(notice) }
    }

    fn on_io(&mut self, cx: &mut Context<'_>, result: AppResult) -> Result<(), String> {
        match (self.stage, result) {
            (Stage::Writing(value), AppResult::Done) => {
                (self.stage, self.known) = (Stage::Reading, Some(Seen::Value(value)))
            }
            (Stage::Reading, AppResult::Blocks(blocks)) if cx.has_lease() => {
                cx.checkers.count("reads under a lock");
                let known = *self.known.get_or_insert(blocks[0]);
                if known != blocks[0] {
                    return Err(format!("a block changed from {known:?} to {:?} under an exclusive lock", blocks[0]));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn may_exit(&self) -> bool {
        !matches!(self.stage, Stage::Writing(_))
    }

    fn unfinished(&self) -> Option<String> {
        (self.stage != Stage::Idle).then(|| format!("it is {:?} on the disk", self.stage))
    }
}
