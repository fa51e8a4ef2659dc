//! Checks a service group from the events that its programs receive and the confirmations that they submit.
//!
//! Every program must see an unbroken part of one sequence of events. No change starts while a member with a valid lease has
//! not stopped, or finishes before all its members have started. An epoch has one active member, and two programs with valid
//! leases are never both active.

use super::leases::{Leases, Pid};
use std::collections::{BTreeMap, BTreeSet};
use wire::coordination::Epoch;
use wire::coordination::groups::{GroupEvent, View};

/// A group that is recreated starts counting its changes again, and gets another port.
type ChangeId = (u16, u64);

struct Change {
    view: View,
    started: BTreeSet<Pid>,
    /// Whether the next event was `Finish`, once a program has received it.
    has_finished: Option<bool>,
}

/// A member or watcher.
#[derive(Default)]
struct Listener {
    is_member: bool,
    last: Option<GroupEvent>,
    /// The latest change whose start it has received.
    change: Option<ChangeId>,
    /// The latest change for which it has confirmed its stop.
    stopped: u64,
    is_active: bool,
}

/// The observed history of the groups with one name.
#[derive(Default)]
pub struct Group {
    changes: BTreeMap<ChangeId, Change>,
    listeners: BTreeMap<Pid, Listener>,
    epochs: BTreeMap<Epoch, Pid>,
}

impl Group {
    /// Records that a program asks to join or to watch.
    pub fn enter(&mut self, pid: Pid, is_member: bool) {
        self.listeners.insert(pid, Listener { is_member, ..Listener::default() });
    }

    /// Records that a program has stopped using the group.
    pub fn end(&mut self, pid: Pid) {
        self.listeners.remove(&pid);
    }

    /// Records that a member submits its confirmation of a `Stop` or a `Start`.
    pub fn confirm(&mut self, pid: Pid, event: &GroupEvent) {
        match event {
            GroupEvent::Stop { change } => _ = self.listeners.entry(pid).and_modify(|l| l.stopped = *change),
            GroupEvent::Start { change, view } => {
                self.changes.entry((view.port, *change)).and_modify(|change| _ = change.started.insert(pid));
            }
            GroupEvent::Finish { .. } => {}
        }
    }

    /// Checks an event that a program has received.
    pub fn receive(&mut self, pid: Pid, event: &GroupEvent, leases: &Leases) -> Result<(), String> {
        use GroupEvent::{Finish, Start, Stop};
        let Some(listener) = self.listeners.get_mut(&pid) else { return Ok(()) };
        let last = listener.last.replace(event.clone());
        let follows = match (&last, event) {
            (None, _) => !listener.is_member || matches!(event, Start { .. }),
            (Some(Stop { change: a }), Start { change: b, .. })
            | (Some(Start { change: a, .. }), Finish { change: b }) => a == b,
            (Some(Start { change: a, .. } | Finish { change: a }), Stop { change: b }) => a + 1 == *b,
            _ => false,
        };
        if !follows {
            return Err(format!("event order: program {pid} received {event:?} after {last:?}"));
        }
        if let Start { change, view } = event {
            listener.change = Some((view.port, *change));
            listener.is_active = active_pid(view).is_some_and(|(active, _)| active == pid);
            if listener.is_member != view.members.iter().any(|member| member.pid == pid) {
                return Err(format!("program {pid} is wrongly listed or missing in {view:?}"));
            }
            return self.start(*change, view, leases);
        }
        let previous = listener.change.filter(|_| matches!(last, Some(Start { .. })));
        let Some(change) = previous.and_then(|id| self.changes.get_mut(&id)) else { return Ok(()) };
        let is_finish = matches!(event, Finish { .. });
        if *change.has_finished.get_or_insert(is_finish) != is_finish {
            return Err(format!("event order: only some programs saw change {previous:?} finish"));
        }
        match change.view.members.iter().find(|member| is_finish && !change.started.contains(&member.pid)) {
            Some(member) => Err(format!("barrier: change {previous:?} finished before {member:?} had started")),
            None => Ok(()),
        }
    }

