//! Tests of the chunk module in isolation from the namespace.

use super::*;
use crate::command::ViewChange;
use crate::kv::{Kv, MemoryKv};
use crate::outcome::{AllocError, ViewRefusal, ViewResult};
use types::{
    BootVerifier, ChunkId, CsId, Incarnation, InodeId, Layout, LeaseEpoch, Member, ReplicaId, Seq, View, ViewVer,
};

const F: InodeId = InodeId(9);
const SIZE: u64 = 1 << 40;

struct Fixture {
    kv: MemoryKv,
    x: Chunks,
    cs: Vec<CsId>,
    layout: Layout,
    index: u64,
}

fn registration(inc: u64, boot: u64, lost_memory: bool) -> Registration<'static> {
    Registration {
        incarnation: Incarnation(inc),
        boot: BootVerifier(boot),
        lost_memory,
        addr: "127.0.0.1:1",
        host: "h",
        capacity: 1,
        time: 0,
    }
}

fn m(cs: CsId, replica: u32) -> Member {
    Member::new(cs, ReplicaId(replica))
}

impl Fixture {
    fn new() -> Fixture {
        let mut kv = MemoryKv::default();
        let mut cs = Vec::new();
        for n in 0..5 {
            let id = new_server(&mut kv, n).unwrap();
            register(&mut kv, id, &registration(n + 1, n + 1, false)).unwrap();
            cs.push(id);
        }
        Fixture { kv, x: Chunks::default(), cs, layout: Layout { norm: 3, min: 2, ..Layout::default() }, index: 10 }
    }
    fn alloc(&mut self, index: u32, place: &[usize]) -> Result<(ChunkId, View), AllocError> {
        let place = place.iter().map(|i| self.cs[*i]).collect();
        let r = self.x.allocate(&mut self.kv, F, &self.layout, SIZE, &[(index, place)]);
        self.x.check(&self.kv).unwrap();
        r.map(|v| (v[0].1, v[0].2.clone()))
    }
    fn change(&mut self, chunk: ChunkId, ver: u32, change: ViewChange) -> ViewResult {
        self.index += 1;
        let before = get(&self.kv, chunk);
        let r = self.x.change_view(&mut self.kv, chunk, ViewVer(ver), &change, self.layout.min, self.index);
        self.x.check(&self.kv).unwrap();
        if !matches!(r, ViewResult::Ok(_)) {
            assert_eq!(get(&self.kv, chunk), before, "a rejected change must not modify the record");
        }
        r
    }
    fn tombstones_on(&self, cs: usize) -> Vec<(ChunkId, ReplicaId, u64)> {
        tombstones(&self.kv, self.cs[cs]).collect()
    }
}

fn ok(r: ViewResult) -> View {
    match r {
        ViewResult::Ok(v) => v,
        other => panic!("{other:?}"),
    }
}

#[test]
fn allocation_is_idempotent() {
    let mut d = Fixture::new();
    let (c, v) = d.alloc(7, &[0, 1, 2]).unwrap();
    assert_eq!((c, v.ver, v.joiner), (ChunkId(1), ViewVer(1), None));
    assert_eq!(v.members, [m(d.cs[0], 1), m(d.cs[1], 2), m(d.cs[2], 3)]);
    assert_eq!(d.alloc(7, &[3, 4]), Ok((c, v)), "an existing chunk is returned regardless of the placement");
    let (c2, v2) = d.alloc(0, &[3, 4]).unwrap();
    assert_eq!((c2, v2.members.len()), (ChunkId(2), 2));
    assert_eq!(file_chunks(&d.kv, F, 0).collect::<Vec<_>>(), [(0, c2), (7, c)]);
    assert_eq!(file_chunks(&d.kv, F, 1).collect::<Vec<_>>(), [(7, c)]);
    assert_eq!(record::last_index(&d.kv, F), Some(7));
    assert_eq!(record::last_index(&d.kv, InodeId(8)), None);
    assert_eq!(d.x.degraded().collect::<Vec<_>>(), [c2]);
    let r = get(&d.kv, c).unwrap();
    assert!(r.is_initial(ReplicaId(3)) && !r.is_initial(ReplicaId(4)) && !r.is_initial(ReplicaId::NONE));
}

