//! Tests of the front end's cache and of writes over the life of a lease.

use super::{DataPath, FileHandler, Files, FilesHandler};
use crate::calls::Calls;
use crate::config::ClientConfig;
use crate::env::Env;
use crate::event::Event;
use crate::op::ClientError;
use crate::operations::{OpKind, Operations};
use crate::session::Session;
use crate::write::{Change, QueuedChange};
use host::node::Effects;
use types::{
    ChunkId, CsId, Incarnation, InodeId, Layout, LeaseEpoch, MdsId, Member, Nanos, ReplicaId, Seq, SessionId, View,
    ViewVer,
};
use wire::LeaseKind;
use wire::meta::{ChunkGrant, Grant};
use wire::names::{Attr, FileKind};

const INO: InodeId = InodeId(7);

fn with_files(test: impl FnOnce(&mut FilesHandler)) {
    let config = ClientConfig::new(vec![MdsId(1)], Incarnation(1), 0);
    test(&mut FilesHandler {
        files: &mut Files::default(),
        data: &mut DataPath::new(),
        session: &mut Session::new(&config),
        calls: &mut Calls::new(),
        ops: &mut Operations::new(Nanos::ZERO),
        env: &mut Env::new(config, Nanos::ZERO),
    });
}
/// Runs a test on a file that has a read lease with epoch 1, under which the front end has cached content.
fn with_cached_file(test: impl FnOnce(&mut FileHandler, &mut Effects)) {
    with_files(|files| {
        let fx = &mut Effects::default();
        files.on_grant(read_grant(1), Default::default(), fx);
        files.mark_cached(INO);
        files.with_opened_file(INO, |file| test(file, fx));
    });
}
fn read_grant(epoch: u64) -> Grant {
    Grant {
        session: SessionId::NONE,
        incarnation: Incarnation(1),
        ino: INO,
        kind: LeaseKind::Read,
        epoch: LeaseEpoch(epoch),
        attr: Attr::new(INO, FileKind::File, 0),
        layout: Layout::default(),
        chunks: vec![],
        losses: vec![],
        share: LeaseEpoch::NONE,
        exclusive_since: LeaseEpoch(1),
        replaces: LeaseEpoch::NONE,
        zero: None,
    }
}

#[test]
fn content_may_be_cached_under_a_held_or_requested_lease() {
    with_files(|files| {
        files.mark_cached(INO);
        assert_eq!(files.env.take_events(), [Event::Lost { ino: INO }], "no lease is held or requested");
        files.with_opened_file(INO, |file| file.submit_read(1));
        files.mark_cached(INO);
        files.on_grant(read_grant(1), Default::default(), &mut Effects::default());
        assert!(
            files.env.take_events().is_empty() && !files.with_opened_file(INO, |file| file.revoke_cached_pages()),
            "the lease has been granted"
        );
        assert_eq!(files.env.take_events(), [Event::Revoke { ino: INO, epoch: LeaseEpoch(1) }]);
    });
}

#[test]
fn an_upgraded_lease_is_revoked_from_the_front_end_again() {
    with_cached_file(|file, fx| {
        assert!(!file.revoke_cached_pages());
        let grant = Grant { kind: LeaseKind::Write, replaces: LeaseEpoch(1), ..read_grant(2) };
        file.on_grant(grant, Default::default(), fx);
        file.on_cache_dropped(LeaseEpoch(1), fx);
        assert!(!file.revoke_cached_pages(), "the confirmation was for the read lease");
        let requests = [1, 2].map(|epoch| Event::Revoke { ino: INO, epoch: LeaseEpoch(epoch) });
        assert_eq!(file.env.take_events(), requests);
    });
}

#[test]
fn a_write_during_revocation_makes_later_reads_request_a_write_lease() {
    with_cached_file(|file, _| {
        let lease_for_read = |file: &FileHandler| file.file.lease.kind_to_request(LeaseKind::Read, true, file.env);
        assert!(!file.revoke_cached_pages() && !file.revoke_cached_pages());
        assert_eq!(lease_for_read(file), LeaseKind::Read, "nothing was written");
        file.file.unflushed.set_needs_lease(true);
        assert!(!file.revoke_cached_pages());
        assert_eq!(lease_for_read(file), LeaseKind::Read);
        let change = Change::Write { at: Some(0), data: vec![1].into(), buffered: false };
        file.submit_change(QueuedChange::new(1, Nanos::ZERO, change));
        assert!(!file.revoke_cached_pages());
        assert_eq!(lease_for_read(file), LeaseKind::Write);
    });
}

#[test]
fn caching_declared_during_a_return_applies_to_the_next_lease() {
    with_cached_file(|file, fx| {
        file.on_cache_dropped(LeaseEpoch(1), fx);
        file.return_lease(fx);
        file.submit_read(1);
        assert!(file.mark_cached());
        file.on_returned(LeaseEpoch(1));
        assert!(file.env.take_events().is_empty(), "nothing was cached under the old lease");
        file.on_grant(read_grant(2), Default::default(), fx);
        assert!(!file.revoke_cached_pages());
        assert_eq!(file.env.take_events(), [Event::Revoke { ino: INO, epoch: LeaseEpoch(2) }]);
    });
}

#[test]
fn a_failed_in_doubt_write_does_not_stay_in_flight_under_the_next_lease() {
    let write_grant = |epoch, last| {
        let members = Vec::from_iter((1..=3).map(|n| Member::new(CsId(1024 + n), ReplicaId(n))));
        let view = View { ver: ViewVer(1), members, joiner: None };
        let chunks = vec![ChunkGrant { index: 0, chunk: ChunkId(1), view, last }];
        Grant { kind: LeaseKind::Write, chunks, ..read_grant(epoch) }
    };
    with_files(|files| {
        files.with_opened_file(INO, |file| {
            let fx = &mut Effects::default();
            file.on_grant(write_grant(1, Some(Seq(0))), Default::default(), fx);
            file.writer().set_content_location(false);
            let change = Change::Write { at: Some(0), data: vec![1; 4096].into(), buffered: false };
            file.ops.begin(1, OpKind::Write { ino: INO }, 0, Nanos::ZERO);
            file.submit_change(QueuedChange::new(1, Nanos::ZERO, change));
            _ = file.step(fx);
            assert!(file.file.writes.has_in_flight());

            file.on_revoked(LeaseEpoch(1), fx);
            file.on_grant(write_grant(2, None), Default::default(), fx);
            assert!(file.file.writes.has_in_doubt(), "the chunk's last record is not known yet");

            // The revocation of the second lease was lost. The third shows that the write was applied.
            file.on_grant(write_grant(3, Some(Seq(1))), Default::default(), fx);
            assert!(matches!(file.ops.take_finished()[..], [(1, Err(ClientError::LeaseLost))]));
            assert!(!file.file.writes.has_in_flight(), "the lease could never be returned");
        })
    });
}
