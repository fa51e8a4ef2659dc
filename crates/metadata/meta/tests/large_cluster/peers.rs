//! Scripted chunk servers and clients. They send what the real ones send to the leader, but store no data.

use crate::layout::{Files, Size, client_id, server_id};
use meta_state::State;
use replica::state::ReplicaState;
use std::collections::{BTreeMap, BTreeSet};
use types::{BootVerifier, ChunkId, Incarnation, InodeId, LeaseEpoch, Nanos, NodeId, ReplicaId, Seq, SessionId};
use wire::meta::{HeldLease, ViewRequest};
use wire::server::{Site, Space};
use wire::share::Sharing;
use wire::{CsToMds, FromMds, LeaseKind, MdsToCs, ReplicaReport, ToMds};

pub const CAPACITY: u64 = 20 << 40;
const INVENTORY_PART: usize = 4096;
/// The epoch under which the files were written.
pub const WRITTEN: LeaseEpoch = LeaseEpoch(1);

pub struct Server {
    n: usize,
    size: Size,
    /// It reports every chunk of a fenced client, as if it had them all.
    pub reports_all: bool,
    pub allocated: u64,
    pub is_up: bool,
    pub is_registered: bool,
    pub is_inventoried: bool,
    incarnation: Incarnation,
    /// The chunk at which the inventory continues.
    listed_to: ChunkId,
    unclean: BTreeSet<ChunkId>,
    pub addresses: BTreeSet<NodeId>,
}

impl Server {
    pub fn new(n: usize, size: Size) -> Server {
        let (incarnation, listed_to, unclean, addresses) =
            (Incarnation(1), ChunkId::NONE, BTreeSet::new(), BTreeSet::new());
        Server {
            n,
            size,
            reports_all: false,
            allocated: CAPACITY / 10,
            is_up: true,
            is_registered: false,
            is_inventoried: false,
            incarnation,
            listed_to,
            unclean,
            addresses,
        }
    }

    pub fn restart_after_power_loss(&mut self, state: &State) {
        let unclean = state.chunks_on(server_id(self.n), ChunkId::NONE).collect();
        *self = Server { incarnation: Incarnation(self.incarnation.0 + 1), unclean, ..Server::new(self.n, self.size) };
    }

    pub fn has_unclean_replicas(&self) -> bool {
        !self.unclean.is_empty()
    }

    /// Returns the message that is due every half second.
    pub fn periodic(&self, resyncing: Vec<(ChunkId, u64)>) -> CsToMds {
        let (cs, incarnation, (addr, host)) = (server_id(self.n), self.incarnation, self.size.server_address(self.n));
        let space = Space {
            capacity: CAPACITY,
            allocated: self.allocated,
            unclean: self.unclean.len() as u64,
            ..Space::default()
        };
        if self.is_registered {
            let (load, last_error, stalled) = (Default::default(), String::new(), Nanos::ZERO);
            return CsToMds::Heartbeat { cs, incarnation, space, load, last_error, tails: vec![], resyncing, stalled };
        }
        let (boot, lost_memory, proxy) = (BootVerifier(incarnation.0), self.has_unclean_replicas(), Default::default());
        CsToMds::Register { cs, incarnation, boot, lost_memory, addr, host, site: Site::default(), space, proxy }
    }

    fn inventory(&mut self, part: u32, state: &State) -> CsToMds {
        let cs = server_id(self.n);
        let chunks = state.chunks_on(cs, self.listed_to).take(INVENTORY_PART);
        let replicas: Vec<_> = chunks.filter_map(|chunk| Some((chunk, state.replica_on(cs, chunk)?))).collect();
        let unusable = replicas.iter().map(|(chunk, _)| *chunk).filter(|chunk| self.unclean.contains(chunk)).collect();
        let last = replicas.len() < INVENTORY_PART;
        self.listed_to = if last { ChunkId::NONE } else { ChunkId(replicas[INVENTORY_PART - 1].0.0 + 1) };
        CsToMds::Inventory { cs, incarnation: self.incarnation, part, last, replicas, unusable }
    }