    fn start(&mut self, change: u64, view: &View, leases: &Leases) -> Result<(), String> {
        let first = Change { view: view.clone(), started: BTreeSet::new(), has_finished: None };
        let known = &self.changes.entry((view.port, change)).or_insert(first).view;
        if known != view {
            return Err(format!("event order: change {change} has two views, {known:?} and {view:?}"));
        }
        if let Some((pid, epoch)) = active_pid(view)
            && *self.epochs.entry(epoch).or_insert(pid) != pid
        {
            return Err(format!("epoch {epoch} has two active members"));
        }
        self.check_members(leases)
    }

    /// Checks that the members with valid leases have stopped for every later change, and that at most one is active.
    pub fn check_members(&self, leases: &Leases) -> Result<(), String> {
        let mut active = None;
        for (pid, listener) in self.listeners.iter().filter(|(pid, l)| l.is_member && leases.is_valid(**pid)) {
            let Some((port, own)) = listener.change else { continue };
            let newest = self.changes.range((port, own)..=(port, u64::MAX)).next_back().map_or(own, |(id, _)| id.1);
            if newest > own.max(listener.stopped) {
                return Err(format!(
                    "barrier: change {newest} has started while program {pid} is running in change {own}"
                ));
            }
            if listener.is_active
                && let Some(other) = active.replace(pid)
            {
                return Err(format!("the programs {other} and {pid} are both active"));
            }
        }
        Ok(())
    }

    /// Checks that all members have finished a change whose view lists exactly them.
    pub fn check_settled(&self) -> Result<(), String> {
        let members: BTreeSet<Pid> = self.listeners.iter().filter(|(_, l)| l.is_member).map(|(pid, _)| *pid).collect();
        for (pid, listener) in self.listeners.iter().filter(|(_, listener)| listener.is_member) {
            let view = listener.change.and_then(|id| self.changes.get(&id)).map(|change| &change.view);
            let listed: BTreeSet<Pid> = view.iter().flat_map(|view| &view.members).map(|member| member.pid).collect();
            if !matches!(listener.last, Some(GroupEvent::Finish { .. })) || listed != members {
                return Err(format!("of the members {members:?}, {pid} last saw {:?} with {listed:?}", listener.last));
            }
        }
        Ok(())
    }
}

fn active_pid(view: &View) -> Option<(Pid, Epoch)> {
    let (owner, epoch) = view.active?;
    view.members.iter().find(|member| member.owner == owner).map(|member| (member.pid, epoch))
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::coordination::groups::Member;
    use wire::coordination::{HostId, Owner, ProgramId};

    /// The start of a change in which the first of `pids` is active.
    fn start(change: u64, pids: &[Pid], epoch: u64) -> GroupEvent {
        let owner = |pid| Owner { host: HostId(pid), program: ProgramId(1) };
        let members = pids.iter().map(|pid| Member { owner: owner(*pid), node: String::new(), pid: *pid }).collect();
        let active = Some((owner(pids[0]), Epoch(epoch)));
        GroupEvent::Start { change, view: View { members, active, ..View::default() } }
    }

    /// Returns what is wrong if program 2 receives `event` after program 1 has received the start of change 1.
    fn fault_of(event: &GroupEvent, has_first_lease: bool) -> String {
        let (mut group, mut leases) = (Group::default(), Leases::default());
        leases.renew(1, has_first_lease.into());
        leases.renew(2, 1);
        [1, 2].into_iter().for_each(|pid| group.enter(pid, true));
        group.receive(1, &start(1, &[1], 1), &leases).unwrap();
        group.receive(2, event, &leases).err().unwrap_or_default()
    }

    #[test]
    fn a_successor_needs_a_new_change_a_new_epoch_and_the_end_of_the_old_lease() {
        assert_eq!(fault_of(&start(2, &[2], 2), false), "");
        assert!(fault_of(&start(2, &[2], 2), true).starts_with("barrier"));
        assert!(fault_of(&start(2, &[2], 1), false).contains("two active members"));
        assert!(fault_of(&start(1, &[2], 2), false).contains("two views"));
    }
}
