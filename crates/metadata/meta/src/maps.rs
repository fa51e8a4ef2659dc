//! `Map` requests, with which a lease holder locates or allocates chunks that its grant did not include. See
//! `docs/internals/protocols/sessions-and-leases.md`.

use crate::context::Context;
use crate::details;
use crate::hold::Hold;
use crate::leases::Leases;
use crate::limits::MAP_CHUNKS;
use crate::log::{OnApply, RaftLog};
use crate::observations::Observations;
use crate::requests::MapRequest;
use crate::servers::ChunkServers;
use crate::sessions::Sessions;
use crate::volumes;
use host::node::Effects;
use meta_state::{AllocError, Command, Outcome, is_first_view};
use types::Seq;
use wire::hello::Features;
use wire::meta::ChunkGrant;
use wire::names::MetaError;
use wire::{FromMds, LeaseKind};

const NEIGHBOURS: u32 = 64;

/// Serves `Map` requests. It has no state of its own.
pub(crate) struct MapHandler<'a> {
    pub cx: &'a Context,
    pub log: &'a mut RaftLog,
    pub observations: &'a mut Observations,
    pub hold: &'a Hold,
    pub servers: &'a ChunkServers,
    pub sessions: &'a Sessions,
    pub leases: &'a mut Leases,
}

