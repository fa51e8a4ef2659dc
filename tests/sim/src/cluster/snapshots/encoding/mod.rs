//! Encodes and decodes the files of a run. Conversions change nothing that the model can see.

mod checks;
pub mod scenarios;

use super::caller::Caller;
use super::operator::meta;
use super::{OPERATOR, Run, Setting};
use crate::actor::{Role, SlotId};
use crate::faults::Fault;
use crate::system::System;
use crate::world::MS;
use client::ClientError;
use types::{Encoding, NodeId, Scheme};
use wire::Msg;
use wire::names::MetaOp;
use wire::stripes::StripeMsg;

/// The rules of erasure coding.
pub const RULES: [&str; 9] = [
    "conversions_compare_positions",
    "conversions_wait_for_holders",
    "conversions_await_builds",
    "builds_are_durable",
    "decoding_verifies_checksums",
    "stripes_keep_versions",
    "overlays_are_merged",
    "confirmations_waited_for",
    "pruned_content_refused",
];

/// The schemes that runs use, the narrowest first.
pub const SCHEMES: [Scheme; 4] = [
    Scheme { data: 2, parity: 1 },
    Scheme { data: 2, parity: 2 },
    Scheme { data: 3, parity: 2 },
    Scheme { data: 4, parity: 2 },
];
/// Further wipes would leave too few ids for the servers that are drained.
const WIPES_MAX: usize = 2;

impl<W: Setting> Run<W> {
    pub(super) fn draw_encoding(&mut self) -> Option<Encoding> {
        let scheme = self.rng.pick(&self.schemes).copied()?;
        Some(Encoding { scheme, after: self.pick(&[0, 0, 1, 3])? })
    }

    /// May start or change conversions, or wipe a server. Returns false if another command is to follow.
    pub(super) fn encoding_command(&mut self, slot: SlotId, file: u32) -> Result<bool, String> {
        match self.rng.below(40) {
            0..5 => {
                let encoding = self.draw_encoding().filter(|_| self.rng.percent(50));
                self.set_encoding(slot, file, encoding)?;
                self.request_conversion(&[file], self.world.now());
            }
            5..20 => self.request_conversion(&self.model.ready_files(), self.world.now()),
            20 | 21 if self.faults.includes(Fault::LoseDisk) => self.wipe_any(slot)?,
            _ => return Ok(false),
        }
        let lead = self.rng.skewed(150 * MS);
        self.run_for(lead)?;
        Ok(self.rng.percent(30))
    }

    fn set_encoding(&mut self, slot: SlotId, file: u32, encoding: Option<Encoding>) -> Result<bool, String> {
        Ok(matches!(self.call(slot, meta(MetaOp::SetEncoding { ino: self.ino(file), encoding }))?, Some(Ok(_))))
    }

    /// Sends an operator's query to all metadata servers.
    fn query(&mut self, query: Msg) {
        let (slot, servers) = (self.clients[OPERATOR], self.cluster.survey.roster.borrow().mds.clone());
        if let Some(operator) = self.world.node::<Caller>(slot) {
            operator.answers.clear();
            operator.queries.extend(servers.into_iter().map(|mds| (NodeId::Mds(mds), query.clone())));
        }
        self.world.wake(slot);
    }

    pub(crate) fn request_conversion(&mut self, files: &[u32], number: u64) {
        let files = files.iter().map(|file| self.ino(*file)).collect();
        self.query(StripeMsg::QueryFiles { files, request: Some(number) }.into());
    }

    fn wipe_any(&mut self, operator: SlotId) -> Result<(), String> {
        self.cluster.observe(&mut self.world);
        let (cluster, world) = (&mut self.cluster, &mut self.world);
        let is_allowed = |slot: &SlotId| {
            cluster.survey.roster.borrow().wiped.len() < WIPES_MAX
                && !world.slot(*slot).disk_failed
                && cluster.can_do_without(world, *slot)
        };
        let slot = self.rng.pick(&world.slots_of(Role::Cs)).copied().filter(is_allowed);
        if let Some(cs) = slot.and_then(|slot| cluster.wipe(world, slot)).filter(|_| self.rng.percent(50)) {
            self.call(operator, meta(MetaOp::ReleaseCs { cs, force: true }))?;
        }
        Ok(())
    }

    pub(crate) fn remove_wiped_servers(&mut self) -> Result<(), String> {
        let wiped = self.cluster.survey.roster.borrow().wiped.clone();
        wiped.into_iter().try_for_each(|(cs, _)| {
            self.insist("remove a wiped server", |run| {
                let reply = run.call(run.clients[OPERATOR], meta(MetaOp::ReleaseCs { cs, force: true }))?;
                Ok(matches!(reply, Some(Ok(_) | Err(ClientError::Meta(_)))))
            })
        })
    }
}
