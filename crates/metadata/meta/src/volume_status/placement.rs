//! Counts what each server stores of a volume.

use super::sources;
use crate::volumes::marks;
use meta_state::State;
use std::collections::BTreeMap;
use types::{CsId, InodeId};
use wire::volume::status::{Holdings, Part, PlacementCursor, StatusReply};

const CHUNKS_PER_PAGE: usize = 1024;

/// A page covers chunks of one file.
pub(super) fn page(state: &State, volume: InodeId, from: PlacementCursor) -> StatusReply {
    let mut files = sources::of(state, volume, &marks(state, volume).unwrap_or_default());
    files.retain(|file| file.part != Part::Store);
    let (_, chunks) = state.count_chunks(volume);
    let Some(file) = files.get(from.file as usize) else {
        return StatusReply::Placement { chunks, servers: Vec::new(), next: None };
    };
    let mut servers = BTreeMap::<CsId, Holdings>::new();
    let mut count = |cs: CsId, is_shard: bool| {
        let holdings = servers.entry(cs).or_default();
        match (file.part, is_shard) {
            (Part::Own, false) => holdings.replicas += 1,
            (Part::Own, true) => holdings.shards += 1,
            _ => holdings.inherited += 1,
        }
    };
    let first = state.next_place(file.ino, from.index);
    let mut places = std::iter::successors(first, |place| state.next_place(file.ino, place.index.checked_add(1)?));
    for place in places.by_ref().take(CHUNKS_PER_PAGE) {
        if let Some(chunk) = place.chunk.filter(|(id, _)| *id <= file.newest_chunk).and_then(|(id, _)| state.chunk(id))
        {
            chunk.view.members.iter().for_each(|member| count(member.cs, false));
        }
        let stripe = place.stripe.and_then(|id| state.stripe(id));
        if let Some(stripe) = stripe.filter(|stripe| stripe.origin.chunk <= file.newest_chunk) {
            stripe.servers().filter(|cs| cs.is_some()).for_each(|cs| count(cs, true));
        }
    }
    let next = match places.next() {
        Some(place) => Some(PlacementCursor { index: place.index, ..from }),
        None => {
            Some(PlacementCursor { file: from.file + 1, index: 0 }).filter(|next| (next.file as usize) < files.len())
        }
    };
    StatusReply::Placement { chunks, servers: servers.into_iter().collect(), next }
}
