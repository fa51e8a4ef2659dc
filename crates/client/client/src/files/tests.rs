//! Tests of the front end's cache over the life of a lease.

use super::{DataPath, FileHandler, Files, FilesHandler};
use crate::calls::Calls;
use crate::config::ClientConfig;
use crate::env::Env;
use crate::event::Event;
use crate::operations::Operations;
use crate::session::Session;
use crate::write::{Change, QueuedChange};
use host::node::Effects;
use types::{Incarnation, InodeId, Layout, LeaseEpoch, MdsId, Nanos, SessionId};
use wire::LeaseKind;
use wire::meta::Grant;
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