    fn report(&self, chunk: ChunkId, replica: ReplicaId, files: &Files) -> ReplicaReport {
        let (file, last) = (files.of_chunk(chunk), Seq(5));
        let (file_end, unclean) = ((chunk.0 + 1 - file.chunks.start) << file.chunk_log2, self.unclean.contains(&chunk));
        let empty = replica::member::report(&ReplicaState::new(chunk, replica));
        ReplicaReport {
            written: WRITTEN,
            last,
            stable: last,
            flushed: last,
            file: file.ino,
            file_end,
            unclean,
            ..empty
        }
    }

    fn fence(
        &self,
        session: SessionId,
        epoch: LeaseEpoch,
        (after, limit): (ChunkId, usize),
        state: &State,
        files: &Files,
    ) -> CsToMds {
        let (cs, own, count) = (server_id(self.n), files.of_client(session.0 as usize - 1), limit.saturating_add(1));
        let written = own[0].chunks.start.max(after.0 + 1)..own[own.len() - 1].chunks.end;
        let mut listed = BTreeSet::from_iter(self.unclean.range(ChunkId(after.0 + 1)..).take(count).copied());
        listed.extend(state.chunks_on(cs, ChunkId(written.start)).take_while(|c| c.0 < written.end).take(count));
        listed.extend(written.clone().take(if self.reports_all { count } else { 0 }).map(ChunkId));
        let report = |chunk: &ChunkId| {
            let writer = if written.contains(&chunk.0) { session } else { SessionId::NONE };
            ReplicaReport {
                session: writer,
                ..self.report(*chunk, state.replica_on(cs, *chunk).unwrap_or_default(), files)
            }
        };
        let reports = listed.iter().take(limit).map(report).collect();
        match listed.len() <= limit {
            true => CsToMds::SessionFenced { cs, session, epoch, reports },
            false => CsToMds::SessionFencedPart { session, epoch, reports },
        }
    }

    pub fn handle(&mut self, message: MdsToCs, state: &State, files: &Files) -> Option<CsToMds> {
        let (cs, incarnation) = (server_id(self.n), self.incarnation);
        match message {
            MdsToCs::Registered { .. } => {
                (self.is_registered, self.is_inventoried, self.listed_to) = (true, false, ChunkId::NONE);
                Some(self.inventory(0, state))
            }
            MdsToCs::InventoryOk { part, .. } => {
                self.is_inventoried = self.listed_to == ChunkId::NONE;
                (!self.is_inventoried).then(|| self.inventory(part + 1, state))
            }
            MdsToCs::HeartbeatOk { servers, .. } => {
                self.addresses.extend(servers.into_iter().map(|(node, _)| node));
                None
            }
            MdsToCs::FenceSession { session, epoch, .. } | MdsToCs::WitnessSession { session, epoch, .. } => {
                Some(self.fence(session, epoch, (ChunkId::NONE, usize::MAX), state, files))
            }
            MdsToCs::FenceSessionInParts { session, epoch, after, limit, .. } => {
                Some(self.fence(session, epoch, (after, limit as usize), state, files))
            }
            MdsToCs::FenceChunk { chunk, epoch, replica, .. } => {
                let report = ReplicaReport { promised: epoch, ..self.report(chunk, replica, files) };
                Some(CsToMds::Fenced { cs, incarnation, epoch, report })
            }
            MdsToCs::MarkClean { chunk, epoch, replica, .. } => {
                self.unclean.remove(&chunk);
                let report = ReplicaReport { promised: epoch, ..self.report(chunk, replica, files) };
                Some(CsToMds::MarkedClean { cs, epoch, ok: true, report })
            }
            MdsToCs::Converge { chunk, epoch, replica, .. } => {
                Some(CsToMds::Converged { cs, chunk, replica, epoch, ok: true })
            }
            MdsToCs::Replace { chunk, epoch, replica, .. } => {
                self.unclean.remove(&chunk);
                let report = ReplicaReport { promised: epoch, ..self.report(chunk, replica, files) };
                Some(CsToMds::Replaced { cs, epoch, ok: true, report })
            }
            MdsToCs::Verify { number, replicas } => Some(CsToMds::Verified { cs, incarnation, number, replicas }),
            MdsToCs::Delete { chunk, replica, .. } => {
                self.unclean.remove(&chunk);
                Some(CsToMds::Deleted { cs, chunk, replica })
            }
            _ => None,
        }
    }
}

