//! The listing from which `space` breaks the used space down.

use crate::figure::{self, Target};
use crate::layout::{SMALL, Size};
use crate::world::{OPERATOR, World};
use meta::HostOptions;
use meta_state::ROOT;
use std::time::Duration;
use types::InodeId;
use wire::holders::HolderMsg;
use wire::volume::VolumeMsg;

/// Checks that the pages have each chunk once, in order. Returns their number.
fn list_all(w: &mut World) -> usize {
    let (mut position, mut last, mut pages) = (Some((InodeId::NONE, 0)), 0, 0);
    while let Some(from) = position {
        w.send(OPERATOR, VolumeMsg::Holders(HolderMsg::ListStored { top: ROOT, from }).into());
        w.run_until("a page", |w| w.page.is_some());
        let Some(HolderMsg::Stored { files, next }) = w.page.take() else { panic!("the reply is no page") };
        for chunk in files.iter().flat_map(|file| &file.chunks) {
            last += 1;
            assert_eq!((chunk.id.0, chunk.members.len()), (last, 3));
        }
        position = next;
        pages += 1;
    }
    assert_eq!(last, w.state().counts().chunks);
    pages
}

#[test]
fn the_pages_of_a_listing_have_every_chunk_once() {
    let size = Size { chunks: 12_000, volume_chunks: 10_000, ..SMALL };
    let mut w = World::new(size, &HostOptions::default());
    w.wait_for_peers();
    assert!(list_all(&mut w) >= 3, "the large file spans pages");
}

#[test]
#[ignore = "a benchmark that needs a release build and 4 GiB of memory"]
fn a_million_files_are_listed_in_short_turns() {
    let size = Size { clients: 100, leases_per_client: 10_000, chunks: 1_100_000, ..SMALL };
    let mut w = World::new(size, &HostOptions::default());
    w.wait_for_peers();
    let (name, usage) = w.phase("listing of a million files", |w| _ = list_all(w));
    figure::report("CPU time of the listing of a million files", usage.cpu.0 as f64 / 1e9, "s", Target::AtMost(10.0));
    crate::check_turns(&[(name, usage)], size, Duration::from_millis(50));
}
