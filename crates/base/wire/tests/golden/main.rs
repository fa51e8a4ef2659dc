//! Pins the bytes of every message, so that no change breaks communication with a released version.
//!
//! `messages/NN.tsv` holds the samples of opcode NN, one per line: the variants it covers, the body in hexadecimal, the
//! features it requires, and its decoded value. Run the test with `PIN_MESSAGES=1` after adding a message or renaming a field.
//! That appends samples for new variants and rewrites the decoded values; it never changes pinned bytes.

mod sample;

use data_encoding::HEXLOWER;
use sample::Sampler;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::path::PathBuf;
use wire::frame::{FRAME_HEADER_LEN, FrameHeader};
use wire::reach::Forwarded;
use wire::{Msg, RelayMsg, WriteHeader, WriteKind, WriteMsg};

/// Enough for the deepest nesting of enums.
const SAMPLES: usize = 5000;

fn line(opcode: u16, variants: &str, msg: &Msg) -> String {
    let head = msg.encode().head;
    assert_eq!(FrameHeader::decode(&head).unwrap().opcode, opcode);
    format!("{variants}\t{}\t{}\t{msg:?}\n", HEXLOWER.encode(&head[FRAME_HEADER_LEN..]), msg.required_features().0)
}

/// Checks the pinned samples of `opcode`, and that they cover every variant that occurs in `samples`.
fn check(opcode: u16, decode: impl Fn(&[u8]) -> Msg, samples: impl Iterator<Item = (Msg, Vec<String>)>) {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(format!("tests/golden/messages/{opcode:02}.tsv"));
    let pinned = std::fs::read_to_string(&path).unwrap_or_default();
    let (mut text, mut covered) = (String::new(), BTreeSet::new());
    for old in pinned.lines() {
        let columns: Vec<&str> = old.split('\t').collect();
        let new = line(opcode, columns[0], &decode(&HEXLOWER.decode(columns[1].as_bytes()).unwrap()));
        assert_eq!(new.split('\t').take(3).collect::<Vec<_>>(), columns[..3], "a released message has changed");
        covered.extend(columns[0].split(',').map(String::from));
        text += &new;
    }
    for (msg, mut variants) in samples {
        variants.retain(|v| covered.insert(v.clone()));
        if !variants.is_empty() {
            text += &line(opcode, &variants.join(","), &msg);
        }
    }
    if std::env::var_os("PIN_MESSAGES").is_some() {
        return std::fs::write(&path, text).unwrap();
    }
    let mut pinned = pinned.lines();
    for new in text.lines() {
        assert_eq!(Some(new), pinned.next(), "{}: after adding or renaming, run with PIN_MESSAGES=1", path.display());
    }
}

fn check_postcard<T: DeserializeOwned>(opcode: u16, wrap: fn(T) -> Msg) {
    let mut sampler = Sampler::default();
    let samples = (0..SAMPLES).map(|_| sampler.next::<T>()).map(|(value, variants)| (wrap(value), variants));
    check(opcode, |body| wrap(postcard::from_bytes(body).expect("a released message no longer decodes")), samples);
}

#[test]
fn postcard_bodies_are_unchanged() {
    check_postcard(1, Msg::Hello);
    check_postcard(3, Msg::Read);
    check_postcard(4, Msg::ReplicaData);
    check_postcard(5, Msg::Data);
    check_postcard(6, Msg::ToMds);
    check_postcard(7, Msg::FromMds);
    check_postcard(8, Msg::CsToMds);
    check_postcard(9, Msg::MdsToCs);
    check_postcard(10, Msg::Raft);
    check_postcard(11, Msg::Integrity);
    check_postcard(12, Msg::Repair);
    check_postcard(13, Msg::Share);
    check_postcard(14, Msg::Trust);
    check_postcard(16, Msg::Health);
    check_postcard(17, Msg::Snapshot);
    check_postcard(18, Msg::Admin);
    check_postcard(19, Msg::Volume);
    check_postcard(20, Msg::Coordination);
    check_postcard(21, Msg::Path);
    check_postcard(22, Msg::Ha);
    check_postcard(24, Msg::Directory);
    check_postcard(27, Msg::Reach);
    check_postcard(29, Msg::NodeRelay);
    check_postcard(30, Msg::Version);
    check_postcard(31, Msg::Access);
    check_postcard(32, Msg::Stripe);
    check(23, |_| Msg::Csnap(bytes::Bytes::new()), [(Msg::Csnap(bytes::Bytes::new()), vec![".".into()])].into_iter());
}

#[test]
fn writes_are_unchanged() {
    let header = WriteHeader {
        kind: WriteKind::Zero,
        chunk: types::ChunkId(7),
        replica: types::ReplicaId(2),
        seq: types::Seq(9),
        offset: 8192,
        length: 4096,
        ..WriteHeader::default()
    };
    let write = WriteMsg { header, crcs: Vec::new(), payload: bytes::Bytes::new() };
    let ((holder, onward), _) = Sampler::default().next();
    let relay = Msg::Relay(Box::new(RelayMsg { write: write.clone(), holder, onward }));
    let forwarded = Forwarded { client: holder, server: types::CsId(1025), message: Msg::Write(write.clone()) };
    for (opcode, msg) in [(2, Msg::Write(write)), (15, relay), (28, forwarded.into())] {
        let decode = |body: &[u8]| {
            let frame =
                FrameHeader { opcode, body_len: body.len() as u32, payload_len: 0, body_crc: checksum::crc32c(body) };
            Msg::decode(&frame, body, bytes::Bytes::new()).expect("a released message no longer decodes")
        };
        check(opcode, decode, [(msg, vec![".".into()])].into_iter());
    }
}
