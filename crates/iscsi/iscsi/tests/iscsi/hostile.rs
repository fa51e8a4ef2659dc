//! Peers that break the protocol or never read.

use crate::fixture::{Fixture, chap_target, open_target};
use crate::initiator::{FINISH, Initiator, NO_TAG, Pdu};

#[test]
fn a_violation_closes_only_its_connection() {
    let fixture = Fixture::new(open_target());
    let mut bystander = Initiator::session(&fixture, "");
    let write = || Pdu::write(1, 0, 1024);
    // The first transfer tag of a session is 0.
    let cases = [
        ("", vec![Pdu::new(0x1c, 0x80, 1)]),
        ("", vec![Pdu::new(0x43, 0x87, 1)]),
        ("", vec![Pdu::new(0x40, 0x80, 1).set(4, 0xff_ffff)]),
        ("", vec![Pdu::read(NO_TAG, 0, 512)]),
        ("", vec![Pdu::read(1, 0, 512).bytes(1, &[0xc7])]),
        ("", vec![Pdu::read(1, 0, 512).data(&[0; 512])]),
        ("", vec![write().data(&[0; 1536])]),
        ("ImmediateData=No", vec![write().data(&[0; 512])]),
        ("FirstBurstLength=512", vec![write().data(&[0; 1024])]),
        ("", vec![write(), write()]),
        ("", vec![Pdu::data_out(1, 0, 0, 0, &[0; 512], true)]),
        ("", vec![write(), Pdu::data_out(1, NO_TAG, 0, 0, &[0; 1024], true)]),
        ("", vec![write(), Pdu::data_out(1, 0, 0, u32::MAX, &[0; 1024], true)]),
        ("", vec![write(), Pdu::data_out(1, 0, 0, 0, &[0; 1025], true)]),
        ("", vec![write(), Pdu::data_out(1, 0, 0, 0, &[0; 512], true)]),
        ("", vec![Pdu::new(0x04, 0x80, 1).set(20, 77)]),
        ("", vec![Pdu::new(0x04, 0x40, 1).set(20, NO_TAG).data(&vec![b'a'; 70_000])]),
        ("", vec![Pdu::new(0x06, 0xff, 1)]),
    ];
    for (index, (keys, pdus)) in (1..).zip(cases) {
        let mut initiator = Initiator::session(&fixture, keys);
        pdus.into_iter().for_each(|pdu| initiator.send(pdu));
        assert!(initiator.is_closed(), "case {index}");
        assert_eq!(fixture.change(|state| state.engine.counts()).rejected, index);
    }
    let mut skipping = Initiator::session(&fixture, "");
    skipping.cmd_sn = skipping.cmd_sn.wrapping_add(1);
    assert!(skipping.ask(write()).header[0] == 0x3f && skipping.is_closed());
    for start in
        [&b"GET / HTTP/1.1\r\n".repeat(9)[..], &Pdu::read(1, 0, 512).header, &Pdu::new(0x43, 0, 1).set(4, 8193).header]
    {
        let mut stranger = Initiator::connect(&fixture);
        stranger.send_bytes(start);
        assert!(stranger.is_closed() && stranger.receive().is_empty());
    }
    assert_eq!(fixture.change(|state| state.storage.submitted_bytes), 0);
    assert_eq!(bystander.test_unit_ready(0), 0);
}

#[test]
fn a_peer_that_does_not_read_uses_bounded_memory() {
    let fixture = Fixture::new(open_target());
    let mut initiator = Initiator::session(&fixture, "MaxRecvDataSegmentLength=262144");
    let id = initiator.id;
    fixture.change(|state| state.wires.entry(id).or_default().is_blocked = true);
    let reads: Vec<u8> = (0..64).flat_map(|tag| initiator.encode(Pdu::read(tag, 0, 1 << 20))).collect();
    initiator.send_bytes(&reads);
    assert!(fixture.change(|state| state.storage.submitted_bytes) <= 40 << 20);
    let ping = initiator.encode(Pdu::new(0x40, 0x80, 500).set(20, NO_TAG));
    assert_eq!(initiator.send_bytes(&ping), ping.len());

    fixture.change(|state| {
        state.wires.entry(id).or_default().is_blocked = false;
        state.send(id);
    });
    assert_eq!(initiator.receive().iter().filter(|pdu| pdu.header[1] == 0x81).count(), 64);

    fixture.change(|state| state.wires.entry(id).or_default().is_blocked = true);
    let pings = initiator.encode(Pdu::new(0x40, 0x80, 500).set(20, NO_TAG).data(&[0; 60_000])).repeat(100);
    assert!(initiator.send_bytes(&pings) > 1 << 20);
    fixture.sleep(15);
    fixture.sleep(30);
    assert!(initiator.is_closed());
}

#[test]
fn a_discovery_session_cannot_queue_much() {
    let fixture = Fixture::new(chap_target());
    let mut stranger = Initiator::connect(&fixture);
    assert_eq!(stranger.first_login(FINISH, "SessionType=Discovery").login_status(), 0);
    fixture.change(|state| state.wires.entry(stranger.id).or_default().is_blocked = true);
    let pings = stranger.encode(Pdu::new(0x40, 0x80, 500).set(20, NO_TAG).data(&[0; 8192])).repeat(256);
    assert!(pings.len() - stranger.send_bytes(&pings) < 1 << 20);
}
