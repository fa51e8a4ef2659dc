//! Golden images of all format versions, which must always stay readable. `GOLDEN=write cargo test -p chunk-store --test
//! store golden` regenerates those of the newest, which only a new format may need.

use chunk_store::{ChunkStore, Effects, Extent, OpenOptions, StoreConfig, Ticket, Version, format, open};
use host::buffer::AlignedBuf;
use host::disk::Directory;
use host::memory::MemoryDisk;
use replica::state::ReplicaState;
use types::{BootVerifier, ChunkId, ClusterId, CsId, LeaseEpoch, ReplicaId, Seq};
use wire::{WriteHeader, WriteKind};

/// The first of 17 blocks that only the images from version 2 on have. They are in a page.
const FAR: u32 = 1600;

fn path(name: &str) -> String {
    format!("{}/tests/golden/{name}", env!("CARGO_MANIFEST_DIR"))
}

/// Serializes the non-zero blocks of every file. Per file: name length (u8), name, size (u64) and block count (u32).
/// Per block: number (u32), n (u16) and n bytes, with trailing zeros omitted. n = 65535 means that one byte fills the
/// whole block.
fn pack(d: &mut MemoryDisk) -> Vec<u8> {
    let mut out = Vec::new();
    for (name, size) in d.list().unwrap() {
        let f = d.open(&name).unwrap();
        let all = d.read(f, 0, size as usize).unwrap();
        let used: Vec<_> = all.chunks(4096).enumerate().filter(|(_, b)| b.iter().any(|x| *x != 0)).collect();
        out.push(name.len() as u8);
        out.extend(name.bytes());
        out.extend(size.to_le_bytes());
        out.extend((used.len() as u32).to_le_bytes());
        for (i, b) in used {
            out.extend((i as u32).to_le_bytes());
            let n = b.iter().rposition(|x| *x != 0).unwrap() + 1;
            if b.iter().all(|x| *x == b[0]) {
                out.extend(u16::MAX.to_le_bytes());
                out.push(b[0]);
            } else {
                out.extend((n as u16).to_le_bytes());
                out.extend(&b[..n]);
            }
        }
    }
    out
}
fn unpack(mut b: &[u8]) -> MemoryDisk {
    let mut d = MemoryDisk::new();
    let mut take = |n: usize| {
        let (x, rest) = b.split_at(n);
        b = rest;
        (x.to_vec(), rest.is_empty())
    };
    loop {
        let n = take(1).0[0] as usize;
        let name = String::from_utf8(take(n).0).unwrap();
        let size = u64::from_le_bytes(take(8).0.try_into().unwrap());
        let f = d.create(&name, size).unwrap();
        let (count, mut end) = take(4);
        for _ in 0..u32::from_le_bytes(count.try_into().unwrap()) {
            let at = u32::from_le_bytes(take(4).0.try_into().unwrap());
            let n = u16::from_le_bytes(take(2).0.try_into().unwrap());
            let (mut block, e) = take(if n == u16::MAX { 1 } else { n.into() });
            block.resize(4096, if n == u16::MAX { block[0] } else { 0 });
            d.write(f, u64::from(at) * 4096, &block).unwrap();
            end = e;
        }
        d.flush(f).unwrap();
        if end {
            return d;
        }
    }
}
fn drain(s: &mut ChunkStore, d: &MemoryDisk, fx: &mut Effects) {
    while !fx.ops.is_empty() {
        for (tag, op) in std::mem::take(&mut fx.ops) {
            s.complete(tag, d.run(op), fx);
        }
    }
}
fn data(x: u8, blocks: u32) -> (Vec<u32>, bytes::Bytes) {
    let b = AlignedBuf::from_slice(&vec![x; blocks as usize * 4096]).freeze();
    (b.chunks(4096).map(checksum::crc32c).collect(), b)
}
fn make(version: u16) -> (Vec<u8>, Vec<u8>) {
    let d = MemoryDisk::new();
    let config = StoreConfig {
        cluster: ClusterId(0x1234_5678_9abc_def0_0fed_cba9_8765_4321),
        cs: CsId(1025),
        journal_bytes: 512 << 10,
        segment_bytes: if version >= 4 { 1 << 20 } else { 256 << 10 },
        max_segments: Some(if version >= 4 { 8 } else { 2 }),
    };
    format(&mut d.clone(), &config).unwrap();
    let (mut s, _) = open(&mut d.clone(), None, OpenOptions::new(BootVerifier(77))).unwrap();
    let mut fx = Effects::default();
    let write = |s: &mut ChunkStore, fx: &mut Effects, seq, kind, first: u32, blocks: u32, x| {
        let (crcs, payload) = if kind == WriteKind::Data { data(x, blocks) } else { Default::default() };
        let h = WriteHeader {
            kind,
            chunk: ChunkId(5),
            seq: Seq(seq),
            epoch: LeaseEpoch(3),
            offset: first * 4096,
            length: blocks * 4096,
            snapshot: if version >= 3 { seq as u32 / 2 } else { 0 },
            ..WriteHeader::default()
        };
        while !s.prepare_write(&h, fx).unwrap() {
            drain(s, &d, fx);
        }
        s.write(Ticket(seq), &h, crcs, payload, fx).unwrap();
        drain(s, &d, fx);
    };
    let state = ReplicaState::new(ChunkId(5), ReplicaId(2));
    let (crcs, payload) = data(9, 2);
    let e = Extent { offset: 40 * 4096, length: 8192, crcs, payload: Some(payload) };
    s.patch(Ticket(0), ChunkId(5), Some(state), vec![e], true, &mut fx).unwrap();
    if version >= 2 {
        if version >= 4 {
            s.upgrade_to(version, &mut fx)
        } else {
            s.upgrade(&mut fx)
        }
        drain(&mut s, &d, &mut fx);
        let (crcs, payload) = data(31, 17);
        let e = Extent { offset: FAR * 4096, length: 17 * 4096, crcs, payload: Some(payload) };
        s.patch(Ticket(89), ChunkId(5), None, vec![e], true, &mut fx).unwrap();
    }
    write(&mut s, &mut fx, 1, WriteKind::Data, 16, 16, 21);
    write(&mut s, &mut fx, 2, WriteKind::Data, 3, 2, 22);
    s.checkpoint(Ticket(90), &mut fx).unwrap();
    drain(&mut s, &d, &mut fx);
    if version >= 4 {
        // This scatters a unit.
        let (crcs, payload) = data(32, 1);
        let e = Extent { offset: (FAR + 20) * 4096, length: 4096, crcs, payload: Some(payload) };
        s.patch(Ticket(88), ChunkId(5), None, vec![e], true, &mut fx).unwrap();
        s.checkpoint(Ticket(87), &mut fx).unwrap();
        drain(&mut s, &d, &mut fx);
    }
    // From version 4, these have a delta of the index, copies from the data area and the journal, and a handover.
    write(&mut s, &mut fx, 3, WriteKind::Data, 4, 2, 23);
    write(&mut s, &mut fx, 4, WriteKind::Zero, 17, 2, 0);
    if version >= 4 {
        write(&mut s, &mut fx, 5, WriteKind::Data, 4, 1, 24);
        write(&mut s, &mut fx, 6, WriteKind::Data, FAR, 16, 33);
    }
    let mut server = s.server().clone();
    server.absent_mark = ChunkId(99);
    s.set_server(Ticket(91), server, true, &mut fx).unwrap();
    drain(&mut s, &d, &mut fx);
    let running = pack(&mut d.clone());
    s.stop(Ticket(92), &mut fx).unwrap();
    drain(&mut s, &d, &mut fx);
    (running, pack(&mut d.clone()))
}