#[test]
fn raised_min_follows_member_count() {
    let mut d = Fixture::new();
    d.layout = Layout { norm: 1, min: 1, ..d.layout };
    let (c, _) = d.alloc(0, &[0]).unwrap();
    let wants = |d: &Fixture| get(&d.kv, c).map(|r| (r.norm, r.min)).unwrap();
    d.layout = Layout { norm: 3, min: 2, ..d.layout };
    d.x.apply_layout(&mut d.kv, F, &d.layout, 1);
    assert_eq!(wants(&d), (3, 1), "min is capped at the member count");
    assert_eq!(d.x.degraded().collect::<Vec<_>>(), [c]);
    for (ver, cs) in [(1, 1), (3, 2)] {
        let joiner = ok(d.change(c, ver, ViewChange::JoinBegin(d.cs[cs]))).joiner.unwrap();
        ok(d.change(c, ver + 1, ViewChange::JoinCommit(joiner)));
        assert_eq!(wants(&d), (3, 2));
    }
    assert_eq!(d.x.degraded().len(), 0);
    d.layout = Layout { norm: 2, min: 1, ..d.layout };
    d.x.apply_layout(&mut d.kv, F, &d.layout, 1);
    assert_eq!((wants(&d), d.x.surplus().collect::<Vec<_>>()), ((2, 1), vec![c]));
    ok(d.change(c, 5, ViewChange::Drop(m(d.cs[0], 1))));
    ok(d.change(c, 6, ViewChange::Drop(m(d.cs[1], 2))));
    assert_eq!(wants(&d), (2, 1));
}

#[test]
fn placement_is_validated() {
    let mut d = Fixture::new();
    assert_eq!(d.alloc(0, &[0]), Err(AllocError::TooFew { have: 1, min: 2 }));
    assert_eq!(d.alloc(0, &[0, 1, 2, 3]), Err(AllocError::TooMany { have: 4, norm: 3 }));
    assert_eq!(d.alloc(0, &[0, 1, 0]), Err(AllocError::DuplicateServer(d.cs[0])));
    let limit = SIZE >> 26;
    assert_eq!(d.alloc(limit as u32, &[0, 1]), Err(AllocError::Index { index: limit as u32, limit }));
    let silent = new_server(&mut d.kv, 99).unwrap();
    d.cs.push(silent);
    assert_eq!(d.alloc(0, &[0, 5]), Err(AllocError::UnknownServer(silent)), "the server never registered");
    d.cs.push(CsId(4000));
    assert_eq!(d.alloc(0, &[0, 6]), Err(AllocError::UnknownServer(CsId(4000))));
    let both = [(0, vec![d.cs[0], d.cs[1]]), (1, vec![d.cs[0]])];
    let before = d.kv.rows();
    assert!(d.x.allocate(&mut d.kv, F, &d.layout, SIZE, &both).is_err());
    assert_eq!((d.kv.rows(), d.x.total()), (before, 0), "a failed allocation must change nothing");
    let coded = Layout { kind: types::LayoutKind::ErasureCoded, ..d.layout };
    assert_eq!(d.x.allocate(&mut d.kv, F, &coded, SIZE, &[]), Err(AllocError::NotReplicated));
    let twice = [(3, vec![d.cs[0], d.cs[1]]), (3, vec![d.cs[2], d.cs[3]])];
    let got = d.x.allocate(&mut d.kv, F, &d.layout, SIZE, &twice).unwrap();
    assert_eq!(got[0], got[1]);
}

