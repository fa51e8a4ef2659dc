//! What a healthy cluster must reach without an operator's help.

use super::super::{Run, STALL_LIMIT, Setting, newest_state};
use crate::actor::Role;
use crate::cluster::ChunkActor;
use crate::cluster::servers::ENCODING_BYTES_MIN;
use crate::system::System;
use crate::world::{MS, World};
use meta_state::{Place, State};
use types::InodeId;

impl<W: Setting> Run<W> {
    /// Waits until a check passes.
    pub(super) fn eventually(&mut self, check: impl Fn(&mut Self) -> Result<(), String>) -> Result<(), String> {
        let limit = self.world.now() + 3 * STALL_LIMIT;
        loop {
            match check(self) {
                Err(why) if self.world.now() > limit => return Err(format!("stall: {why}")),
                Err(_) => self.run_for(250 * MS)?,
                Ok(()) => return Ok(()),
            }
        }
    }

    pub(super) fn state(&mut self) -> Result<&State, String> {
        newest_state(&mut self.world).ok_or_else(|| "no metadata server is running".into())
    }

    /// Waits until every chunk is stored as its layout wants, and every stripe is complete.
    pub(in super::super) fn await_conversions(&mut self) -> Result<(), String> {
        self.eventually(|run| {
            run.cluster.observe(&mut run.world);
            let (state, mut ino) = (run.state()?.clone(), InodeId::NONE);
            while let Some(next) = state.next_stored_file(ino) {
                ino = next;
                let mut places =
                    std::iter::successors(state.next_place(ino, 0), |place| state.next_place(ino, place.index + 1));
                if let Some(place) = places.find(|place| !run.is_converted(&state, *place)) {
                    return Err(format!("{place:?} is not stored as its layout wants"));
                }
            }
            run.cluster.survey.check_stripes(&mut run.world)
        })
    }

    fn is_converted(&mut self, state: &State, Place { ino, chunk, stripe, .. }: Place) -> bool {
        let Some(file) = state.inode(ino).filter(|file| !file.inline) else { return true };
        match (file.layout.encoding(), chunk, stripe.and_then(|stripe| state.stripe(stripe))) {
            // Its writer has ten minutes to learn of that.
            (_, Some((chunk, _)), _) if state.losses(ino).any(|loss| loss.chunk == chunk) => true,
            (None, _, stripe) => stripe.is_none(),
            (Some(encoding), None, Some(stripe)) => {
                let garbage = stripe.built.old_blocks.iter().filter(|(id, _)| !state.has_snapshot(ino, *id));
                stripe.scheme() == encoding.scheme
                    && garbage.map(|(_, blocks)| blocks).sum::<u32>() <= stripe.built.content_blocks / 16
            }
            (Some(_), Some((chunk, _)), None) => {
                let mut members = state.chunk(chunk).into_iter().flat_map(|record| record.view.members);
                let is_small = |server: &mut ChunkActor| {
                    let store = server.0.store();
                    store.allocated_bytes(chunk) + store.old_content_bytes(chunk) < ENCODING_BYTES_MIN
                };
                file.attr.size < ENCODING_BYTES_MIN
                    || members.any(|member| {
                        self.cluster.survey.slot(member).and_then(|slot| self.world.node(slot)).is_some_and(is_small)
                    })
            }
            (Some(_), ..) => false,
        }
    }

    /// Waits until the servers store nothing that the metadata does not refer to, apart from their trash.
    pub(in super::super) fn await_no_garbage(&mut self) -> Result<(), String> {
        self.eventually(|run| find_garbage(&mut run.world).map_or(Ok(()), Err))
    }
}

fn find_garbage(world: &mut World) -> Option<String> {
    let mut stored = Vec::new();
    for slot in world.slots_of(Role::Cs) {
        let is_in_use = !world.slot(slot).disk_failed;
        let Some(types::NodeId::Cs(cs)) = world.slot(slot).id.filter(|_| is_in_use) else { continue };
        let replicas = world.node::<ChunkActor>(slot).into_iter().flat_map(|server| server.0.store().replicas());
        // A takeover that fails may leave an empty replica until the next inventory.
        let replicas = replicas.filter(|replica| replica.file != InodeId::NONE);
        // So may a chunk's first write that arrives after the deletion. Whatever a build stores is stable.
        let replicas = replicas.filter(|replica| replica.stable > types::Seq(0));
        stored.extend(replicas.map(|replica| (cs, replica.clone())));
    }
    let state = newest_state(world)?;
    let (cs, left) = stored.iter().find(|(cs, stored)| state.replica_on(*cs, stored.chunk) != Some(stored.replica))?;
    Some(format!("chunk server {cs} keeps {left:?}"))
}
