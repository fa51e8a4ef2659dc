//! Task management, session reinstatement and shutdown, while the storage is stalled.

use crate::fixture::{Fixture, open_target};
use crate::initiator::{FINISH, Initiator, NO_TAG, Pdu};
use block::Backend;
use gateway::Storage;
use std::time::Duration;

fn function(code: u8) -> Pdu {
    Pdu::new(0x42, 0x80 | code, 99).set(20, NO_TAG)
}

fn stalled() -> (Fixture, Initiator) {
    let fixture = Fixture::new(open_target());
    let initiator = Initiator::session(&fixture, "");
    fixture.change(|state| state.storage.is_stalled = true);
    (fixture, initiator)
}

#[test]
fn an_aborted_write_cannot_overwrite_a_later_one() {
    let (fixture, mut initiator) = stalled();
    let abort = function(1).set(20, 1).set(32, initiator.cmd_sn);
    initiator.send(Pdu::write(1, 0, 512).data(&[1; 512]));
    assert_eq!(initiator.ask(abort.clone()).header[..3], [0x22, 0x80, 0]);
    assert_eq!(initiator.ask(abort).header[2], 1);
    initiator.send(Pdu::write(1, 0, 512).data(&[2; 512]));
    fixture.change(|state| state.storage.is_stalled = false);
    assert_eq!(initiator.receive_one().sense(), 0);
    assert_eq!(initiator.ask(Pdu::read(1, 0, 512)).data, [2; 512]);
}

#[test]
fn an_abort_tolerates_late_data_and_a_command_that_was_never_sent() {
    let (fixture, mut initiator) = stalled();
    let r2t = initiator.ask(Pdu::write(1, 0, 512));
    assert_eq!(initiator.ask(function(2)).header[2], 0);
    initiator.ask(Pdu::write(1, 8, 512));
    initiator.send(Pdu::data_out(1, r2t.get(20), 0, 0, &[1; 512], true));
    assert_eq!(fixture.change(|state| state.storage.submitted_bytes), 0);

    let lost = initiator.cmd_sn;
    initiator.cmd_sn += 1;
    assert_eq!(initiator.ask(function(1).set(20, 7).set(32, lost)).header[2], 0);
    assert_eq!(initiator.test_unit_ready(0), 0);
    let refused = [function(5).bytes(9, &[3]), function(3), function(8), function(0x7f)];
    assert_eq!(refused.map(|request| initiator.ask(request).header[2]), [2, 5, 4, 5]);
}

#[test]
fn a_function_also_aborts_the_commands_that_it_overtakes() {
    for code in [2, 4, 5, 6] {
        let (fixture, mut initiator) = stalled();
        let write = initiator.encode(Pdu::write(1, 0, 512).data(&[1; 512]));
        let other_lun = initiator.encode(Pdu::new(0x01, 0x81, 2).bytes(9, &[3]));
        assert_eq!(initiator.ask(function(code)).header[2], 0);
        assert_eq!(initiator.send_bytes(&[write, other_lun].concat()), 0);
        let replies: Vec<_> = initiator.receive().iter().map(|pdu| (pdu.header[0], pdu.get(16))).collect();
        // The NOP-In announces the new window. A target reset has done that with its response.
        assert_eq!(replies, if code == 6 { vec![] } else { vec![(0x20, NO_TAG), (0x21, 2)] }, "function {code}");
        assert_eq!(initiator.test_unit_ready(0) != 0, code >= 5);
        fixture.change(|state| state.storage.is_stalled = false);
        assert_eq!(initiator.ask(Pdu::read(1, 0, 512)).data, [0; 512]);
    }
}

#[test]
fn a_reservation_stops_a_compare_and_write_that_waits_for_its_data() {
    let (fixture, mut initiator) = stalled();
    let mut other = Initiator::session(&fixture, "");
    let r2t = initiator.ask(Pdu::write(1, 0, 1024).bytes(32, &[0x89]).set(42, 1));
    assert_eq!(other.ask(Pdu::new(0x01, 0x81, 1).bytes(32, &[0x16])).sense(), 0);
    let reply = initiator.ask(Pdu::data_out(1, r2t.get(20), 0, 0, &[0; 1024], true));
    assert_eq!((reply.header[3], fixture.change(|state| state.storage.submitted_bytes)), (0x18, 0));
}

#[test]
fn resets_reach_other_sessions() {
    let (fixture, mut initiator) = stalled();
    let mut other = Initiator::session(&fixture, "");
    for (code, attention) in [(5, 0x06_29_03), (6, 0x06_29_02)] {
        initiator.send(Pdu::read(1, 0, 512));
        other.send(Pdu::read(1, 0, 512));
        let reply = initiator.ask(function(code));
        assert_eq!((reply.header[2], reply.get(32).wrapping_sub(reply.get(28))), (0, 127));
        assert_eq!(other.receive_one().sense(), attention);
        assert_eq!([initiator.test_unit_ready(0), other.test_unit_ready(0)], [attention; 2]);
    }
    assert_eq!(initiator.ask(function(7)).header[2], 0);
    assert!(initiator.is_closed() && other.is_closed());
}

#[test]
fn a_new_login_replaces_the_session_with_the_same_id() {
    let (fixture, mut old) = stalled();
    let reserve = Pdu::new(0x01, 0x81, 1).bytes(32, &[0x16]);
    assert_eq!(old.ask(reserve).sense(), 0);
    old.send(Pdu::read(1, 0, 512));
    let mut other = Initiator::session(&fixture, "");
    let log_in = |keys| {
        let mut new = Initiator::connect(&fixture);
        new.isid = old.isid;
        new.first_login(FINISH, keys);
        new
    };
    log_in("SessionType=Discovery");
    log_in("MaxRecvDataSegmentLength=1");
    assert!(!old.is_closed());
    let mut new = log_in("");
    fixture.change(|state| state.storage.is_stalled = false);
    assert!(old.is_closed() && old.receive().is_empty() && new.receive().is_empty());
    assert_eq!([new.test_unit_ready(0), other.test_unit_ready(0)], [0x06_29_00, 0]);
}

#[test]
fn a_shutdown_finishes_the_commands_in_flight() {
    let (fixture, mut busy) = stalled();
    let (mut idle, mut withholding) = (Initiator::session(&fixture, ""), Initiator::session(&fixture, ""));
    busy.send(Pdu::write(1, 0, 512).data(&[1; 512]));
    withholding.ask(Pdu::write(1, 0, 512));
    fixture.change(|state| state.engine.shut_down(state.now));
    busy.send(Pdu::read(2, 0, 512));
    // An asynchronous message that requests a logout.
    let is_logout_request = |pdu: Pdu| pdu.get(0) >> 24 == 0x32 && pdu.get(36) >> 24 == 1;
    assert!(is_logout_request(idle.receive_one()) && is_logout_request(busy.receive_one()));
    fixture.sleep(2);
    assert!(idle.is_closed() && !busy.is_closed());
    fixture.change(|state| state.storage.is_stalled = false);
    let reply = busy.receive_one();
    assert!(reply.get(16) == 1 && reply.sense() == 0 && busy.is_closed() && !withholding.is_closed());
    fixture.sleep(3);
    assert!(withholding.is_closed() && fixture.change(|state| state.engine.is_finished()));
    let is_flushed = |_| {
        fixture.change(|state| state.storage.files.wait(Duration::from_millis(100)).is_ok() && state.storage.is_idle())
    };
    assert!((0..600).any(is_flushed));
}