#[test]
fn a_member_leaves_and_another_joins() {
    let mut d = Fixture::new();
    let (c, _) = d.alloc(0, &[0, 1, 2]).unwrap();
    let (a, b, e, f) = (d.cs[0], d.cs[1], d.cs[2], d.cs[3]);
    assert_eq!(d.change(ChunkId(99), 1, ViewChange::Drop(m(a, 1))), ViewResult::Gone);
    let no = d.change(c, 1, ViewChange::Drop(m(a, 2)));
    assert!(matches!(no, ViewResult::Refused(_, ViewRefusal::NotMember(_))));
    let v = ok(d.change(c, 1, ViewChange::Drop(m(a, 1))));
    assert_eq!((v.ver, v.members.clone()), (ViewVer(2), vec![m(b, 2), m(e, 3)]));
    assert_eq!(d.tombstones_on(0), [], "the old replica is kept while the chunk is degraded");
    assert!(crate::chunks::has_resync_base(&d.kv, a, c) && !crate::chunks::has_resync_base(&d.kv, f, c));
    assert_eq!(d.change(c, 1, ViewChange::Drop(m(b, 2))), ViewResult::Stale(v.clone()));
    assert_eq!(d.change(c, 2, ViewChange::Drop(m(b, 2))), ViewResult::BelowMin(v));
    assert!(matches!(d.change(c, 2, ViewChange::JoinBegin(b)), ViewResult::Refused(_, ViewRefusal::ServerTaken(_))));
    assert!(matches!(
        d.change(c, 2, ViewChange::JoinBegin(CsId(1))),
        ViewResult::Refused(_, ViewRefusal::UnknownServer(_))
    ));
    let v = ok(d.change(c, 2, ViewChange::JoinBegin(a)));
    assert_eq!((v.ver, v.joiner), (ViewVer(3), Some(m(a, 4))));
    assert_eq!(d.tombstones_on(0), [], "the old replica may be the resync base");
    assert_eq!(d.x.joining().collect::<Vec<_>>(), [c]);
    assert!(matches!(d.change(c, 3, ViewChange::JoinBegin(f)), ViewResult::Refused(_, ViewRefusal::HasJoiner(_))));
    let v = ok(d.change(c, 3, ViewChange::JoinCancel(m(a, 4))));
    assert_eq!(v.joiner, None);
    assert_eq!(d.tombstones_on(0), [], "the next join can resync from whichever replica is there");
    for (ver, id) in [(4, 5), (6, 6), (8, 7)] {
        ok(d.change(c, ver, ViewChange::JoinBegin(a)));
        ok(d.change(c, ver + 1, ViewChange::JoinCancel(m(a, id))));
    }
    assert_eq!(
        d.tombstones_on(0).iter().map(|g| g.1.0).collect::<Vec<_>>(),
        [1, 4, 5, 6, 7],
        "old replicas are deleted after repeated failed joins"
    );
    assert!(!crate::chunks::has_resync_base(&d.kv, a, c));
    let v = ok(d.change(c, 10, ViewChange::JoinBegin(a)));
    assert_eq!(v.joiner, Some(m(a, 8)), "replica ids are never reused");
    assert!(matches!(
        d.change(c, 11, ViewChange::JoinCommit(m(a, 4))),
        ViewResult::Refused(_, ViewRefusal::NotJoiner(_))
    ));
    let v = ok(d.change(c, 11, ViewChange::JoinCommit(m(a, 8))));
    assert_eq!(v.members, [m(b, 2), m(e, 3), m(a, 8)]);
    assert_eq!(d.tombstones_on(0), [], "the new replica has overwritten the old ones");
    assert_eq!((d.x.degraded().len(), d.x.joining().len(), d.x.by_server.count_on(a)), (0, 0, 1));
}

