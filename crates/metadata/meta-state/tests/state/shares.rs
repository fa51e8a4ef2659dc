//! The grace period of an NFS share: who gets a lock below it after its server has stopped.

use crate::world::{World, create, new};
use meta_state::{Command, Outcome, ROOT, Refused, RestoreRequest, State, Ticket};
use types::rng::Rng;
use types::{InodeId, LeaseEpoch, MdsId, SessionId, Term};
use wire::file_shares::{Grace, ShareOp, ShareStatus};
use wire::locks::{Lock, LockFamily, LockKind, LockOwner, LockResult, TO_END};
use wire::names::{MetaError, MetaOp, MetaOutcome};

const NAME: &str = "data";

/// A share of `/data`, whose mount has locked `/data/sub/locked`.
pub struct Shared {
    pub w: World,
    directory: InodeId,
    locked: InodeId,
    /// Another file in the share, and one outside it.
    free: InodeId,
    outside: InodeId,
    pub server: SessionId,
    /// The mount of another host.
    other: SessionId,
}

fn ino_of(outcome: Result<MetaOutcome, MetaError>) -> InodeId {
    let Ok(MetaOutcome::Attr { attr, .. }) = outcome else { panic!("{outcome:?}") };
    attr.ino
}

fn file_in(w: &mut World, directory: InodeId, name: &str) -> InodeId {
    let mut op = create(name, None);
    if let MetaOp::Create { parent, .. } = &mut op {
        *parent = directory;
    }
    ino_of(w.op(op))
}

impl Shared {
    pub fn new() -> Shared {
        let mut w = World::new();
        w.apply(Command::FeatureLevel { level: 16 });
        let directory = ino_of(w.op(MetaOp::Mkdir { parent: ROOT, name: NAME.into(), new: new() }));
        let sub = ino_of(w.op(MetaOp::Mkdir { parent: directory, name: "sub".into(), new: new() }));
        let (locked, free, outside) =
            (file_in(&mut w, sub, "locked"), file_in(&mut w, directory, "free"), w.file("x", None));
        let (server, other) = (SessionId::NONE, w.open(2));
        let mut s = Shared { w, directory, locked, free, outside, server, other };
        s.start_server();
        assert_eq!(s.lock(s.server, locked, None), LockResult::Held);
        s
    }

    fn op(&mut self, session: SessionId, op: MetaOp) -> Result<MetaOutcome, MetaError> {
        let own = std::mem::replace(&mut self.w.session, session);
        let result = self.w.op(op);
        self.w.session = own;
        result
    }

    fn serve(&mut self, name: &str) -> SessionId {
        let session = self.w.open(100 + self.w.index);
        self.op(session, ShareOp::Serve { name: name.into(), directory: self.directory }.into()).unwrap();
        session
    }

    fn start_server(&mut self) {
        self.server = self.serve(NAME);
    }

    fn request(&mut self, session: SessionId, ino: InodeId, family: LockFamily, wait: Option<u64>) -> LockResult {
        let lock = Lock { owner: LockOwner { session, key: 1 }, kind: LockKind::Write, start: 0, end: TO_END, pid: 1 };
        let Ok(MetaOutcome::Lock(result)) = self.op(session, MetaOp::Lock { ino, family, lock, wait }) else {
            panic!()
        };
        result
    }

    fn lock(&mut self, session: SessionId, ino: InodeId, wait: Option<u64>) -> LockResult {
        self.request(session, ino, LockFamily::Bytes, wait)
    }

    fn unlock(&mut self, session: SessionId, ino: InodeId) {
        let owner = LockOwner { session, key: 1 };
        self.op(session, MetaOp::Unlock { ino, family: LockFamily::Bytes, owner, start: 0, end: TO_END }).unwrap();
    }

    fn is_barred(&mut self, ino: InodeId) -> bool {
        matches!(self.lock(self.other, ino, None), LockResult::Busy(_))
    }

    pub fn fence(&mut self, session: SessionId) {
        assert_eq!(
            self.w.apply(Command::BlockSession { session, epoch: LeaseEpoch::default(), time: 5 }),
            Outcome::Done
        );
    }

    fn end_grace(&mut self, server: SessionId) -> Result<MetaOutcome, MetaError> {
        self.w.op(ShareOp::EndGrace { name: NAME.into(), server }.into())
    }

    fn period(&self) -> u64 {
        self.w.state.grace_periods().find(|(name, _)| *name == NAME).unwrap().1
    }

    fn expire(&mut self, period: u64) {
        self.w.apply(Command::ExpireGrace { share: NAME.into(), period, time: 6 });
    }

    fn status(&self) -> ShareStatus {
        status_in(&self.w.state)
    }
}

pub fn status_in(state: &State) -> ShareStatus {
    let Ok(MetaOutcome::Share(status)) = state.query(&ShareOp::Status { name: NAME.into() }.into()) else { panic!() };
    status
}

