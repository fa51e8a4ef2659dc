//! Tests each replica rule with a case whose outcome changes when the rule is switched off.

use crate::leader_commands::*;
use crate::member::*;
use crate::read_leases::*;
use crate::rules::Rules;
use crate::state::{Joining, ReplicaState, ServerState};
use alloc::vec;
use types::*;
use wire::{RecordRange, Refusal, ReplicaRequest, WriteHeader};

fn ep(n: u64) -> LeaseEpoch {
    LeaseEpoch::new(Term(1), n)
}
/// Returns replica 3 of chunk 10 at record 5 under epoch 4, with `stable` at 3.
fn replica() -> ReplicaState {
    let mut c = ReplicaState::new(ChunkId(10), ReplicaId(3));
    for s in 1..=5 {
        let h = WriteHeader {
            seq: Seq(s),
            stable: Seq(s.saturating_sub(2).min(3)),
            epoch: ep(4),
            ver: ViewVer(2),
            session: SessionId(7),
            offset: 4096 * s as u32,
            length: 4096,
            ..WriteHeader::default()
        };
        c.apply_write(&h);
    }
    c
}
fn joiner(copied: bool) -> ReplicaState {
    ReplicaState { joining: Some(Joining { base: Seq(5), copied }), ..replica() }
}
fn req(epoch: u64, stable: u64) -> ReplicaRequest {
    ReplicaRequest {
        chunk: ChunkId(10),
        replica: ReplicaId(3),
        member: true,
        session: SessionId(7),
        epoch: ep(epoch),
        ver: ViewVer(2),
        degraded: false,
        stable: Seq(stable),
        flushed: Seq(0),
        stamp: 1,
    }
}
fn admit_with(rules: &Rules, c: Option<&ReplicaState>, r: &ReplicaRequest, a: Access) -> Result<Verdict, Refusal> {
    let server = ServerState { absent_mark: ChunkId(5), ..ServerState::default() };
    ReplicaContext { rules, server: &server, replica: c, resyncing: true, reconciled: true }.admit(r, a)
}
fn admit(c: &ReplicaState, r: &ReplicaRequest, a: Access) -> Result<Verdict, Refusal> {
    admit_with(&Rules::ALL, Some(c), r, a)
}
/// Asserts that the request is refused with the rule on and served with it off.
fn assert_rule_refuses(name: &str, c: &ReplicaState, r: &ReplicaRequest, a: Access, refusal: Refusal) {
    assert_eq!(admit(c, r, a).unwrap_err(), refusal, "{name}");
    assert!(admit_with(&Rules::without(name).unwrap(), Some(c), r, a).is_ok(), "{name} off");
}
const W6: Access = Access::Write { seq: Seq(6) };