#[test]
fn replacements_need_minted_ids() {
    let mut d = Fixture::new();
    let (c, _) = d.alloc(0, &[0, 1]).unwrap();
    let (a, b, e) = (d.cs[0], d.cs[1], d.cs[2]);
    let swap = |drop: &[Member], add: &[Member]| ViewChange::Replace { drop: drop.to_vec(), add: add.to_vec() };
    let minted = |r: ViewResult| matches!(r, ViewResult::Refused(_, ViewRefusal::NotMinted(_)));
    assert!(minted(d.change(c, 1, swap(&[m(a, 1)], &[m(e, 3)]))));
    assert_eq!(d.x.mint_replica_ids(&mut d.kv, c, 3), Some(vec![ReplicaId(3), ReplicaId(4), ReplicaId(5)]));
    assert_eq!(d.x.mint_replica_ids(&mut d.kv, ChunkId(50), 3), None);
    assert!(minted(d.change(c, 1, swap(&[m(a, 1)], &[m(e, 6)]))));
    assert!(minted(d.change(c, 1, swap(&[m(a, 1)], &[m(e, 2)]))));
    assert!(matches!(d.change(c, 1, swap(&[m(a, 1)], &[])), ViewResult::BelowMin(_)));
    assert!(matches!(
        d.change(c, 1, swap(&[m(a, 1), m(a, 1)], &[m(e, 3)])),
        ViewResult::Refused(_, ViewRefusal::NotMember(_))
    ));
    assert!(matches!(
        d.change(c, 1, swap(&[m(a, 1)], &[m(b, 3)])),
        ViewResult::Refused(_, ViewRefusal::ServerTaken(_))
    ));
    assert!(minted(d.change(c, 1, swap(&[m(a, 1)], &[m(e, 3), m(a, 3)]))), "one id cannot be used for two replicas");
    let v = ok(d.change(c, 1, swap(&[m(a, 1)], &[m(e, 3), m(a, 4)])));
    assert_eq!(v.members, [m(b, 2), m(e, 3), m(a, 4)]);
    assert_eq!(d.tombstones_on(0), [], "the newer replica overwrote the old one");
    ok(d.change(c, 2, ViewChange::Drop(m(e, 3))));
    assert!(remove_tombstone(&mut d.kv, e, c, ReplicaId(3)) && !remove_tombstone(&mut d.kv, e, c, ReplicaId(3)));
    assert!(minted(d.change(c, 3, swap(&[], &[m(e, 3)]))), "a minted id can be used only once");
    let many = d.x.mint_replica_ids(&mut d.kv, c, MINT_MAX).unwrap();
    assert!(minted(d.change(c, 3, swap(&[], &[m(e, 5)]))), "old minted ids expire");
    ok(d.change(c, 3, swap(&[], &[m(e, many[9].0)])));
}

#[test]
fn reset_replaces_the_whole_view() {
    let mut d = Fixture::new();
    let (c, _) = d.alloc(0, &[0, 1]).unwrap();
    let (a, b, e, f) = (d.cs[0], d.cs[1], d.cs[2], d.cs[3]);
    ok(d.change(c, 1, ViewChange::JoinBegin(e)));
    d.x.mint_replica_ids(&mut d.kv, c, 3).unwrap();
    let crown = |s: &[Member]| ViewChange::Reset { survivors: s.to_vec() };
    assert!(matches!(
        d.change(c, 2, crown(&[m(f, 4), m(e, 5)])),
        ViewResult::Refused(_, ViewRefusal::NoSurvivorInView)
    ));
    assert!(matches!(d.change(c, 2, crown(&[m(a, 4)])), ViewResult::BelowMin(_)));
    let v = ok(d.change(c, 2, crown(&[m(a, 4), m(f, 5)])));
    assert_eq!((v.members, v.joiner), (vec![m(a, 4), m(f, 5)], None));
    assert_eq!(
        (d.tombstones_on(1), d.tombstones_on(2)),
        (vec![], vec![]),
        "old replicas are kept while the chunk is degraded"
    );
    let joiner = ok(d.change(c, 3, ViewChange::JoinBegin(b))).joiner.unwrap();
    ok(d.change(c, 4, ViewChange::JoinCommit(joiner)));
    assert_eq!(d.tombstones_on(1), [], "the newer replica overwrote the old one");
    assert_eq!(
        d.tombstones_on(2).iter().map(|g| g.1.0).collect::<Vec<_>>(),
        [3],
        "the joining replica also gets a tombstone"
    );
    assert_eq!(d.tombstones_on(0), []);
}

