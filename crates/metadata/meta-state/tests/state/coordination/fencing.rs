//! Which storage clients a node fence keeps out.

use super::*;
use meta_state::Outcome;
use types::LeaseEpoch;
use wire::coordination::{Origin, SessionDenial};

fn origin(boot: u128) -> Origin {
    Origin { name: "n2".into(), boot: Some(BootId(boot)) }
}

#[test]
fn a_client_from_before_a_fence_stays_out_even_if_its_session_was_retired_or_another_boot_joins() {
    let mut c = Cluster::new();
    let [frozen, live, rebooted] = [(1, 1), (2, 1), (3, 2)].map(|(client, boot)| (Incarnation(client), origin(boot)));
    let [session, ..] = [&frozen, &live, &rebooted].map(|(client, origin)| {
        let open = Command::OpenSessionFrom { incarnation: *client, may_cache: false, origin: origin.clone(), time: 1 };
        let Outcome::Session(Ok(session)) = c.world.apply(open) else { panic!("no session") };
        session
    });
    c.world.apply(Command::BlockSession { session, epoch: LeaseEpoch(1), time: 1 });
    c.world.apply(Command::SettleSession { session });
    c.world.apply(Command::RetireSessions { sessions: vec![session] });
    let denial =
        |c: &Cluster, (client, origin): &(Incarnation, Origin)| c.world.state.coordination().denial(*client, origin);
    assert!(c.world.state.session(session).is_none() && denial(&c, &frozen).is_none());

    c.hold(B, Mode::Ex, Flags::NONE);
    [NodeChange::Fail, NodeChange::FinishFence].into_iter().for_each(|change| c.change(B.host, change));
    let new = (Incarnation(4), origin(1));
    assert_eq!([&new, &rebooted].map(|client| denial(&c, client)), [Some(SessionDenial::Failed("n2".into())), None]);
    c.join("n2", 2);
    let evicted = || Some(SessionDenial::Evicted("n2".into()));
    assert_eq!([&frozen, &live, &new].map(|client| denial(&c, client)), [evicted(), evicted(), None]);
}