#[test]
fn lower_epochs_are_refused() {
    for a in [W6, Access::Read, Access::PeerRead, Access::ReadLease, Access::Stable, Access::State] {
        assert_rule_refuses("epochs", &replica(), &req(3, 3), a, Refusal::Fenced);
        assert!(admit(&replica(), &req(4, 3), a).is_ok());
    }
}
#[test]
fn higher_epoch_requires_stable_to_equal_last() {
    for a in [W6, Access::Read, Access::PeerRead, Access::ReadLease, Access::Stable, Access::Flush] {
        for stable in [3, 4, 6] {
            assert_rule_refuses("stable_equals_last", &replica(), &req(5, stable), a, Refusal::Diverged);
        }
        assert!(admit(&replica(), &req(5, 5), a).is_ok());
    }
    assert!(admit(&replica(), &req(5, 0), Access::State).is_ok(), "state queries are exempt");
    assert_eq!(
        admit(&replica(), &req(4, 6), Access::Read),
        Err(Refusal::Diverged),
        "the replica lacks a stable record"
    );
}
#[test]
fn requests_for_another_replica_id_are_refused() {
    let r = ReplicaRequest { replica: ReplicaId(2), ..req(4, 3) };
    assert_rule_refuses("replica_ids", &replica(), &r, Access::Read, Refusal::NoReplica);
    let initial = ReplicaRequest { replica: ReplicaId::NONE, ..req(4, 0) };
    assert_eq!(admit(&replica(), &initial, Access::Write { seq: Seq(1) }), Err(Refusal::NoReplica));
}
#[test]
fn unclean_replicas_serve_nothing() {
    let c = ReplicaState { unclean: true, ..replica() };
    for a in [W6, Access::Read, Access::ReadLease, Access::PeerRead, Access::State, Access::Flush] {
        assert_rule_refuses("unclean", &c, &req(4, 3), a, Refusal::Unclean);
    }
}
#[test]
fn records_enter_without_gaps() {
    let act = |c: &ReplicaState, seq| admit(c, &req(4, 3), Access::Write { seq: Seq(seq) }).unwrap().act;
    assert_eq!(act(&replica(), 6), Act::Apply { skips: false });
    assert_eq!([act(&replica(), 5), act(&replica(), 7), act(&replica(), 1)], [Act::Repeat; 3]);
    let off = Rules::without("no_gaps").unwrap();
    let v = admit_with(&off, Some(&replica()), &req(4, 3), Access::Write { seq: Seq(7) }).unwrap();
    assert_eq!(v.act, Act::Apply { skips: true });
}
#[test]
fn records_beyond_the_tail_limit_are_not_applied() {
    let mut c = replica();
    for s in 6..=259 {
        c.apply_write(&WriteHeader { seq: Seq(s), epoch: ep(4), length: 4096, ..WriteHeader::default() });
    }
    assert_eq!(c.tail.len(), 256);
    let act = |r: ReplicaRequest| admit(&c, &r, Access::Write { seq: Seq(260) }).unwrap().act;
    assert_eq!(act(req(4, 3)), Act::Repeat);
    assert_eq!(act(req(4, 4)), Act::Apply { skips: false }, "advancing `stable` frees space in the tail");
}
#[test]
fn blocked_sessions_and_those_below_low_water_are_refused() {
    let mut server = ServerState::default();
    server.blocked.insert(SessionId(7), ep(9));
    let c = replica();
    let rules = Rules::ALL;
    let ask = |server: &ServerState, r: &ReplicaRequest| {
        ReplicaContext { rules: &rules, server, replica: Some(&c), resyncing: false, reconciled: true }
            .admit(r, Access::Read)
    };
    assert_eq!(ask(&server, &req(40, 5)), Err(Refusal::Fenced), "a blocked session is refused under any epoch");
    assert!(ask(&server, &ReplicaRequest { session: SessionId(8), ..req(4, 3) }).is_ok());
    assert!(store_watermarks(&mut server, &[], SessionId(9), ChunkId(4)));
    assert!(server.blocked.is_empty(), "the low-water mark replaces the entry");
    assert_eq!(ask(&server, &ReplicaRequest { session: SessionId(8), ..req(4, 3) }), Err(Refusal::Fenced));
    assert!(ask(&server, &ReplicaRequest { session: SessionId::GROUP, ..req(4, 3) }).is_ok());
    assert!(!store_watermarks(&mut server, &[], SessionId(2), ChunkId(1)), "watermarks never decrease");
}
#[test]
fn ended_sessions_replace_entries_and_never_return() {
    let ended = |below, except: &[u64]| wire::server::EndedSessions {
        below: SessionId(below),
        except: except.iter().copied().map(SessionId).collect(),
    };
    let mut server = ServerState::default();
    server.blocked.extend([(SessionId(3), ep(1)), (SessionId(4), ep(2))]);
    server.fenced.extend([(SessionId::NONE, ep(3)), (SessionId(2), ep(4)), (SessionId(5), ep(5))]);
    assert!(store_ended(&Rules::ALL, &mut server, &ended(7, &[2, 4])));
    assert_eq!(server.blocked.keys().collect::<Vec<_>>(), [&SessionId(4)]);
    assert_eq!(server.fenced.keys().collect::<Vec<_>>(), [&SessionId::NONE, &SessionId(2)]);
    assert!(!store_ended(&Rules::ALL, &mut server, &ended(6, &[2, 3, 4, 5])), "a delayed older message");
    assert!(!store_ended(&Rules::ALL, &mut server, &ended(9, &[2, 4, 8])), "no entry is replaced");
    let served: Vec<u64> = (1..=9).filter(|s| !is_blocked(&server, SessionId(*s))).collect();
    assert_eq!(served, [2, 8, 9]);
}
#[test]
fn stale_views_are_refused() {
    let r = ReplicaRequest { ver: ViewVer(1), ..req(4, 3) };
    assert_eq!(admit(&replica(), &r, W6), Err(Refusal::StaleView));
    assert_eq!(admit(&replica(), &r, Access::Read), Err(Refusal::StaleView));
    assert!(admit(&replica(), &r, Access::ReadLease).is_ok(), "only reads and writes check the view version");
}
#[test]
fn joining_replica_accepts_writes_of_its_epoch_and_no_reads() {
    let r = ReplicaRequest { member: false, ..req(4, 5) };
    assert_eq!(admit(&joiner(false), &r, W6).unwrap().act, Act::Apply { skips: false });
    let later = ReplicaRequest { epoch: ep(5), ..r };
    assert_eq!(admit(&joiner(false), &later, W6), Err(Refusal::Joining));
    for c in [joiner(false), joiner(true)] {
        assert_eq!(admit(&c, &r, Access::Read), Err(Refusal::Joining));
        assert_eq!(admit(&c, &r, Access::ReadLease), Err(Refusal::Joining));
        assert_eq!(admit(&c, &r, Access::PeerRead), Err(Refusal::Joining));
    }
    assert_eq!(
        admit(&joiner(false), &req(4, 5), Access::Read),
        Err(Refusal::Joining),
        "addressed as a member, but the resync is incomplete"
    );
    let v = admit(&joiner(true), &req(4, 5), Access::Read).unwrap();
    assert!(v.becomes_member && v.grants_read_lease);
    assert!(admit(&joiner(true), &req(3, 5), Access::Read).is_err(), "an older epoch cannot complete the join");
}
#[test]
fn partial_replica_of_an_earlier_incarnation_is_invalid() {
    let c = joiner(false);
    let (rules, server) = (Rules::ALL, ServerState::default());
    let context =
        ReplicaContext { rules: &rules, server: &server, replica: Some(&c), resyncing: false, reconciled: true };
    let r = ReplicaRequest { member: false, ..req(4, 5) };
    assert_eq!(context.admit(&r, W6), Err(Refusal::NoReplica));
    assert_eq!(context.check_join_start(&r, Seq(5)), Err(Refusal::NoReplica));
    assert_eq!(context.check_pull(&r), Err(Refusal::NoReplica));
    assert!(!context.accepts_resync_data(ReplicaId(3), ep(4)));
    let filling = ReplicaContext { resyncing: true, ..context };
    assert_eq!(filling.check_join_start(&r, Seq(5)), Ok(JoinVerdict::Known));
    assert!(filling.accepts_resync_data(ReplicaId(3), ep(4)));
    assert!(!filling.accepts_resync_data(ReplicaId(4), ep(4)) && !filling.accepts_resync_data(ReplicaId(3), ep(5)));
    let off = Rules::without("replica_ids").unwrap();
    assert!(ReplicaContext { rules: &off, ..filling }.accepts_resync_data(ReplicaId(4), ep(4)));
}
#[test]
fn absent_replicas() {
    let first = Access::Write { seq: Seq(1) };
    let v = admit_with(&Rules::ALL, None, &req(4, 0), first).unwrap();
    assert!(v.create && v.act == Act::Apply { skips: false });
    assert_eq!(admit_with(&Rules::ALL, None, &req(4, 0), Access::Write { seq: Seq(2) }), Err(Refusal::NoReplica));
    assert_eq!(admit_with(&Rules::ALL, None, &req(4, 1), Access::Read), Err(Refusal::NoReplica));
    assert!(admit_with(&Rules::ALL, None, &req(4, 7), Access::State).unwrap().create);
    let old = ReplicaRequest { chunk: ChunkId(5), ..req(4, 0) };
    assert_eq!(admit_with(&Rules::ALL, None, &old, first), Err(Refusal::Unclean));
    assert!(admit_with(&Rules::without("absent_is_lost").unwrap(), None, &old, first).is_ok());
    let (rules, server) = (Rules::ALL, ServerState::default());
    let context = ReplicaContext { rules: &rules, server: &server, replica: None, resyncing: false, reconciled: false };
    assert_eq!(context.admit(&req(4, 0), first), Err(Refusal::Starting));
    assert_eq!(context.check_fence(ChunkId(10), ep(9), ReplicaId(1), true), FenceVerdict::Ignore);
}
#[test]
fn joins_never_return_to_an_older_id_or_epoch() {
    let c = replica();
    let (rules, server) = (Rules::ALL, ServerState::default());
    let context =
        ReplicaContext { rules: &rules, server: &server, replica: Some(&c), resyncing: false, reconciled: true };
    let start = |replica, epoch| {
        context.check_join_start(&ReplicaRequest { replica: ReplicaId(replica), ..req(epoch, 9) }, Seq(9))
    };
    assert_eq!(start(3, 5), Err(Refusal::NoReplica));
    assert_eq!(start(2, 5), Err(Refusal::NoReplica));
    assert_eq!(start(4, 3), Err(Refusal::Fenced));
    let Ok(JoinVerdict::Fresh(s)) = start(4, 5) else { panic!() };
    assert_eq!((s.replica, s.last, s.stable, s.promised, s.written), (ReplicaId(4), Seq(9), Seq(9), ep(5), ep(5)));
    assert_eq!(s.joining, Some(Joining { base: Seq(9), copied: false }));
}
#[test]
fn fences() {
    let server = ServerState { absent_mark: ChunkId(5), ..ServerState::default() };
    let fence =
        |c: Option<&ReplicaState>, chunk, epoch, replica, initial| {
            let rules = Rules::ALL;
            ReplicaContext { rules: &rules, server: &server, replica: c, resyncing: false, reconciled: true }
                .check_fence(ChunkId(chunk), ep(epoch), ReplicaId(replica), initial)
        };
    let c = replica();
    let FenceVerdict::Store(s) = fence(Some(&c), 10, 9, 3, true) else { panic!() };
    assert_eq!(s, ReplicaState { promised: ep(9), ..replica() });
    assert_eq!(fence(Some(&c), 10, 3, 3, true), FenceVerdict::Ignore);
    assert_eq!(fence(Some(&c), 10, 4, 3, true), FenceVerdict::Known);
    let bad = ReplicaState { unclean: true, ..replica() };
    assert!(matches!(fence(Some(&bad), 10, 3, 3, true), FenceVerdict::Report(r) if r.unclean));
    assert!(
        matches!(fence(Some(&c), 10, 9, 4, false), FenceVerdict::Report(r) if r.unclean && r.replica == ReplicaId(4))
    );
    assert!(matches!(fence(None, 10, 9, 4, false), FenceVerdict::Report(r) if r.unclean && r.replica == ReplicaId(4)));
    assert!(matches!(fence(None, 5, 9, 4, true), FenceVerdict::Report(r) if r.unclean));
    assert!(
        matches!(fence(None, 6, 9, 4, true), FenceVerdict::Store(s) if s.promised == ep(9) && s.replica == ReplicaId(4))
    );
}
#[test]
fn merges_are_accepted_only_under_the_promised_epoch() {
    let rules = Rules::ALL;
    let server = ServerState::default();
    let w = Member::new(CsId(2), ReplicaId(8));
    let judge = |c: &ReplicaState, epoch, replica, winner, last, ranges: &[(u32, u32)]| {
        ReplicaContext { rules: &rules, server: &server, replica: Some(c), resyncing: false, reconciled: true }
            .check_converge(CsId(1), ep(epoch), ReplicaId(replica), winner, Seq(last), ranges)
    };
    let c = ReplicaState { promised: ep(9), ..replica() };
    let r = [(4096 * 4, 8192)];
    assert_eq!(judge(&c, 9, 3, w, 7, &r), ConvergeVerdict::Pull);
    assert_eq!(judge(&c, 8, 3, w, 7, &r), ConvergeVerdict::Ignore);
    assert_eq!(judge(&c, 10, 3, w, 7, &r), ConvergeVerdict::Fail);
    assert_eq!(judge(&c, 9, 4, w, 7, &r), ConvergeVerdict::Fail);
    assert_eq!(judge(&ReplicaState { unclean: true, ..c.clone() }, 9, 3, w, 7, &r), ConvergeVerdict::Fail);
    assert_eq!(judge(&c, 9, 3, Member::new(CsId(1), ReplicaId(3)), 5, &r), ConvergeVerdict::Keep);
    assert_eq!(judge(&c, 9, 3, w, 7, &[]), ConvergeVerdict::Fail, "a replica cannot advance without ranges to pull");
    let s = state_after_merge(&Rules::ALL, &c, ep(9), Seq(7), &r, &[]);
    assert_eq!((s.last, s.stable, s.written, s.promised), (Seq(7), Seq(3), ep(9), ep(9)));
    assert_eq!(s.tail, vec![RecordRange { seq: Seq(7), offset: 4096 * 4, length: 8192 }]);
    assert_eq!(judge(&s, 9, 3, w, 7, &r), ConvergeVerdict::Done);
    let mut later = s.clone();
    later.advance_watermarks(Seq(7), Seq(0));
    assert!(later.tail.is_empty(), "the next holder's `stable` empties it");
}
#[test]
fn replacements_destroy_only_what_they_name() {
    let (rules, server) = (Rules::ALL, ServerState::default());
    let source = Member::new(CsId(2), ReplicaId(8));
    let judge =
        |c: Option<&ReplicaState>, epoch, replica, supersedes, source| {
            ReplicaContext { rules: &rules, server: &server, replica: c, resyncing: false, reconciled: true }
                .check_replace(ChunkId(10), CsId(1), ep(epoch), ReplicaId(replica), ReplicaId(supersedes), source)
        };
    let c = replica();
    assert_eq!(judge(Some(&c), 9, 9, 0, source), ReplaceVerdict::Fail);
    assert_eq!(judge(Some(&c), 9, 9, 2, source), ReplaceVerdict::Fail);
    assert_eq!(judge(Some(&c), 3, 9, 3, source), ReplaceVerdict::Ignore);
    assert_eq!(judge(Some(&c), 9, 2, 3, source), ReplaceVerdict::Ignore);
    assert!(
        matches!(judge(Some(&c), 9, 9, 3, source), ReplaceVerdict::Rebuild(s) if s.replica == ReplicaId(9) && s.last == Seq(0))
    );
    assert!(matches!(judge(None, 9, 9, 0, source), ReplaceVerdict::Rebuild(_)));
    let bad = ReplicaState { unclean: true, ..replica() };
    let own = Member::new(CsId(1), ReplicaId(3));
    let ReplaceVerdict::Adopt(s) = judge(Some(&bad), 9, 9, 3, own) else { panic!() };
    assert_eq!((s.replica, s.unclean, s.last, s.written, s.promised), (ReplicaId(9), false, Seq(5), ep(4), ep(9)));
    assert_eq!(judge(Some(&s), 9, 9, 3, own), ReplaceVerdict::Done);
    let (if_intact, corrupt) = (Member::new(CsId(1), ReplicaId(9)), ReplicaState { corrupt: true, ..bad.clone() });
    assert_eq!(judge(Some(&bad), 9, 9, 3, if_intact), ReplaceVerdict::Adopt(s));
    for (stored, supersedes) in [(Some(&corrupt), 3), (Some(&bad), 4), (None, 3)] {
        assert_eq!(judge(stored, 9, 9, supersedes, if_intact), ReplaceVerdict::Fail);
    }
    let has_base = |c: &ReplicaState| matches!(judge(Some(c), 9, 9, 3, source), ReplaceVerdict::Rebuild(s) if s.resync_base.is_some());
    assert!(has_base(&bad) && !has_base(&corrupt));
    let r = state_after_replace(ReplicaId(9), ep(9), &report(&replica()));
    assert_eq!((r.last, r.stable, r.written, r.tail.len()), (Seq(5), Seq(3), ep(4), 2));
}
#[test]
fn fences_wait_for_read_leases() {
    let ms = Nanos::from_millis;
    let (s, t) = (SessionId(1), SessionId(2));
    let mut server = ServerState::default();
    let mut p = ReadLeases::new(ms(1000), &Rules::ALL);
    assert_eq!(
        p.fence_reply_time(s, &Rules::ALL),
        ms(1560),
        "the previous incarnation may have granted read leases until it stopped"
    );
    assert_eq!(
        ReadLeases::new(ms(1000), &Rules::without("restart_waits").unwrap()).fence_reply_time(s, &Rules::ALL),
        ms(0)
    );
    assert_eq!(p.grant(ms(2000), s, &server), LeaseEpoch::NONE);
    assert_eq!((p.fence_reply_time(s, &Rules::ALL), p.fence_reply_time(t, &Rules::ALL)), (ms(2560), ms(1560)));
    p.grant(ms(2100), t, &server);
    assert_eq!(
        p.fence_reply_time(SessionId::NONE, &Rules::ALL),
        ms(2660),
        "a fence against all sessions waits for the latest read lease"
    );
    assert_eq!(p.fence_reply_time(s, &Rules::without("fence_waits").unwrap()), ms(1560));
    assert!(store_fence(&mut server, s, ep(5)) && !store_fence(&mut server, s, ep(4)));
    assert_eq!((p.grant(ms(2200), s, &server), p.grant(ms(2200), t, &server)), (ep(5), LeaseEpoch::NONE));
    store_fence(&mut server, SessionId::NONE, ep(6));
    assert_eq!((p.grant(ms(2200), s, &server), p.grant(ms(2200), t, &server)), (ep(6), ep(6)));
    p.prune(ms(2760));
    assert_eq!(p.fence_reply_time(s, &Rules::ALL), ms(1560));
}
#[test]
fn ranges_are_joined_and_bounded() {
    let r = |offset, length| RecordRange { seq: Seq(1), offset, length };
    assert_eq!(union(&[r(8192, 4096), r(0, 8192), r(4096, 4096)], 1 << 24), Some(vec![(0, 12288)]));
    assert_eq!(union(&[r(0, 4096), r(8192, 4096)], 1 << 24), Some(vec![(0, 4096), (8192, 4096)]));
    assert_eq!(union(&[r(0, 8192)], 4096), None);
    assert_eq!(union(&[r(1, 4096)], 1 << 24), None);
    assert_eq!(union(&[r(u32::MAX - 4095, 4096)], 1 << 40), None);
    assert_eq!(union(&[r(0, 0)], 1 << 24), None);
}