#[test]
fn a_fence_starts_the_grace_period_and_only_the_next_server_gets_locks() {
    let mut s = Shared::new();
    assert_eq!(s.lock(s.other, s.locked, Some(7)), LockResult::Waits);
    s.fence(s.server);
    assert_eq!((s.status(), s.w.state.take_granted()), (ShareStatus { server: None, grace: Grace::Active }, vec![]));
    assert!(s.is_barred(s.locked) && s.is_barred(s.free) && !s.is_barred(s.directory) && !s.is_barred(s.outside));
    assert!(matches!(s.request(s.other, s.free, LockFamily::Whole, None), LockResult::Busy(_)));
    assert_eq!(s.lock(s.other, s.free, Some(8)), LockResult::Waits);

    let failed = s.server;
    s.start_server();
    assert_eq!(s.lock(s.server, s.locked, None), LockResult::Held);
    assert_eq!(s.end_grace(failed), Err(MetaError::NotFound));
    assert_eq!(s.w.state.take_granted(), []);
    s.end_grace(s.server).unwrap();
    assert_eq!(s.w.state.take_granted(), [Ticket { session: s.other, number: 8 }]);
    s.unlock(s.server, s.locked);
    assert_eq!(s.w.state.take_granted(), [Ticket { session: s.other, number: 7 }]);
}

#[test]
fn a_server_that_stops_releases_its_locks_into_the_grace_period() {
    let mut s = Shared::new();
    assert_eq!(s.lock(s.other, s.locked, Some(7)), LockResult::Waits);
    s.w.op(ShareOp::BeginGrace { name: NAME.into(), server: s.server }.into()).unwrap();
    s.unlock(s.server, s.locked);
    assert_eq!(s.end_grace(s.server), Err(MetaError::NotFound), "a late message must not end the new period");
    s.w.apply(Command::CloseSession { session: s.server, time: 5 });
    assert!(s.w.state.take_granted().is_empty() && s.is_barred(s.locked));
    s.w.op(ShareOp::Remove { name: NAME.into() }.into()).unwrap();
    assert_eq!(s.w.state.take_granted(), [Ticket { session: s.other, number: 7 }]);
}

#[test]
fn a_new_server_takes_over_from_a_mount_whose_session_has_not_ended() {
    let mut s = Shared::new();
    let killed = s.server;
    assert_eq!(s.lock(s.other, s.locked, Some(7)), LockResult::Waits);
    s.start_server();
    assert!(matches!(s.lock(killed, s.locked, None), LockResult::Busy(_)));
    assert_eq!(s.lock(s.server, s.locked, None), LockResult::Held);
    s.end_grace(s.server).unwrap();
    s.fence(killed);
    assert_eq!(s.status(), ShareStatus { server: Some(s.server), grace: Grace::Ended });
}

#[test]
fn a_locked_file_with_a_link_outside_the_share_is_covered() {
    let mut s = Shared::new();
    s.w.op(MetaOp::Link { ino: s.locked, parent: ROOT, name: "link".into() }).unwrap();
    s.fence(s.server);
    assert!(s.is_barred(s.locked));
}

#[test]
fn shares_of_one_directory_that_fail_together_both_reclaim() {
    let mut s = Shared::new();
    let second = s.serve("second");
    s.fence(s.server);
    assert!(matches!(s.lock(second, s.locked, None), LockResult::Busy(_)), "a healthy share is like any other host");
    s.fence(second);
    s.start_server();
    assert_eq!(s.lock(s.server, s.locked, None), LockResult::Held);
    s.end_grace(s.server).unwrap();
    assert!(matches!(s.lock(s.server, s.free, None), LockResult::Busy(_)));
    let second = s.serve("second");
    assert_eq!(s.lock(second, s.free, None), LockResult::Held);
}

#[test]
fn after_an_expiry_clients_reclaim_only_if_no_other_host_has_asked() {
    let mut s = Shared::new();
    s.fence(s.server);
    s.expire(s.period());
    assert!(!s.is_barred(s.outside) && s.status().grace == Grace::Expired);
    s.start_server();
    assert!(s.is_barred(s.locked) && s.status().grace == Grace::Active);

    s.fence(s.server);
    s.expire(s.period());
    assert!(!s.is_barred(s.locked) && s.status().grace == Grace::Forfeited);
    s.start_server();
    assert!(!s.is_barred(s.free) && s.status().grace == Grace::Forfeited);
    s.end_grace(s.server).unwrap();
    assert_eq!(s.status().grace, Grace::Ended);
}

#[test]
fn a_server_that_keeps_failing_does_not_block_a_waiter_for_ever() {
    let mut s = Shared::new();
    assert_eq!(s.lock(s.other, s.locked, Some(7)), LockResult::Waits);
    s.fence(s.server);
    let mut periods = vec![s.period()];
    for _ in 0..6 {
        s.start_server();
        s.fence(s.server);
        periods.push(s.period());
    }
    assert_eq!(periods, [1, 2, 3, 4, 4, 4, 4]);
    s.expire(3);
    assert_eq!(s.w.state.take_granted(), [], "the period has been extended since");
    s.expire(4);
    assert_eq!(s.w.state.take_granted(), [Ticket { session: s.other, number: 7 }]);
    assert_eq!(s.status().grace, Grace::Forfeited);
}

