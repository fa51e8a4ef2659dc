//! Tests the protection of bases, and the removal of what the snapshots of a retained file do not contain.

use crate::file_snapshots::{file, new};
use crate::stripes::{SCHEME, members, new_stripe};
use crate::world::{World, unlink};
use meta_state::{BaseChange, Command, EncodingChange, Outcome, Protection};
use types::{ChunkId, Encoding, InodeId, LayoutChange, ViewVer};
use wire::bases::{BASES_LEVEL, PruneMark, Requirement};
use wire::file_snapshots::{Change, SnapshotId};
use wire::names::MetaOp;

fn allocate(w: &mut World, ino: InodeId, index: u32) -> ChunkId {
    w.apply(Command::AllocChunks { ino, chunks: vec![(index, w.cs[..3].to_vec())] });
    w.state.chunk_at(ino, index).unwrap()
}

fn clone_of(w: &mut World, base: InodeId, name: &str) -> InodeId {
    w.op(MetaOp::ChangeSnapshots(Box::new(Change::Take(vec![new(base, name)])))).unwrap();
    let base = SnapshotId { ino: base, id: w.state.snapshots_of(base).next_back().unwrap().id };
    let ino = file(w, name);
    w.op(MetaOp::ChangeSnapshots(Box::new(Change::SetBase { ino, base }))).unwrap();
    ino
}

fn encode(w: &mut World, ino: InodeId, index: u32) -> ChunkId {
    let Outcome::Reserved { chunk, .. } = w.apply(Command::Encoding(EncodingChange::ReserveStripe)) else { panic!() };
    assert_eq!(w.apply(Command::Encoding(new_stripe(w.state.place(ino, index), chunk, &w.cs[..3]))), Outcome::Done);
    chunk
}

fn change(w: &mut World, change: BaseChange) -> bool {
    w.apply(Command::ChangeBase { change, time: 5 }) == Outcome::Done
}

fn protect(w: &mut World, ino: InodeId, replicas: u8) -> bool {
    let requirement = Requirement { replicas, parity: replicas.saturating_sub(1), domain: 1 };
    let protection = Protection { requirement, newest_chunk: w.state.newest_cloned_chunk(ino) };
    change(w, BaseChange::Protect { ino, protection })
}

fn norms(w: &World, ino: InodeId) -> Vec<u8> {
    w.state.all_chunks(ino).map(|(.., record)| record.norm).collect()
}

/// Returns a template whose first chunk is in the snapshot of its clone, and whose second chunk is later.
fn template(level: u16) -> (World, InodeId) {
    let mut w = World::new();
    w.apply(Command::FeatureLevel { level });
    let gold = file(&mut w, "gold");
    allocate(&mut w, gold, 0);
    clone_of(&mut w, gold, "vm");
    allocate(&mut w, gold, 1);
    (w, gold)
}

#[test]
fn the_chunks_that_clones_read_keep_their_replicas_through_layout_changes_and_decoding() {
    let (mut w, gold) = template(BASES_LEVEL);
    assert!(protect(&mut w, gold, 5));
    assert_eq!((norms(&w, gold), w.state.inode(gold).unwrap().layout.norm), (vec![5, 3], 3));
    w.op(MetaOp::SetLayout { ino: gold, change: LayoutChange { replicas: Some((1, 1)), ..Default::default() } })
        .unwrap();
    assert_eq!(norms(&w, gold), [5, 1]);

    let stripe = encode(&mut w, gold, 0);
    let Outcome::Reserved { base, .. } = w.apply(Command::Encoding(EncodingChange::ReserveReplicaIds { stripe }))
    else {
        panic!()
    };
    let (place, members) = (w.state.place(gold, 0), members(&w.cs[..1], base));
    w.apply(Command::Encoding(EncodingChange::Decode { place, members, ver: ViewVer(2) }));
    assert_eq!(norms(&w, gold), [5, 1]);
    assert!(!protect(&mut w, gold, 200));
    assert!(change(&mut w, BaseChange::Protect { ino: gold, protection: Protection::default() }));
    assert_eq!(norms(&w, gold), [1, 1]);
}

