//! Network frames, the messages in them (including Hello) and write headers. Anything that decodes must round-trip.

use super::{Target, embedded_crc, read_u32, write_u32};
use bytes::Bytes;
use types::{
    ChunkId, ClusterId, CsId, Incarnation, InodeId, LeaseEpoch, Nanos, NodeId, OpId, ReplicaId, Seq, SessionId, ViewVer,
};
use wire::frame::{FRAME_HEADER_LEN, FrameHeader};
use wire::hello::Hello;
use wire::names::MetaOp;
use wire::share::{ShareCtl, ShareMsg, ShareOp, Sharing};
use wire::{DataCtl, Encoded, LeaseKind, MdsToCs, Msg, ReplicaRequest, ToMds, WRITE_HEADER_LEN, WriteHeader};

pub fn all() -> Vec<Target> {
    vec![
        Target { name: "frame", seeds: frames, fix_up: Some(fix_frame), run: frame },
        Target { name: "header", seeds: headers, fix_up: None, run: header },
    ]
}

fn flatten(e: &Encoded) -> Vec<u8> {
    [&e.head[..], &e.payload[..]].concat()
}

fn frames() -> Vec<Vec<u8>> {
    let req = ReplicaRequest {
        chunk: ChunkId(3),
        replica: ReplicaId(1),
        member: true,
        session: SessionId(7),
        epoch: LeaseEpoch(9),
        ver: ViewVer(2),
        degraded: false,
        stable: Seq(5),
        flushed: Seq(4),
        stamp: Nanos(11).0,
    };
    let (session, incarnation) = (SessionId(7), Incarnation(8));
    let op = MetaOp::Lookup { parent: InodeId(1), name: b"name".to_vec() };
    let header = WriteHeader { kind: wire::WriteKind::Zero, chunk: req.chunk, length: 4096, ..WriteHeader::default() };
    let write = wire::WriteMsg { header, crcs: vec![], payload: Bytes::new() };
    let onward = vec![types::Member::new(CsId(1026), req.replica)];
    let messages = [
        Msg::Hello(Box::new(Hello::new(ClusterId(1), "a cluster", NodeId::Cs(CsId(1025)), incarnation))),
        Msg::Relay(Box::new(wire::RelayMsg { write, holder: incarnation, onward })),
        Msg::Data(DataCtl::Flush { reqs: vec![req, req], id: 3 }),
        Msg::Data(DataCtl::Read { req, id: 1, offset: 4096, length: 8192 }),
        Msg::ToMds(ToMds::Meta { session, incarnation, slot: 1, seq: 2, op, want: LeaseKind::Write }),
        Msg::ToMds(ToMds::Attach {
            incarnation,
            session,
            held: Default::default(),
            ends: vec![],
            may_cache: true,
            sharing: Sharing::SharedWriter,
            description: "host1 /mnt".into(),
            stamp: 1,
        }),
        Msg::MdsToCs(MdsToCs::FenceSession { session, epoch: LeaseEpoch(3), dead: true }),
        Msg::Share(
            ShareMsg::new(
                InodeId(2),
                LeaseEpoch(4),
                OpId::default(),
                1,
                ShareCtl::Request(ShareOp::Append { after: 5 }),
            )
            .with_payload(Bytes::from_static(&[7; 100])),
        ),
    ];
    let mut all: Vec<Vec<u8>> = messages.iter().map(|m| flatten(&m.encode())).collect();
    // Cover every opcode, although most of these bodies are invalid.
    for opcode in 1..=14 {
        for body in [&[0u8; 40][..], &[1; 90], &[2, 0, 1, 3]] {
            let h =
                FrameHeader { opcode, body_len: body.len() as u32, payload_len: 0, body_crc: checksum::crc32c(body) };
            all.push([&h.encode()[..], body].concat());
        }
    }
    all
}

/// Makes the frame header's lengths and checksums match the contents.
#[expect(clippy::ptr_arg, reason = "the signature is shared with fix-ups that resize the input")]
fn fix_frame(b: &mut Vec<u8>) {
    if b.len() < FRAME_HEADER_LEN {
        return;
    }
    let rest = (b.len() - FRAME_HEADER_LEN) as u32;
    let payload = read_u32(b, 16).min(rest) / 4096 * 4096;
    write_u32(b, 16, payload);
    write_u32(b, 12, rest - payload);
    let crc = checksum::crc32c(&b[FRAME_HEADER_LEN..FRAME_HEADER_LEN + (rest - payload) as usize]);
    write_u32(b, 20, crc);
    let crc = embedded_crc(&b[..FRAME_HEADER_LEN], 8);
    write_u32(b, 8, crc);
}

fn frame(b: &[u8]) -> Result<(), String> {
    let Ok(h) = FrameHeader::decode(b) else { return Ok(()) };
    if h.encode() != b[..FRAME_HEADER_LEN] {
        return Err(format!("{h:?} re-encodes to different bytes"));
    }
    let rest = &b[FRAME_HEADER_LEN..];
    let body = h.body_len as usize;
    if body > rest.len() || h.payload_len as usize > rest.len() - body {
        return Ok(());
    }
    let payload = Bytes::copy_from_slice(&rest[body..body + h.payload_len as usize]);
    let Ok(msg) = Msg::decode(&h, &rest[..body], payload) else { return Ok(()) };
    match Msg::decode_frame(&msg.encode()) {
        Ok(again) if again == msg => Ok(()),
        other => Err(format!("{msg:?} round-trips to {other:?}")),
    }
}

fn headers() -> Vec<Vec<u8>> {
    // Most fields are validated independently, so an all-zero header is a useful seed.
    let mut all = vec![vec![0; WRITE_HEADER_LEN]];
    for (file, n) in [("running", 64), ("stopped", 64)] {
        let disk = super::files::store(file);
        let journal = super::files::read_file(&disk, "journal");
        let blocks = journal.chunks(4096).filter(|b| b.iter().any(|x| *x != 0)).take(n);
        all.extend(blocks.filter_map(|b| Some(b.get(64..64 + WRITE_HEADER_LEN)?.to_vec())));
    }
    all
}

fn header(b: &[u8]) -> Result<(), String> {
    let Ok(h) = WriteHeader::decode(b) else { return Ok(()) };
    let again = h.encode();
    match WriteHeader::decode(&again) {
        Ok(x) if x == h && again[..] == b[..WRITE_HEADER_LEN] => Ok(()),
        _ => Err(format!("{h:?} re-encodes to different bytes")),
    }
}