#[test]
fn a_share_contains_a_file_while_any_link_is_below_it() {
    let mut s = Shared::new();
    let (directory, ino) = (s.directory, s.free);
    let mut is_contained_after = |op| {
        s.w.op(op).unwrap();
        s.w.state.query(&ShareOp::Contains { directory, ino }.into()).is_ok()
    };
    let link = |name: &str| MetaOp::Link { ino, parent: ROOT, name: name.into() };
    let unlink = |parent, name: &str| MetaOp::Unlink { parent, name: name.into(), keep: false };
    assert!(is_contained_after(link("first")));
    assert!(is_contained_after(unlink(ROOT, "first")));
    assert!(is_contained_after(link("second")));
    assert!(!is_contained_after(unlink(directory, "free")));
}

#[test]
fn a_restore_forfeits_the_locks() {
    let mut s = Shared::new();
    s.w.state.begin_restore(&RestoreRequest { mds: MdsId(1), addr: "127.0.0.1:2510", term: Term(1), time: 9 });
    s.w.state.check().unwrap();
    assert_eq!(s.status(), ShareStatus { server: None, grace: Grace::Forfeited });
}

#[test]
fn invalid_and_early_operations_are_refused() {
    let mut s = Shared::new();
    for (name, directory) in [(String::new(), s.directory), ("a".repeat(300), s.directory), ("a".into(), s.free)] {
        assert_eq!(s.w.op(ShareOp::Serve { name, directory }.into()), Err(MetaError::Invalid));
    }
    s.w.op(ShareOp::Remove { name: "a".repeat(300) }.into()).unwrap();
    let contains = |ino| s.w.state.query(&ShareOp::Contains { directory: s.directory, ino }.into()).is_ok();
    assert_eq!([s.directory, s.locked, s.outside, ROOT, InodeId(999)].map(contains), [true, true, false, false, false]);

    let mut old = World::new();
    let serve = old.command(ShareOp::Serve { name: NAME.into(), directory: ROOT }.into());
    assert_eq!(old.apply(serve), Outcome::Refused(Refused::Level(16)));
}

/// An NFS client keeps one lock through random failures, while another host asks for it in every possible way.
#[test]
fn no_other_host_gets_a_lock_that_can_still_be_reclaimed() {
    for seed in 1..40 {
        let (mut s, mut rng, mut is_running) = (Shared::new(), Rng::new(seed), true);
        let mut has_reclaimed = true;
        for number in 0..60 {
            match rng.below(7) {
                0 if is_running => {
                    s.fence(s.server);
                    (is_running, has_reclaimed) = (false, false);
                }
                1 if is_running => {
                    s.w.op(ShareOp::BeginGrace { name: NAME.into(), server: s.server }.into()).unwrap();
                    s.unlock(s.server, s.locked);
                    (is_running, has_reclaimed) = (false, false);
                }
                2 => {
                    s.start_server();
                    (is_running, has_reclaimed) = (true, false);
                }
                3 if is_running => {
                    assert_eq!(s.lock(s.server, s.locked, None), LockResult::Held, "seed {seed}");
                    has_reclaimed = true;
                }
                4 if has_reclaimed || !is_running => assert_eq!(s.end_grace(s.server).is_ok(), is_running),
                _ => assert_ne!(s.lock(s.other, s.locked, (rng.below(2) == 0).then_some(number)), LockResult::Held),
            }
            assert_eq!(s.w.state.take_granted(), [], "seed {seed}");
        }
    }
}

#[test]
fn no_quota_on_the_root_stops_the_records_of_nfs_clients() {
    use wire::owner_quotas::{Owner, Subject};
    let subject = Subject::Owner(Owner::both(0, 0)[0]);
    for quota in [
        MetaOp::SetQuota { ino: ROOT, bytes: None, files: Some(1) },
        MetaOp::SetOwnerQuota { ino: ROOT, subject, bytes: None, files: Some(1) },
    ] {
        let mut w = Shared::new().w;
        let mkdir = |parent, name: &str| MetaOp::Mkdir { parent, name: name.into(), new: new() };
        let used = |w: &World| w.state.quotas(ROOT).first().map(|quota| quota.used);
        let shares = ino_of(w.op(mkdir(ROOT, wire::file_shares::SHARES_DIRECTORY)));
        w.op(quota).unwrap();
        let before = used(&w);
        let client = [NAME, "v4recov", "client"].iter().fold(shares, |at, name| ino_of(w.op(mkdir(at, name))));
        file_in(&mut w, client, "revoked");
        assert_eq!(used(&w), before);
        assert_eq!(w.op(mkdir(ROOT, "other")), Err(MetaError::QuotaExceeded));
    }
}
