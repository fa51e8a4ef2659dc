//! Membership changes, ports, and the sessions of fenced nodes.

use super::*;
use meta_state::Outcome;
use wire::coordination::groups::{GroupEvent, GroupOp, GroupOptions, View};
use wire::coordination::{Limit, Origin, SessionDenial};

const OPTIONS: GroupOptions = GroupOptions { one_per_node: false, elect: true };

impl Cluster {
    pub fn reserve(&mut self, owner: Owner, group: &str) -> Result<Reply, Refusal> {
        self.call(owner, Op::Group(GroupOp::Reserve { group: group.into(), options: OPTIONS }))
    }

    pub fn enter(&mut self, owner: Owner) {
        self.reserve(owner, "g").unwrap();
        self.call(owner, Op::Group(GroupOp::Join { group: "g".into(), is_candidate: true })).unwrap();
    }

    /// Confirms events until there are no more, and returns the last view that started.
    pub fn settle(&mut self) -> Option<View> {
        let mut last = None;
        while !self.notices.is_empty() {
            let (owner, Notice::Group { group, event }) = self.notices.remove(0) else { continue };
            let op = match event {
                GroupEvent::Stop { change } => GroupOp::Stopped { group, change },
                GroupEvent::Start { change, view } => {
                    last = Some(view);
                    GroupOp::Started { group, change }
                }
                GroupEvent::Finish { .. } => continue,
            };
            self.call(owner, Op::Group(op)).unwrap();
        }
        last
    }

    fn open_session(&mut self, client: u64, name: &str, boot: Option<u128>) -> Option<SessionDenial> {
        let (incarnation, origin) = (Incarnation(client), Origin { name: name.into(), boot: boot.map(BootId) });
        let denial = self.world.state.coordination().denial(incarnation, &origin);
        let outcome = self.world.apply(Command::OpenSessionFrom { incarnation, may_cache: false, origin, time: 1 });
        assert_eq!(matches!(outcome, Outcome::Session(Ok(_))), denial.is_none());
        denial
    }
}

#[test]
fn a_group_stops_at_a_failure_and_starts_after_the_fence() {
    let mut c = Cluster::new();
    [B, A].into_iter().for_each(|member| c.enter(member));
    let (active, first_epoch) = c.settle().unwrap().active.unwrap();
    assert_eq!(active, B);
    c.change(B.host, NodeChange::Fail);
    assert_eq!(c.notices, [(A, Notice::Group { group: "g".into(), event: GroupEvent::Stop { change: 3 } })]);
    assert_eq!(c.settle(), None);
    c.change(B.host, NodeChange::FinishFence);
    // A change that supersedes this start must still name the failed member.
    c.notices.clear();
    c.enter(owner(1, 2));
    let view = c.settle().unwrap();
    assert_eq!((view.failed[0].owner, view.joined[0].owner, view.members.len()), (B, owner(1, 2), 2));
    assert!(view.active.is_some_and(|(active, epoch)| active == A && epoch > first_epoch));
}

#[test]
fn ports_are_unique_and_return_with_their_group() {
    let mut c = Cluster::new();
    let port = |result: Result<Reply, Refusal>| {
        result.map(|reply| if let Reply::Reserved { port, .. } = reply { port } else { 0 })
    };
    assert_eq!(["x", "y", "z"].map(|group| port(c.reserve(A, group))), [Ok(7000), Ok(7001), Err(Limit::Ports.into())]);
    assert_eq!(port(c.reserve(B, "y")), Ok(7001));
    c.exit(A);
    c.enter(B);
    assert_eq!(c.world.state.coordination().resolve("n2", "g"), Ok(vec!["10.0.0.2:7000".parse().unwrap()]));
}

#[test]
fn a_fence_evicts_the_processes_of_its_boot_for_good() {
    let mut c = Cluster::new();
    let (evicted, failed) = (Some(SessionDenial::Evicted("n2".into())), Some(SessionDenial::Failed("n2".into())));
    assert_eq!([c.open_session(20, "n2", Some(1)), c.open_session(21, "n2", None)], [None, None]);
    c.hold(B, Mode::Ex, Flags::NONE);
    [NodeChange::Fail, NodeChange::FinishFence].into_iter().for_each(|change| c.change(B.host, change));
    assert_eq!([c.open_session(22, "n2", Some(1)), c.open_session(23, "n2", Some(2))], [failed, None]);
    c.join("n2", 1);
    assert_eq!([20, 21, 22].map(|client| c.open_session(client, "n2", Some(1))), [evicted.clone(), evicted, None]);

    [NodeChange::Fence { is_powered_off: false }, NodeChange::FinishFence]
        .into_iter()
        .for_each(|step| c.change(B.host, step));
    c.join("n2", 3);
    let fenced = Some(SessionDenial::Fenced("n2".into()));
    assert_eq!([c.open_session(24, "n2", Some(3)), c.open_session(25, "n1", Some(1))], [fenced, None]);
}