pub struct Client {
    pub incarnation: Incarnation,
    pub session: SessionId,
    pub is_up: bool,
    pub is_attached: bool,
    /// The client ignores recalls and revocations.
    pub is_stuck: bool,
    pub leases: BTreeMap<InodeId, LeaseEpoch>,
    /// The number of its requests, and of the replies to them.
    pub requests: u32,
    pub replies: u32,
}

impl Client {
    pub fn new(n: usize, files: &Files) -> Client {
        let leases = files.of_client(n).iter().map(|file| (file.ino, WRITTEN)).collect();
        let (incarnation, session) = (client_id(n), SessionId(n as u64 + 1));
        Client {
            incarnation,
            session,
            is_up: true,
            is_attached: false,
            is_stuck: false,
            leases,
            requests: 0,
            replies: 0,
        }
    }

    /// Returns the message that is due every five seconds, or every 150 ms until it is attached.
    pub fn periodic(&self, now: Nanos) -> ToMds {
        let (incarnation, session, ends, stamp) = (self.incarnation, self.session, vec![], now.0);
        if self.is_attached {
            return ToMds::Renew { session, incarnation, ends, load: Default::default(), stamp };
        }
        let held = self.leases.iter().map(|(&ino, &epoch)| HeldLease { ino, kind: LeaseKind::Write, epoch }).collect();
        let (sharing, description) = (Sharing::No, format!("client {}", session.0));
        ToMds::Attach { incarnation, session, held, ends, may_cache: true, sharing, description, stamp }
    }

    pub fn handle(&mut self, message: FromMds) -> Option<ToMds> {
        let Client { incarnation, session, .. } = *self;
        if let FromMds::MetaOk { outcome, .. } = &message {
            assert!(outcome.is_ok(), "{outcome:?}");
            self.replies += 1;
        }
        match message {
            FromMds::AttachOk { revoked, .. } => {
                self.is_attached = true;
                revoked.iter().for_each(|lease| _ = self.leases.remove(&lease.ino));
                None
            }
            FromMds::SessionGone { .. } => panic!("the session of a running client was ended"),
            FromMds::Grant(grant) | FromMds::MetaOk { grant: Some(grant), .. } => {
                self.leases.insert(grant.ino, grant.epoch);
                None
            }
            FromMds::Recall { ino, epoch, keep } if !self.is_stuck => {
                self.leases.remove(&ino);
                Some(ToMds::Return { session, incarnation, ino, epoch, keep, end: None, lasts: vec![] })
            }
            FromMds::Revoke { ino, epoch } if !self.is_stuck => {
                self.leases.remove(&ino);
                Some(ToMds::RevokeAck { session, incarnation, ino, epoch, end: None })
            }
            FromMds::InvalidateAttrs { term, number, .. } => {
                Some(ToMds::InvalidateAck { session, incarnation, term, number })
            }
            // Unless the world models the copies, a join completes at once.
            FromMds::ViewUpdate { ino, epoch, chunk, view } => {
                let changes = vec![(chunk, view.ver, ViewRequest::Add(view.joiner?))];
                Some(ToMds::ViewChange { session, incarnation, ino, epoch, changes })
            }
            _ => None,
        }
    }
}
