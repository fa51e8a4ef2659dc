//! Makes the commands that change stripes, for the golden and the random tests.

use crate::world::World;
use meta_state::{Command, EncodingChange, NewStripe, Outcome, Place};
use types::rng::Rng;
use types::{ChunkId, CsId, Encoding, InodeId, LeaseEpoch, Member, Scheme, Seq, SessionId, ViewVer};
use wire::names::MetaOp;
use wire::stripes::{Built, Geometry, LastWrite, REPLICA_ID_STEP, shard_id};

pub const SCHEME: Scheme = Scheme { data: 2, parity: 1 };

pub fn members(servers: &[CsId], base: u32) -> Vec<Member> {
    servers.iter().enumerate().map(|(number, cs)| Member::new(*cs, shard_id(base, number))).collect()
}

pub fn new_stripe(place: Place, stripe: ChunkId, servers: &[CsId]) -> EncodingChange {
    let geometry = Geometry { scheme: SCHEME, unit: 128 };
    EncodingChange::Encode(Box::new(NewStripe {
        place,
        stripe,
        shards: members(servers, 0),
        built: Built { geometry, digest: 7, content_blocks: 260, stored_blocks: 393, old_blocks: vec![(1, 4)] },
        write: LastWrite { epoch: LeaseEpoch(3), session: SessionId(1), file_end: 1 << 20, mtime: 5, truncate_gen: 1 },
        epoch: LeaseEpoch(4),
        last: Seq(9),
        has_ops: place.index == 0,
    }))
}

/// Returns a command for one of a file's first chunks. Some do not fit the state, but like the leader, it reserves the
/// ids of decoded replicas.
pub fn random_command(r: &mut Rng, w: &mut World, ino: InodeId) -> Command {
    let mut place = w.state.place(ino, r.below(3) as u32);
    let any_id = ChunkId(r.below(60));
    if r.one_in(12) {
        place.stripe = r.one_in(2).then_some(any_id);
    }
    let (stripe, first, base) = (place.stripe.unwrap_or(any_id), r.index(5), REPLICA_ID_STEP * r.below(4) as u32);
    let mut servers = Vec::from_iter(w.cs.iter().cycle().skip(first).take(3).copied());
    if r.one_in(8) {
        servers[r.index(3)] = CsId(*r.pick(&[0, 1025, 2000]));
    }
    Command::Encoding(match r.below(14) {
        0..3 => return Command::AllocChunks { ino, chunks: vec![(place.index, servers)] },
        3 => {
            let encoding = r.one_in(2).then_some(Encoding { scheme: SCHEME, after: 1 });
            return w.command(MetaOp::SetEncoding { ino, encoding });
        }
        4..7 => match w.apply(Command::Encoding(EncodingChange::ReserveStripe)) {
            Outcome::Reserved { chunk, .. } if !r.one_in(12) => new_stripe(place, chunk, &servers),
            _ => new_stripe(place, place.stripe.unwrap_or(ChunkId(u64::MAX)), &servers),
        },
        7 => {
            let reserved = w.apply(Command::Encoding(EncodingChange::ReserveReplicaIds { stripe }));
            let base = if let Outcome::Reserved { base, .. } = reserved { base } else { base };
            EncodingChange::Decode { place, members: members(&servers, base), ver: ViewVer(r.below(30) as u32) }
        }
        8 | 9 => EncodingChange::MoveShards { stripe, shards: members(&servers[..1 + r.index(3)], base) },
        10 => {
            let chunk = w.state.stripes().at(ino, place.index).unwrap_or(ChunkId(u64::MAX));
            EncodingChange::Discard { chunk, members: members(&servers, base) }
        }
        11 => EncodingChange::ReserveReplicaIds { stripe },
        12 => EncodingChange::SkipReplicaIds { stripe },
        _ => EncodingChange::ReserveStripe,
    })
}
