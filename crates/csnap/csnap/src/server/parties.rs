//! The writers and readers of a store, and the pause in which a snapshot is taken.
//!
//! A writer acts on cached permissions, even while there is no server. It is therefore in the catalog from before its first
//! permission until it has left or is fenced.

use super::{Output, Shared, Step, Stop, failed};
use crate::protocol::{Directive, Order, PauseId, Refusal, Reply};
use csnap_store::{Catalog, Party, Role, WRITERS_MAX, Writer};
use std::collections::{BTreeMap, BTreeSet};
use types::Nanos;

/// A poll is answered after this time even if nothing has changed.
const HEARTBEAT: Nanos = Nanos::from_secs(1);
/// A writer that has not polled for this long is suspected.
const SILENCE: Nanos = Nanos::from_millis(2500);
/// A snapshot stays in use for this long after its reader's last call. A new server waits as long for readers to return.
const USE_TIMEOUT: Nanos = Nanos::from_secs(4);
/// The longest wait for the writers, and again for the command to take the snapshot.
const PAUSE_TIMEOUT: Nanos = Nanos::from_secs(10);
/// Delayed calls of a party that has ended are refused for this long.
const REMEMBER: Nanos = Nanos::from_secs(600);
const DESCRIPTION_MAX: usize = 48;

#[derive(Debug)]
struct Pause {
    id: PauseId,
    /// The client that asked for it.
    owner: u64,
    until: Nanos,
    confirmed: BTreeSet<Party>,
    is_complete: bool,
}

#[derive(Debug)]
pub(super) struct Parties {
    started: Nanos,
    /// Until then, a snapshot may have readers that this server has not heard from.
    readers_known_at: Nanos,
    heard: BTreeMap<Party, Nanos>,
    readers: BTreeMap<Party, (u32, Nanos)>,
    left: BTreeMap<Party, Nanos>,
    suspected: BTreeMap<Party, Nanos>,
    /// When each role was last wanted while another party had it.
    contested: BTreeMap<Role, Nanos>,
    pause: Option<Pause>,
    last_pause: PauseId,
    next_expiry: Nanos,
    is_changed: bool,
}

impl Parties {
    pub fn new(catalog: &Catalog, epoch: u64, now: Nanos) -> Parties {
        Parties {
            started: now,
            readers_known_at: if catalog.live().next().is_some() { now + USE_TIMEOUT } else { now },
            heard: BTreeMap::new(),
            readers: BTreeMap::new(),
            left: BTreeMap::new(),
            suspected: BTreeMap::new(),
            contested: BTreeMap::new(),
            pause: None,
            last_pause: PauseId { epoch, count: 0 },
            next_expiry: now,
            is_changed: false,
        }
    }

