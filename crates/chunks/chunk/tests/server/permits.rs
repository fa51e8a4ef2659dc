//! The requests of a client with a scoped key wait for the leader's permit.

use crate::harness::*;
use host::node::{Effects, Node};
use types::*;
use wire::access::{AccessMsg, LeasePermit, Permit, Readable};
use wire::*;

const CS: u32 = 1025;
const CLIENT: Incarnation = Incarnation(500);

fn write(w: &mut World, seq: u64, epoch: LeaseEpoch) {
    let (kind, replica, flags, stable) = (WriteKind::Zero, ReplicaId(1), flags::MEMBER, Seq(seq - 1));
    let header = WriteHeader { kind, chunk: CHUNK, replica, session: S1, flags, length: BLOCK, ..Default::default() };
    let header = WriteHeader { epoch, seq: Seq(seq), stable, ..header };
    let (now, message) = (w.now, Msg::Write(WriteMsg { header, crcs: vec![], payload: Default::default() }));
    let mut fx = Effects::default();
    w.node(CS).scoped_message(now, CLIENT, "key", message, &mut fx);
    w.node(CS).settle(now, &mut fx);
    w.apply(CsId(CS), fx);
    w.pump();
}

/// Returns the id of the newest check, after making sure that the client has had no reply.
fn check(w: &mut World) -> u64 {
    let sent = w.take();
    assert!(sent.iter().all(|(_, to, _)| *to == LEADER), "{sent:?}");
    let ids = sent.into_iter().filter_map(|(.., message)| match message {
        Msg::Access(message) => {
            if let AccessMsg::Check { id, .. } = *message {
                Some(id)
            } else {
                None
            }
        }
        _ => None,
    });
    ids.max().expect("the server asks the leader")
}

fn answer(w: &mut World, id: u64, epoch: Option<LeaseEpoch>) {
    let (file, ver, session) = (InodeId(0), ViewVer(0), S1);
    let lease = epoch.map(|epoch| LeasePermit {
        file,
        session,
        epoch,
        ver,
        joiner: None,
        may_write: true,
        snapshots: 0..=0,
        size: 0,
    });
    let permits = vec![Permit { chunk: CHUNK, lease, readable: Readable::All }];
    w.deliver(LEADER, CS, AccessMsg::Permits { id, client: CLIENT, permits }.into());
}

fn last_ack(w: &mut World) -> (Seq, Option<Refusal>) {
    w.acks().pop().map(|ack| (ack.last, ack.refusal)).unwrap()
}

#[test]
fn held_writes_keep_their_order_and_survive_a_lost_check() {
    let mut w = World::new(&[CS]);
    (1..=3).for_each(|seq| write(&mut w, seq, ep(1)));
    let id = check(&mut w);
    w.run(ms(250));
    assert_eq!(check(&mut w), id);
    answer(&mut w, id, Some(ep(1)));
    assert_eq!(last_ack(&mut w), (Seq(3), None));
}

#[test]
fn an_answer_from_before_a_new_lease_does_not_refuse_it() {
    let mut w = World::new(&[CS]);
    write(&mut w, 1, ep(1));
    let first = check(&mut w);
    write(&mut w, 2, ep(2));
    answer(&mut w, first, Some(ep(1)));
    assert_eq!(last_ack(&mut w), (Seq(1), None));
    w.run(ms(250));
    let second = check(&mut w);
    answer(&mut w, second, Some(ep(2)));
    assert_eq!(last_ack(&mut w), (Seq(2), None));
}

#[test]
fn an_old_permit_serves_until_the_leader_withdraws_it() {
    let mut w = World::new(&[CS]);
    write(&mut w, 1, ep(1));
    let id = check(&mut w);
    answer(&mut w, id, Some(ep(1)));
    w.run(ms(60_000));
    write(&mut w, 2, ep(1));
    assert_eq!(last_ack(&mut w), (Seq(2), None));
    w.run(ms(250));
    let renewal = check(&mut w);
    answer(&mut w, renewal, None);
    write(&mut w, 3, ep(1));
    let id = check(&mut w);
    answer(&mut w, id, None);
    assert_eq!((last_ack(&mut w).1, w.replica(CS).last), (Some(Refusal::Fenced), Seq(2)));
}
