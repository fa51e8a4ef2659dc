//! Tests new memory limits on an open store.

use crate::bench::{Bench, CHUNK};
use chunk_store::{Effects, OpenOptions, Ticket};
use types::BootVerifier;

/// Reads the first block, and returns whether that needed the disk.
fn reads_disk(b: &mut Bench) -> bool {
    let mut begun = Effects::default();
    b.store.read(Ticket(7), CHUNK, 0, 4096, true, &mut begun).unwrap();
    let has_operations = !begun.ops.is_empty();
    b.run(|_, fx| *fx = begun);
    has_operations
}

#[test]
fn smaller_caches_release_their_blocks_and_larger_ones_fill_again() {
    let (mut b, large) = (Bench::new(1 << 20), OpenOptions::new(BootVerifier(1)));
    let small = OpenOptions { overlay_bytes: 0, cache_bytes: 0, map_cache_bytes: 0, version_cache_bytes: 0, ..large };
    b.write(0, 1, 7);
    assert!(!reads_disk(&mut b));
    b.store.resize_caches(&small);
    assert!(reads_disk(&mut b), "the block is now only in the journal");
    b.checkpoint();
    b.store.resize_caches(&large);
    // The read cache admits a block on its second read.
    assert_eq!([(); 3].map(|()| reads_disk(&mut b)), [true, true, false]);
    b.store.resize_caches(&large);
    assert!(!reads_disk(&mut b), "the same size must keep the content");
    b.store.resize_caches(&small);
    assert!(reads_disk(&mut b));
    assert_eq!(b.first_bytes(0, 1), [7]);
}