#[test]
fn only_a_retained_file_loses_an_encoding_that_its_clones_exceed() {
    let (mut w, gold) = template(BASES_LEVEL);
    w.op(MetaOp::SetEncoding { ino: gold, encoding: Some(Encoding { scheme: SCHEME, after: 1 }) }).unwrap();
    let is_encoded_after = |w: &mut World, replicas| {
        assert!(protect(w, gold, replicas));
        w.state.inode(gold).unwrap().layout.encoding().is_some()
    };
    assert!(is_encoded_after(&mut w, 3));
    w.op(unlink("gold")).unwrap();
    assert!(is_encoded_after(&mut w, 2) && !is_encoded_after(&mut w, 3));
}

#[test]
fn clones_are_found_through_deleted_ones() {
    let (mut w, gold) = template(BASES_LEVEL);
    let middle = clone_of(&mut w, gold, "middle");
    let leaf = clone_of(&mut w, middle, "leaf");
    ["gold", "vm", "middle"].into_iter().for_each(|name| _ = w.op(unlink(name)).unwrap());
    assert!([gold, middle].into_iter().all(|base| w.state.file_snapshots().live_clones(base).into_iter().eq([leaf])));
    assert!(w.state.base_files(SnapshotId::current(leaf)).eq([middle, gold]));
    assert_eq!(w.state.removal(middle).unwrap().name, b"middle");
    assert!(protect(&mut w, gold, 4));
    w.op(unlink("leaf")).unwrap();
    assert_eq!((w.state.inode(gold).is_none(), w.state.protection(gold)), (true, Protection::default()));
}

#[test]
fn only_what_no_snapshot_of_a_retained_file_contains_is_freed() {
    let (mut w, gold) = template(BASES_LEVEL);
    allocate(&mut w, gold, 2);
    let (kept, later) = (encode(&mut w, gold, 0), encode(&mut w, gold, 2));
    let chunks = vec![kept, later, allocate(&mut w, gold, 0), w.state.chunk_at(gold, 1).unwrap()];
    let (free, prune) = (BaseChange::Free { ino: gold, chunks }, BaseChange::PruneStripe { stripe: kept, blocks: 9 });
    assert!(!change(&mut w, free.clone()) && !change(&mut w, prune.clone()), "the file is not deleted");
    w.op(unlink("gold")).unwrap();
    assert!(change(&mut w, free) && change(&mut w, prune.clone()) && change(&mut w, prune));
    assert_eq!((w.state.count_chunks(gold), w.state.stripes().at(gold, 0)), ((0, 1), Some(kept)));
    let record = w.state.stripe(kept).unwrap();
    assert_eq!(record.built.old_blocks, [(0, 9), (1, 4)]);
    assert_eq!(PruneMark::of(record.write.file_end), Some(PruneMark::Pruned));
}

#[test]
fn a_file_that_was_retained_below_the_level_lacks_only_its_name() {
    let (mut w, gold) = template(BASES_LEVEL - 1);
    w.op(unlink("gold")).unwrap();
    assert!(!protect(&mut w, gold, 4));
    w.apply(Command::FeatureLevel { level: BASES_LEVEL });
    let chunks = vec![w.state.chunk_at(gold, 1).unwrap()];
    assert!(protect(&mut w, gold, 4) && change(&mut w, BaseChange::Free { ino: gold, chunks }));
    assert_eq!((norms(&w, gold), w.state.removal(gold)), (vec![4], None));
}

#[test]
fn the_format_is_stable() {
    let (mut w, gold) = template(BASES_LEVEL);
    let stripe = encode(&mut w, gold, 0);
    w.op(unlink("gold")).unwrap();
    let requirement = Requirement { replicas: 4, parity: 3, domain: 2 };
    let changes = [
        BaseChange::Protect { ino: gold, protection: Protection { requirement, newest_chunk: ChunkId(1) } },
        BaseChange::Free { ino: gold, chunks: vec![ChunkId(2)] },
        BaseChange::PruneStripe { stripe, blocks: 9 },
    ];
    let commands = changes.map(|change| Command::ChangeBase { change, time: 5 });
    let encoded = commands.each_ref().map(Command::encode).concat();
    commands.into_iter().for_each(|command| assert_eq!(w.apply(command), Outcome::Done));
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/commands-bases.bin");
    if std::env::var_os("PSTORAGE_WRITE_GOLDEN").is_some() {
        std::fs::write(&path, &encoded).unwrap();
    }
    assert!(std::fs::read(&path).unwrap() == encoded, "the encoding of a command changed");
    assert_eq!(crate::golden::load_golden("snapshot-bases.bin", &w).protection(gold).requirement, requirement);
}