    /// Returns true once after a change that waiting polls have to see.
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.is_changed)
    }

    pub fn expire(&mut self, now: Nanos) {
        self.pause.take_if(|pause| now >= pause.until);
        self.contested.retain(|_, since| now.since(*since) < SILENCE);
        self.suspected.retain(|_, since| now.since(*since) < HEARTBEAT);
        if now >= self.next_expiry {
            self.next_expiry = now + USE_TIMEOUT;
            self.readers.retain(|_, (_, heard)| now.since(*heard) < USE_TIMEOUT);
            self.left.retain(|_, since| now.since(*since) < REMEMBER);
        }
    }

    pub fn is_in_use(&self, now: Nanos, snapshot: u32) -> bool {
        self.readers.values().any(|(id, heard)| *id == snapshot && now.since(*heard) < USE_TIMEOUT)
    }

    pub fn are_readers_known(&self, now: Nanos) -> bool {
        now >= self.readers_known_at
    }

    fn check_active(&self, party: Party) -> Result<(), Refusal> {
        if self.left.contains_key(&party) { Err(Refusal::Stale) } else { Ok(()) }
    }

    pub fn keep_open(&mut self, shared: &Shared, arrived: Nanos, party: Party, snapshot: u32) -> Step {
        self.check_active(party)?;
        self.readers.insert(party, (snapshot, shared.now));
        if shared.now < arrived + HEARTBEAT { Err(Stop::Wait) } else { Ok(Reply::Done) }
    }

    pub fn poll(
        &mut self,
        shared: &mut Shared,
        arrived: Nanos,
        (party, role, description): (Party, Role, &str),
        seen: Option<Directive>,
        is_flushed: bool,
    ) -> Step {
        self.check_active(party)?;
        let is_registered = shared.store.catalog().writers.iter().any(|writer| writer.party == party);
        let is_registered = is_registered || self.register(shared, party, role, description)?;
        let order = match (role, &self.pause) {
            _ if !is_registered => Order::Wait,
            (Role::Origin, Some(pause)) => Order::Pause(pause.id),
            _ if self.contested.contains_key(&role) => Order::Yield,
            _ => Order::Run,
        };
        if order != Order::Wait {
            self.heard.entry(party).and_modify(|heard| *heard = arrived.max(*heard)).or_insert(arrived);
        }
        let (generation, chunk_size) = (shared.store.catalog().generation, shared.store.superblock().chunk_size);
        let directive = Directive { order, generation, chunk_size, origin: shared.store.superblock().origin };
        if let (Order::Pause(_), Some(pause)) = (order, &mut self.pause)
            && seen == Some(directive)
            && pause.confirmed.insert(party)
        {
            self.is_changed = true;
            if !is_flushed {
                shared.store.update_catalog(|catalog| catalog.is_origin_flushed = false)?;
            }
        }
        let is_news = seen != Some(directive) && order != Order::Wait;
        if is_news || shared.now >= arrived + HEARTBEAT { Ok(Reply::Directive(directive)) } else { Err(Stop::Wait) }
    }

    /// Returns false if the party has to wait.
    fn register(&mut self, shared: &mut Shared, party: Party, role: Role, description: &str) -> Result<bool, Stop> {
        let must_wait = match role {
            Role::Origin => self.pause.is_some(),
            Role::Copier(_) => shared.rules.copiers_are_exclusive && !self.vacate(shared, role),
        };
        if must_wait {
            return Ok(false);
        }
        if shared.store.catalog().writers.len() >= WRITERS_MAX {
            return Err(failed(format!("a snapshot store can have at most {WRITERS_MAX} writers")));
        }
        let description = description[..description.floor_char_boundary(DESCRIPTION_MAX)].to_owned();
        shared.store.update_catalog(|catalog| catalog.writers.push(Writer { party, role, description }))?;
        self.contested.remove(&role);
        Ok(true)
    }

    /// Returns true if no party has a role. Otherwise that party is asked to leave.
    pub fn vacate(&mut self, shared: &mut Shared, role: Role) -> bool {
        let holder =
            shared.store.catalog().writers.iter().find(|writer| writer.role == role).map(|writer| writer.party);
        if let Some(party) = holder {
            self.is_changed |= self.contested.insert(role, shared.now).is_none();
            self.check_silence(shared, party);
        }
        holder.is_none()
    }

    /// Returns whether a writer has polled recently, and otherwise reports it.
    fn check_silence(&mut self, shared: &mut Shared, party: Party) -> bool {
        let heard = self.heard.get(&party).copied();
        let is_silent = shared.now.since(heard.unwrap_or(self.started)) >= SILENCE;
        if is_silent && !self.suspected.contains_key(&party) {
            self.suspected.insert(party, shared.now);
            shared.outputs.push(Output::Suspect(party));
        }
        heard.is_some() && !is_silent
    }

    /// Ends a party that has left or is fenced.
    pub fn remove(&mut self, shared: &mut Shared, party: Party) {
        self.left.insert(party, shared.now);
        self.heard.remove(&party);
        self.readers.remove(&party);
        if let Some(at) = shared.store.catalog().writers.iter().position(|writer| writer.party == party) {
            let has_flushed = self.pause.as_ref().is_some_and(|pause| pause.confirmed.contains(&party));
            // A smaller catalog always fits.
            let _ = shared.store.update_catalog(|catalog| {
                let role = catalog.writers.remove(at).role;
                catalog.is_origin_flushed &= role != Role::Origin || has_flushed;
            });
        }
    }

    pub fn pause(&mut self, shared: &mut Shared, client: u64) -> Step {
        if self.pause.as_ref().is_some_and(|pause| pause.owner != client) {
            return Err(Refusal::Busy("another snapshot is being taken".into()).into());
        }
        let is_awaited = |writer: &&Writer| {
            let has_confirmed = self.pause.as_ref().is_some_and(|pause| pause.confirmed.contains(&writer.party));
            writer.role == Role::Origin && !has_confirmed && shared.rules.snapshots_wait_for_writers
        };
        let awaited: Vec<Writer> = shared.store.catalog().writers.iter().filter(is_awaited).cloned().collect();
        let silent: Vec<&Writer> = awaited.iter().filter(|writer| !self.check_silence(shared, writer.party)).collect();
        // The others are not stopped for a writer that is unlikely to answer. One that is draining does not poll.
        if let (None, Some(writer)) = (&self.pause, silent.first()) {
            return Err(Refusal::Busy(format!("the writer `{}` does not respond", writer.description)).into());
        }
        let pause = self.pause.get_or_insert_with(|| {
            (self.last_pause.count, self.is_changed) = (self.last_pause.count + 1, true);
            let (id, until) = (self.last_pause, shared.now + PAUSE_TIMEOUT + HEARTBEAT);
            Pause { id, owner: client, until, confirmed: BTreeSet::new(), is_complete: false }
        });
        match awaited.first() {
            None => {
                (pause.is_complete, pause.until) = (true, shared.now + PAUSE_TIMEOUT);
                Ok(Reply::Paused { pause: pause.id, is_flushed: shared.store.catalog().is_origin_flushed })
            }
            Some(_) if shared.now + HEARTBEAT < pause.until => Err(Stop::Wait),
            Some(writer) => {
                self.pause = None;
                Err(Refusal::Busy(format!("the writer `{}` has not finished its writes", writer.description)).into())
            }
        }
    }

    pub fn end_pause_of(&mut self, client: u64) {
        self.pause.take_if(|pause| pause.owner == client);
    }

    /// Ends a pause, and returns whether all writers were stopped in it.
    pub fn resume(&mut self, id: PauseId) -> bool {
        self.pause.take_if(|pause| pause.id == id).is_some_and(|pause| pause.is_complete)
    }
}