#[test]
fn freeing_a_file_adds_a_tombstone_for_every_replica() {
    let mut d = Fixture::new();
    let (c, _) = d.alloc(0, &[0, 1, 2]).unwrap();
    d.alloc(5, &[1, 2]).unwrap();
    ok(d.change(c, 1, ViewChange::JoinBegin(d.cs[3])));
    let loss =
        |chunk, epoch, last| Loss { chunk, epoch: LeaseEpoch(epoch), written: LeaseEpoch(4), last: Seq(last), time: 1 };
    assert!(record_loss(&mut d.kv, loss(c, 5, 100)) && record_loss(&mut d.kv, loss(c, 5, 120)));
    assert!(record_loss(&mut d.kv, loss(c, 7, 130)) && !record_loss(&mut d.kv, loss(ChunkId(77), 7, 130)));
    let seen: Vec<_> = losses(&d.kv, F).map(|l| (l.epoch.0, l.last.0)).collect();
    assert_eq!(seen, [(5, 120), (7, 130)], "one loss is stored per takeover");
    d.x.check(&d.kv).unwrap();
    assert_eq!(d.x.free_some(&mut d.kv, F, 0, 9, 42), 2);
    d.x.check(&d.kv).unwrap();
    assert_eq!((0..4).map(|i| d.tombstones_on(i).len()).collect::<Vec<_>>(), [1, 2, 2, 1]);
    assert!(d.tombstones_on(3).iter().all(|g| g.2 == 42));
    assert_eq!((d.x.total(), losses(&d.kv, F).count(), get(&d.kv, c)), (0, 0, None));
    assert_eq!(d.alloc(0, &[0, 1]).unwrap().0, ChunkId(3), "chunk ids are never reused");
}

#[test]
fn the_absent_mark_follows_lost_memory() {
    let mut d = Fixture::new();
    let cs = d.cs[0];
    let mark = |d: &mut Fixture, l: Registration<'_>| register(&mut d.kv, cs, &l).unwrap().0;
    assert_eq!(mark(&mut d, registration(1, 1, false)), 0);
    d.alloc(0, &[0, 1]).unwrap();
    assert_eq!(mark(&mut d, registration(100, 1, false)), 0, "a restart without a reboot keeps the mark");
    assert_eq!(mark(&mut d, registration(101, 2, false)), 1, "a reboot raises the mark");
    d.alloc(1, &[0, 1]).unwrap();
    assert_eq!(mark(&mut d, registration(101, 2, true)), 1, "a repeated registration keeps the mark");
    assert_eq!(mark(&mut d, registration(102, 2, true)), 2);
    assert_eq!(mark(&mut d, registration(103, 2, false)), 2);
    assert_eq!(register(&mut d.kv, CsId(9), &registration(1, 1, false)), None);
    assert_eq!(new_server(&mut d.kv, 0), Some(cs), "the same nonce yields the same id");
    assert_eq!(servers(&d.kv).next().unwrap().0, CsId(1025));
    d.x.check(&d.kv).unwrap();
}

#[test]
fn check_detects_corruption() {
    let broken = |f: &dyn Fn(&mut Fixture, ChunkId)| {
        let mut d = Fixture::new();
        let (c, _) = d.alloc(0, &[0, 1, 2]).unwrap();
        f(&mut d, c);
        Chunks::open(&d.kv).unwrap().check(&d.kv).unwrap_err()
    };
    let edit = |d: &mut Fixture, c: ChunkId, f: &dyn Fn(&mut ChunkRecord)| {
        let mut r = get(&d.kv, c).unwrap();
        f(&mut r);
        crate::table::put(&mut d.kv, &record::chunk_key(c), &r);
    };
    assert!(broken(&|d, c| edit(d, c, &|r| r.view.members.truncate(1))).contains("below min"));
    assert!(broken(&|d, c| edit(d, c, &|r| r.next_replica_id = 2)).contains("never allocated"));
    assert!(broken(&|d, c| edit(d, c, &|r| r.view.members[0] = m(r.view.members[0].cs, 2))).contains("twice"));
    assert!(broken(&|d, c| edit(d, c, &|r| r.index = 2)).contains("not mapped"));
    assert!(broken(&|d, c| d.x.add_tombstone(&mut d.kv, c, m(d.cs[0], 1), 1)).contains("tombstone"));
    assert!(broken(&|d, c| assert!(d.kv.delete(&record::chunk_key(c)))).contains("no matching chunk record"));
    let mut d = Fixture::new();
    d.alloc(0, &[0, 1]).unwrap();
    d.x = Chunks::default();
    assert!(d.x.check(&d.kv).unwrap_err().contains("index"));
}