fn names(version: u16) -> [String; 2] {
    ["running", "stopped"].map(|state| format!("v{version}-{state}.img"))
}

#[test]
fn all_versions_are_read_before_and_after_an_upgrade() {
    if std::env::var("GOLDEN").is_ok_and(|v| v == "write") {
        let (running, stopped) = make(5);
        names(5).iter().zip([running, stopped]).for_each(|(name, image)| std::fs::write(path(name), image).unwrap());
    }
    for (version, is_running, upgrades) in (0..20u16).map(|n| (1 + n / 4, n & 2 == 0, n & 1 == 1)) {
        let (name, replayed, boot) =
            (&names(version)[usize::from(!is_running)], is_running, 78 - u64::from(is_running));
        let d = unpack(&std::fs::read(path(name)).unwrap());
        let (mut s, r) = open(&mut d.clone(), None, OpenOptions::new(BootVerifier(boot))).unwrap();
        assert!(r.events.is_empty() && r.unclean == 0 && (r.replayed > 0) == replayed, "{name}: {r:?}");
        assert_eq!(s.format_version(), version);
        let steps: [(fn(&mut ChunkStore, &mut Effects), u16); 3] =
            [(ChunkStore::upgrade, 2), (|s, fx| s.upgrade_to(4, fx), 4), (ChunkStore::upgrade_to_newest, 5)];
        for (upgrade, format) in steps.into_iter().filter(|_| upgrades) {
            let mut fx = Effects::default();
            upgrade(&mut s, &mut fx);
            drain(&mut s, &d, &mut fx);
            s = open(&mut d.clone(), None, OpenOptions::new(BootVerifier(boot))).unwrap().0;
            assert_eq!(s.format_version(), version.max(format));
        }
        let c = s.replica(ChunkId(5)).unwrap();
        assert_eq!(
            (c.replica, c.last, c.promised),
            (ReplicaId(2), Seq(if version >= 4 { 6 } else { 4 }), LeaseEpoch(3)),
            "{name}"
        );
        assert_eq!(s.server().absent_mark, ChunkId(99));
        let (bytes, crcs) = s.read_blocking(&mut d.clone(), ChunkId(5), 0, (FAR + 32) * 4096).unwrap();
        for (i, b) in bytes.chunks(4096).enumerate() {
            let want = match i {
                3 => 22,
                4 if version >= 4 => 24,
                _ if version >= 4 && (FAR..FAR + 16).contains(&(i as u32)) => 33,
                _ if version >= 4 && i as u32 == FAR + 20 => 32,
                4 | 5 => 23,
                17 | 18 => 0,
                16..=31 => 21,
                40 | 41 => 9,
                _ if version >= 2 && (FAR..FAR + 17).contains(&(i as u32)) => 31,
                _ => 0,
            };
            assert!(b.iter().all(|x| *x == want) && checksum::crc32c(b) == crcs[i], "{name}: block {i}");
        }
        if version >= 3 {
            check_snapshots(&mut s, &d);
        }
    }
}

/// Snapshot 1 precedes the second write, and snapshot 2 the fourth.
fn check_snapshots(s: &mut ChunkStore, d: &MemoryDisk) {
    let mut fx = Effects::default();
    s.load_versions(Ticket(1), ChunkId(5), &mut fx).unwrap();
    drain(s, d, &mut fx);
    let wanted =
        [(4, 1), (4, 2), (17, 1), (17, 2), (17, 3), (FAR, 3)].map(|(block, snapshot)| Version { block, snapshot });
    s.read_versions(Ticket(2), ChunkId(5), &wanted, &mut fx).unwrap();
    drain(s, d, &mut fx);
    let Some((_, chunk_store::Done::Read { data, .. })) = fx.done.pop() else { panic!("{fx:?}") };
    assert!(data.chunks(4096).eq([0, 23, 21, 21, 0, 31].map(|byte| [byte; 4096]).iter()));
}

#[test]
fn this_build_writes_the_same_bytes() {
    for version in [1, 2, 3, 4, 5] {
        let (running, stopped) = make(version);
        for (name, now) in names(version).iter().zip([running, stopped]) {
            assert!(std::fs::read(path(name)).unwrap() == now, "{name}: the same requests now produce different bytes");
        }
    }
}
