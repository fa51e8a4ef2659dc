//! The states of the server and of its replicas, as the leaves store them.

use super::leaf;
use super::page::Page;
use super::record::{decode_sections, take_ops, with_ops, with_sections};
use replica::lineage::Lineage;
use replica::state::{ReplicaState, ServerState};
use serde::{Deserialize, Serialize};

/// The per-replica data that leaves store in addition to the unit table.
#[derive(Serialize, Deserialize)]
pub(crate) struct StateItem {
    pub state: ReplicaState,
    /// The parts of the unit table that are in leaves, and the lists of pages. A part that is missing at startup indicates corruption.
    pub parts: Vec<u16>,
    /// The other parts before the version area. If there are any, the stored `parts` end with [`HAS_PAGES`], and the pages follow.
    #[serde(skip)]
    pub pages: Vec<Page>,
}

const HAS_PAGES: u16 = 0;
const ALWAYS_ENCODES: &str = "postcard can serialize every state";

/// Encodes the server's state as fragments.
pub(crate) fn encode_server_state(server: &ServerState, lineage: &Lineage) -> Vec<Vec<u8>> {
    // The first release ignores trailing bytes after the server state, so appending the lineage is compatible.
    let is_alone = lineage.is_empty() && with_sections(Vec::new(), server).is_empty();
    let bytes = if is_alone { postcard::to_vec(server) } else { postcard::to_vec(&(server, lineage)) };
    leaf::fragments(&with_sections(bytes.expect(ALWAYS_ENCODES), server))
}

/// Decodes the server's state as written by [`encode_server_state`]. Returns `None` if it is corrupt.
pub(crate) fn decode_server_state(bytes: &[u8]) -> Option<(ServerState, Lineage)> {
    let (mut server, rest) = postcard::take_from_bytes::<ServerState>(bytes).ok()?;
    let (lineage, rest) = postcard::take_from_bytes(rest).unwrap_or_default();
    // The next registration supplies the ended sessions again before anything is served.
    _ = decode_sections(rest, &mut server);
    Some((server, lineage))
}

/// Encodes a replica's state as fragments.
pub(crate) fn encode_state(mut item: StateItem) -> Vec<Vec<u8>> {
    item.parts.extend((!item.pages.is_empty()).then_some(HAS_PAGES));
    let mut bytes = postcard::to_vec(&item).expect(ALWAYS_ENCODES);
    if !item.pages.is_empty() {
        postcard::to_extend(&item.pages, &mut bytes).expect(ALWAYS_ENCODES);
    }
    leaf::fragments(&with_ops(bytes, &item.state))
}

/// Decodes a replica's state as written by [`encode_state`]. Returns `None` if it is corrupt.
pub(crate) fn decode_state(bytes: &[u8]) -> Option<StateItem> {
    let (mut item, mut rest) = postcard::take_from_bytes::<StateItem>(bytes).ok()?;
    if item.parts.pop_if(|part| *part == HAS_PAGES).is_some() {
        (item.pages, rest) = postcard::take_from_bytes(rest).ok()?;
    }
    item.state.ops = take_ops(rest)?;
    Some(item)
}

#[cfg(test)]
mod tests {
    use super::*;
    use replica::intents::{Intent, WriteIntents};
    use types::{ChunkId, InodeId, SessionId};

    #[test]
    fn the_encoding_of_write_intents_does_not_change() {
        let intent = |writer, bits| Intent { writer: SessionId(writer), file: InodeId(300), bits };
        let mut intents = WriteIntents::default();
        intents.forget_losses(ChunkId(5));
        intents.forget_losses(ChunkId(6));
        intents.active.push(intent(7, 0));
        intents.on_opened(true);
        intents.active.push(intent(8, 2));
        let server = ServerState { intents: Some(intents), ..ServerState::default() };
        let (no_sessions, active, lost) = ([0, 0, 0], [1, 8, 172, 2, 2], [1, 7, 172, 2, 0]);
        let stored = [&no_sessions[..], &active, &lost, &[1, 6, 5]].concat();
        assert_eq!(with_sections(Vec::new(), &server), stored);
        let mut decoded = ServerState::default();
        assert_eq!((decode_sections(&stored, &mut decoded), decoded), (Some(()), server));
    }
}
