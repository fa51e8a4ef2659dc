//! A program that joins or watches a service group, and confirms its events after a while.

use super::program::{Behavior, Context, unexpected};
use std::collections::VecDeque;
use wire::coordination::groups::{GroupEvent, GroupOp, GroupOptions};
use wire::coordination::{Notice, Op, Refusal, Reply};

/// The checked groups.
const GROUPS: [(&str, GroupOptions); 2] = [
    ("any", GroupOptions { one_per_node: false, elect: true }),
    ("one", GroupOptions { one_per_node: true, elect: true }),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Outside,
    Reserving,
    Inside,
    Leaving,
}

pub struct GroupUser {
    group: usize,
    is_member: bool,
    /// The chance in percent that a step leaves the group.
    churn: u32,
    stage: Stage,
    unconfirmed: VecDeque<GroupEvent>,
}

impl GroupUser {
    pub fn new(group: usize, is_member: bool, churn: u32) -> GroupUser {
        GroupUser { group, is_member, churn, stage: Stage::Outside, unconfirmed: VecDeque::new() }
    }

    fn confirm(&mut self, cx: &mut Context<'_>) {
        while let Some(event) = self.unconfirmed.pop_front() {
            cx.checkers.groups[self.group].confirm(cx.pid, &event);
            let group = GROUPS[self.group].0.into();
            match event {
                GroupEvent::Stop { change } => cx.request(Op::Group(GroupOp::Stopped { group, change })),
                GroupEvent::Start { change, .. } => cx.request(Op::Group(GroupOp::Started { group, change })),
                GroupEvent::Finish { .. } => continue,
            };
        }
    }
}

impl Behavior for GroupUser {
    fn act(&mut self, cx: &mut Context<'_>) {
        let (group, options) = (GROUPS[self.group].0.to_owned(), GROUPS[self.group].1);
        let (op, stage) = match self.stage {
            Stage::Outside if self.is_member => (GroupOp::Reserve { group, options }, Stage::Reserving),
            Stage::Outside => {
                cx.checkers.groups[self.group].enter(cx.pid, false);
                (GroupOp::Watch { group }, Stage::Inside)
            }
            Stage::Inside if !cx.is_ending && cx.rng.percent(self.churn) => {
                cx.checkers.groups[self.group].end(cx.pid);
                self.unconfirmed.clear();
                (GroupOp::Leave { group }, Stage::Leaving)
            }
            _ => return self.confirm(cx),
        };
        self.stage = stage;
        cx.request(Op::Group(op));
    }

    fn on_reply(&mut self, cx: &mut Context<'_>, _: u64, op: Op, result: Result<Reply, Refusal>) -> Result<(), String> {
        match (op, result) {
            (Op::Group(GroupOp::Reserve { group, .. }), Ok(Reply::Reserved { .. })) => {
                cx.checkers.groups[self.group].enter(cx.pid, true);
                let is_candidate = cx.rng.percent(80);
                cx.request(Op::Group(GroupOp::Join { group, is_candidate }));
                self.stage = Stage::Inside;
            }
            // The program's predecessor is still a member.
            (Op::Group(GroupOp::Reserve { .. }), Err(Refusal::NodeTaken { .. }))
            | (Op::Group(GroupOp::Leave { .. }), Ok(Reply::Done)) => self.stage = Stage::Outside,
            (_, Ok(Reply::Done)) => {}
            other => return unexpected(other),
        }
        Ok(())
    }

    fn on_notice(&mut self, cx: &mut Context<'_>, notice: Notice) -> Result<(), String> {
        match (self.stage, notice) {
            (Stage::Inside, Notice::Group { event, .. }) => {
                cx.checkers.groups[self.group].receive(cx.pid, &event, &cx.checkers.leases)?;
                cx.checkers.count("group events");
                self.unconfirmed.extend(self.is_member.then_some(event));
                if self.churn == 0 || cx.rng.percent(60) {
                    self.confirm(cx);
                }
                Ok(())
            }
            (Stage::Leaving, Notice::Group { .. }) => Ok(()),
            other => unexpected(other),
        }
    }

    fn unfinished(&self) -> Option<String> {
        (self.stage != Stage::Inside).then(|| format!("it is {:?} in group {}", self.stage, self.group))
    }
}