impl MapHandler<'_> {
    /// Handles a `Map` request. If `allocate` is set, missing chunks are created.
    pub fn handle(&mut self, request: MapRequest, allocate: bool, fx: &mut Effects) {
        let request = MapRequest { count: request.count.clamp(1, MAP_CHUNKS), ..request };
        let Some(kind) = self.held_lease(&request) else {
            return self.send_map_result(&request, Err(MetaError::NotHeld), fx);
        };
        if self.cx.state.is_truncating(request.ino) {
            return; // The client repeats the request.
        }
        if !allocate {
            // Reply after a read index, so that both the lease and the absence of a chunk are confirmed to be current.
            return self.log.queue_map(request);
        }
        let missing: Vec<u32> = request.range().filter(|i| self.cx.state.chunk_at(request.ino, *i).is_none()).collect();
        if missing.is_empty() {
            return self.send_map(&self.with_neighbours(request), fx);
        }
        let Some(layout) = self.cx.state.inode(request.ino).map(|i| i.layout).filter(|_| !self.hold.is_active(self.cx))
        else {
            return;
        };
        // An older client does not check quotas before it writes.
        let first_byte = missing.last().map_or(0, |index| u64::from(*index) << layout.chunk_log2);
        if !details::is_session_aware(self.cx, self.sessions, request.session)
            && details::exceeds_quota(&self.cx.state, request.ino, first_byte + 1)
        {
            return self.send_map_result(&request, Err(MetaError::NoSpace), fx);
        }
        let (mut chunks, rule) = (vec![], self.cx.rule(&layout));
        for i in missing {
            let seed = request.ino.0.rotate_left(32) ^ u64::from(i);
            let placing = self.servers.placing(self.cx);
            let mut servers = placing.choose_near(self.cx.home_of(request.ino), rule, seed);
            if let missing @ 1.. = usize::from(layout.min).saturating_sub(servers.len()) {
                servers.extend(placing.choose_slow(&[], missing, rule, &servers, seed));
            }
            // Encoded and inherited data must stay writable, and above all discardable, for as long as replicated data does.
            let inherits =
                || self.cx.state.stripes().at(request.ino, i).is_some() || self.cx.state.is_clone(request.ino);
            if !placing.has_min(rule, &servers) && inherits() {
                servers = placing.choose_urgent(&[], rule.replicas, rule, &[], seed);
            }
            placing.add_second_site(rule, &mut servers, rule.has_sites && inherits(), seed);
            placing.record_new_chunk(&servers);
            chunks.push((i, servers));
        }
        // In each of the following cases the request is dropped, and the client retries.
        let placing = self.servers.placing(self.cx);
        // A new leader soon learns which servers are alive.
        if placing.has_unregistered_servers()
            && chunks.iter().any(|(_, servers)| servers.len() < usize::from(layout.norm))
        {
            return;
        }
        let enough = chunks.iter().all(|(_, servers)| placing.has_min(rule, servers));
        // A server that is restarting is no lack of space, until it is declared offline. A volume waits for
        // offline servers too, because its guest would take the error for a full disk.
        if !enough && kind == LeaseKind::Write {
            let is_volume = volumes::attached_sessions(&self.cx.state, request.ino).next().is_some();
            let awaited = placing.awaited_servers(rule, &self.servers.offline(self.cx), is_volume);
            if chunks.iter().all(|(_, servers)| placing.has_min(rule, &[&servers[..], &awaited].concat())) {
                return;
            }
        }
        // A second site that is not full is about to return, or to be declared down.
        let needed =
            chunks.iter().flat_map(|(_, servers)| self.servers.sites().second_site_servers(self.cx, rule, servers));
        let needed = Vec::from_iter(needed);
        if enough && !needed.is_empty() && !self.servers.are_full(self.cx, rule, &needed) {
            return;
        }
        let enough = enough && needed.is_empty();
        if !enough {
            let found = chunks.iter().map(|(_, servers)| servers.len()).min().unwrap_or(0);
            self.observations.record_no_space(self.cx.now, layout, found);
        }
        if kind != LeaseKind::Write || !enough {
            let e = if enough { MetaError::NotHeld } else { MetaError::NoSpace };
            return self.send_map_result(&request, Err(e), fx);
        }
        self.log.propose(self.cx, &Command::AllocChunks { ino: request.ino, chunks }, OnApply::Alloc(request));
    }

    /// Each snapshot and conversion makes the file's writer fetch the map again, and a writer asks for one chunk at a time.
    fn with_neighbours(&self, request: MapRequest) -> MapRequest {
        let (state, ino) = (&self.cx.state, request.ino);
        if request.count > 1 || state.file_snapshots().terms(ino).newest == 0 && !state.stripes().has_any_in(ino) {
            return request;
        }
        MapRequest { first: request.first - request.first % NEIGHBOURS, count: NEIGHBOURS, ..request }
    }

    /// Replies to a `Map` request whose read index has been reached.
    pub fn serve(&mut self, request: MapRequest, fx: &mut Effects) {
        if self.held_lease(&request).is_some() {
            if self.cx.state.stripes().has_any_in(request.ino) {
                self.leases.confirm(self.cx, request.ino, request.session);
            }
            return self.send_map(&request, fx);
        }
        self.send_map_result(&request, Err(MetaError::NotHeld), fx);
        self.sessions.send(request.session, FromMds::Revoke { ino: request.ino, epoch: request.epoch }, fx);
    }

    /// Handles the outcome of a chunk allocation.
    pub fn on_allocated(&mut self, request: MapRequest, outcome: Outcome, fx: &mut Effects) {
        match outcome {
            Outcome::Chunks(Ok(made)) => {
                for (index, chunk, view) in made {
                    // A chunk with its first view and no known last record was never written, so all its replicas
                    // are empty.
                    let is_overlay = self.cx.state.place(request.ino, index).stripe.is_some();
                    let is_new = is_first_view(self.cx.state.feature_level(), index, is_overlay, view.ver);
                    if is_new && !self.leases.is_last_known(request.ino, chunk) {
                        self.leases.set_last_record(request.ino, chunk, Seq(0));
                    }
                }
                self.send_map(&request, fx);
            }
            Outcome::Chunks(Err(e)) => {
                self.log.note(format!("failed to allocate chunks for inode {}: {e}", request.ino));
                let e = match e {
                    AllocError::NoFile | AllocError::NotRegular => MetaError::NotFound,
                    AllocError::Index { .. } => MetaError::TooLarge,
                    AllocError::NotReplicated => MetaError::Unsupported,
                    _ => MetaError::NoSpace,
                };
                self.send_map_result(&request, Err(e), fx);
            }
            _ => {}
        }
    }

    /// Returns the kind of the lease named in the request, if the session holds it.
    fn held_lease(&self, request: &MapRequest) -> Option<LeaseKind> {
        self.leases.held(request.ino, request.session, request.epoch)
    }

    fn send_map(&self, request: &MapRequest, fx: &mut Effects) {
        let (cx, MapRequest { session, ino, .. }) = (self.cx, *request);
        if cx.state.is_truncating(ino) {
            return;
        }
        let end = cx.state.next_place(ino, request.first).map_or(u32::MAX, |place| place.index);
        if end > request.range().end && self.sessions.supports(cx, session, Features::LARGE_FILES) {
            let (MapRequest { epoch, id, .. }, has_stripes) = (*request, cx.state.stripes().has_any_in(ino));
            return self.sessions.send(session, FromMds::MappedHole { ino, epoch, id, end, has_stripes }, fx);
        }
        let chunk = |index| self.leases.chunk_grant(cx, self.sessions, session, index, cx.state.chunk_at(ino, index)?);
        let chunks = request.range().filter_map(chunk).collect();
        if !cx.state.stripes().has_any_in(ino) {
            return self.send_map_result(request, Ok(chunks), fx);
        }
        let stripes =
            cx.state.file_stripes(ino, request.first).take_while(|(_, record)| request.range().contains(&record.index));
        let (MapRequest { epoch, id, .. }, stripes) =
            (*request, stripes.map(|(stripe, record)| record.location(stripe)).collect());
        self.sessions.send(session, FromMds::MappedWithStripes { ino, epoch, id, chunks, stripes }, fx);
    }

    fn send_map_result(&self, request: &MapRequest, chunks: Result<Vec<ChunkGrant>, MetaError>, fx: &mut Effects) {
        let MapRequest { session, ino, epoch, id, .. } = *request;
        self.sessions.send(session, FromMds::Mapped { ino, epoch, id, chunks }, fx);
    }
}
