//! Changes that affect too many chunks for one command.

use crate::stripes::new_stripe;
use crate::world::{World, unlink};
use meta_state::{CHANGED_CHUNKS_MAX, Command, EncodingChange, Outcome, State, overlay_index};
use types::{InodeId, LayoutChange, LeaseEpoch};
use wire::hello::LARGE_FILES_LEVEL;
use wire::names::MetaOp;

const CHUNKS: u32 = CHANGED_CHUNKS_MAX as u32 + 100;

fn allocate(w: &mut World, ino: InodeId, indexes: std::ops::Range<u32>) {
    w.apply(Command::AllocChunks { ino, chunks: indexes.map(|index| (index, w.cs[..3].to_vec())).collect() });
}

fn large_file(level: u16) -> (World, InodeId) {
    let mut w = World::new();
    w.apply(Command::FeatureLevel { level });
    let ino = w.file("large", None);
    allocate(&mut w, ino, 0..CHUNKS);
    (w, ino)
}

fn truncate(w: &mut World, ino: InodeId, chunks: u64) {
    let op =
        MetaOp::Truncate { ino, size: chunks << 20, epoch: LeaseEpoch(1), end: u64::from(CHUNKS) << 20, zeroed: false };
    w.op(op).unwrap();
}

/// Each step starts from a state that has been reopened.
fn reap_all(w: &mut World) -> usize {
    (0..)
        .take_while(|_| {
            w.state = State::open(w.state.kv().clone()).unwrap();
            w.state.is_reap_due() && w.apply(Command::Reap { steps: 64 }) != Outcome::Done
        })
        .count()
}

#[test]
fn a_truncation_ends_in_steps_or_before_the_next_allocation() {
    let (mut w, ino) = large_file(LARGE_FILES_LEVEL - 1);
    truncate(&mut w, ino, 2);
    assert_eq!((w.state.counts().chunks, reap_all(&mut w)), (2, 0));

    let (mut w, ino) = large_file(LARGE_FILES_LEVEL);
    truncate(&mut w, ino, 2);
    assert!(w.state.is_truncating(ino) && w.state.inode(ino).is_some_and(|inode| inode.attr.size == 2 << 20));
    assert_eq!((reap_all(&mut w), w.state.counts().chunks), (2, 2));

    allocate(&mut w, ino, 0..CHUNKS);
    let old = w.state.chunk_at(ino, CHUNKS - 1);
    truncate(&mut w, ino, 0);
    allocate(&mut w, ino, CHUNKS - 1..CHUNKS);
    assert!(w.state.chunk_at(ino, CHUNKS - 1) > old);
    assert_eq!((reap_all(&mut w), w.state.counts().chunks), (0, 1));
}

#[test]
fn holders_use_the_lowest_min_until_a_layout_has_reached_all_chunks() {
    let (mut w, ino) = large_file(LARGE_FILES_LEVEL);
    let set = |w: &mut World, replicas| {
        w.op(MetaOp::SetLayout { ino, change: LayoutChange { replicas: Some(replicas), ..Default::default() } })
            .unwrap();
        w.state.interim_min(ino)
    };
    assert_eq!([(3, 3), (2, 1), (3, 3)].map(|replicas| set(&mut w, replicas)), [Some(2), Some(1), Some(1)]);
    assert_eq!((reap_all(&mut w), w.state.interim_min(ino)), (2, None));
    assert!(w.state.all_chunks(ino).all(|(.., chunk)| (chunk.norm, chunk.min) == (3, 3)));

    set(&mut w, (2, 2));
    w.op(unlink("large")).unwrap();
    reap_all(&mut w);
    let cs = w.cs[0];
    w.op(MetaOp::ReleaseCs { cs, force: true }).unwrap();
    w.apply(Command::DropCs { cs, time: 1 });
    assert_eq!((reap_all(&mut w), w.state.tombstones(cs).count()), (2, 0));
}

#[test]
fn a_chunk_over_a_distant_stripe_tells_its_index() {
    let (mut w, index) = (World::new(), 1_000_000);
    w.apply(Command::FeatureLevel { level: LARGE_FILES_LEVEL });
    let ino = w.file("large", None);
    allocate(&mut w, ino, index..index + 1);
    let Outcome::Reserved { chunk, .. } = w.apply(Command::Encoding(EncodingChange::ReserveStripe)) else { panic!() };
    w.apply(Command::Encoding(new_stripe(w.state.place(ino, index), chunk, &w.cs[..3])));
    allocate(&mut w, ino, index..index + 1);
    let (_, chunk, record) = w.state.all_chunks(ino).next().unwrap();
    assert_eq!(overlay_index(chunk, record.view.ver), Some(index));
}

#[test]
fn the_format_of_an_unfinished_change_is_stable() {
    let (mut w, ino) = large_file(LARGE_FILES_LEVEL);
    truncate(&mut w, ino, 2);
    assert!(crate::golden::load_golden("snapshot-unfinished-change.bin", &w).is_truncating(ino));
}
