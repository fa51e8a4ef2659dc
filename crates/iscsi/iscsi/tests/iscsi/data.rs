//! Data transfer, digests and the command window.

use crate::fixture::{Fixture, open_target};
use crate::initiator::{Initiator, NO_TAG, Pdu};
use std::os::unix::fs::FileExt;

const DIGESTS: &str = "HeaderDigest=CRC32C DataDigest=CRC32C";

#[test]
fn data_moves_in_bursts_and_segments() {
    let fixture = Fixture::new(open_target());
    let keys =
        format!("{DIGESTS} InitialR2T=No FirstBurstLength=2048 MaxBurstLength=4096 MaxRecvDataSegmentLength=3001");
    let mut initiator = Initiator::session(&fixture, &keys);
    let data: Vec<u8> = (0..10240u32).map(|n| (n % 251) as u8).collect();
    initiator.send(Pdu::write(1, 3, 10240).bytes(1, &[0x21]).data(&data[..1001]));
    assert!(initiator.receive().is_empty());
    let mut reply = initiator.ask(Pdu::data_out(1, NO_TAG, 0, 1001, &data[1001..2048], true));
    for (r2t_sn, offset) in [(0, 2048), (1, 6144)] {
        assert_eq!((reply.header[0], reply.get(36), reply.get(40), reply.get(44)), (0x31, r2t_sn, offset, 4096));
        let burst = &data[offset as usize..][..4096];
        // One byte at a time, so that the PDU is split at every position.
        for byte in initiator.encode(Pdu::data_out(1, reply.get(20), 0, offset, &burst[..7], false)) {
            initiator.send_bytes(&[byte]);
        }
        reply = initiator.ask(Pdu::data_out(1, reply.get(20), 1, offset + 7, &burst[7..], true));
    }
    assert_eq!((reply.sense(), reply.header[1], reply.get(36)), (0, 0x80, 2));
    let mut stored = vec![0; data.len()];
    fixture.change(|state| state.disk.read_exact_at(&mut stored, 3 * 512)).unwrap();
    assert_eq!(stored, data);

    initiator.send(Pdu::read(2, 3, 10240));
    let pdus = initiator.receive();
    let layout: Vec<_> = pdus.iter().map(|pdu| (pdu.header[1], pdu.get(36), pdu.get(40))).collect();
    assert_eq!(layout, [(0, 0, 0), (0x80, 1, 3001), (0, 2, 4096), (0x80, 3, 7097), (0x81, 4, 8192)]);
    assert_eq!(pdus.into_iter().flat_map(|pdu| pdu.data).collect::<Vec<_>>(), data);
}

#[test]
fn a_wrong_digest_closes_the_connection_before_anything_is_written() {
    // The example in RFC 7143, appendix A.4, which fixes the byte order that the test initiator uses.
    assert_eq!(checksum::crc32c(&[0; 32]).to_le_bytes(), [0xaa, 0x36, 0x91, 0x8a]);
    let fixture = Fixture::new(open_target());
    for (at, rejects) in [(40, 0), (100, 1)] {
        let mut initiator = Initiator::session(&fixture, DIGESTS);
        let mut bytes = initiator.encode(Pdu::write(1, 0, 512).data(&[1; 512]));
        bytes[at] ^= 1;
        initiator.send_bytes(&bytes);
        assert_eq!(initiator.receive().iter().filter(|pdu| pdu.header[..3] == [0x3f, 0x80, 2]).count(), rejects);
        assert!(initiator.is_closed());
    }
    assert_eq!(fixture.change(|state| state.storage.submitted_bytes), 0);
}

#[test]
fn a_failed_write_is_answered_after_its_data() {
    let fixture = Fixture::new(open_target());
    let mut initiator = Initiator::session(&fixture, "InitialR2T=No");
    for (lba, first_data_sn, sense) in [(u64::MAX, 0, 0x05_21_00), (0, 5, 0x0b_47_05)] {
        initiator.send(Pdu::write(1, lba, 1024).bytes(1, &[0x21]));
        initiator.send(Pdu::data_out(1, NO_TAG, first_data_sn, 0, &[1; 512], false));
        assert!(initiator.receive().is_empty());
        assert_eq!(initiator.ask(Pdu::data_out(1, NO_TAG, 1, 512, &[1; 512], true)).sense(), sense);
    }
    assert_eq!(fixture.change(|state| state.storage.submitted_bytes), 0);
    fixture.change(|state| state.storage.is_full = true);
    assert_eq!(initiator.ask(Pdu::write(1, 0, 512).data(&[1; 512])).sense(), 0x07_27_07);
}

#[test]
fn stalled_storage_closes_the_window_but_not_the_session() {
    let fixture = Fixture::new(open_target());
    let mut initiator = Initiator::session(&fixture, "");
    fixture.change(|state| state.storage.is_stalled = true);
    (0..129).for_each(|tag| initiator.send(Pdu::read(tag, 0, 4096)));
    // The last command was outside the window.
    initiator.cmd_sn -= 1;
    for _ in 0..60 {
        fixture.sleep(10);
        let pong = initiator.ask(Pdu::new(0x40, 0x80, 500).set(20, NO_TAG).data(b"ping!"));
        assert_eq!(
            (pong.get(28), pong.get(32), &pong.data[..]),
            (initiator.cmd_sn, initiator.cmd_sn - 1, &b"ping!"[..])
        );
    }
    (600..609).for_each(|tag| initiator.send(Pdu::read(tag, 0, 512).bytes(0, &[0x41])));
    assert_eq!(initiator.receive_one().header[..3], [0x3f, 0x80, 6]);
    fixture.change(|state| state.storage.is_stalled = false);
    let replies = initiator.receive();
    assert!(replies.len() == 128 + 8 && replies.iter().all(|reply| reply.sense() == 0));
    assert_eq!(replies.last().unwrap().get(32), initiator.cmd_sn + 127);
}
