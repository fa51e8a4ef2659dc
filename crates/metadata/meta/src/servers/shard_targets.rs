//! Chooses the servers for shards. Unlike replicas, two shards are never put into one failure domain, because the failure of that
//! would then cost more than the scheme suggests.

use super::sites::even_share;
use super::{ChunkServers, Priority, Server};
use crate::context::Context;
use meta_state::StripeRecord;
use placement::{Domain, Rule};
use types::{CsId, Layout, Scheme};
use wire::names::{MetaError, MetaOp};
use wire::settings::{RESERVE_LIMIT, emergency_reserve};

#[derive(Clone, Copy)]
pub(crate) struct Targets<'a> {
    pub cx: &'a Context,
    pub servers: &'a ChunkServers,
    pub rule: Rule,
}

/// The space that a shard needs on its server.
#[derive(Clone, Copy)]
pub(crate) struct Needed {
    pub bytes: u64,
    /// `None` if it frees space or replaces a lost shard in place. It may then use the margin that is kept free of new replicas,
    /// except for the emergency reserve.
    pub priority: Option<Priority>,
}

impl<'a> Targets<'a> {
    pub fn new(cx: &'a Context, servers: &'a ChunkServers, layout: &Layout, count: usize) -> Targets<'a> {
        Targets { cx, servers, rule: Rule { replicas: count, ..cx.rule(layout) } }
    }

    pub fn of(cx: &'a Context, servers: &'a ChunkServers, record: &StripeRecord) -> Targets<'a> {
        let layout = cx.state.inode(record.ino).map(|inode| inode.layout).unwrap_or_default();
        Targets::new(cx, servers, &layout, record.shards.len())
    }

    pub fn spread(&self, servers: &[CsId]) -> usize {
        self.servers.placing(self.cx).spread(self.rule.domain, servers)
    }

    fn is_in_use(&self, cs: CsId, server: &Server) -> bool {
        self.cx.state.admin_state(cs).is_in_service() && !self.servers.is_leaving(cs) && self.rule.allows(server.tier())
    }

    /// Returns the number of failure domains that have a server in service other than `except`.
    pub fn domains(&self, except: CsId) -> usize {
        let in_use = self.servers.iter().filter(|(cs, server)| **cs != except && self.is_in_use(**cs, server));
        self.spread(&Vec::from_iter(in_use.map(|(cs, _)| *cs)))
    }

    /// Returns any distinct hosts, if the layout has been changed to failure domains or a tier that cannot hold the stripe.
    pub fn fallback(&self) -> Option<Targets<'a>> {
        let domain = if self.rule.domain == Domain::Disk { Domain::Disk } else { Domain::Host };
        let rule = Rule { domain, strict: false, ..self.rule };
        let domains = self.servers.placing(self.cx).domains_in_service(self.rule);
        (rule != self.rule && domains < rule.replicas).then_some(Targets { rule, ..*self })
    }

    pub fn accepts(&self, cs: CsId, needed: Needed) -> bool {
        self.accepts_leaving(cs, needed.bytes, |server| match needed.priority {
            None => self.emergency_reserve(server),
            Some(priority) => server.kept_from(priority),
        })
    }

    fn emergency_reserve(&self, server: &Server) -> u64 {
        emergency_reserve(server.space.capacity, self.cx.setting(&RESERVE_LIMIT))
    }

    /// Whether a server can take a shard, and still has `kept` bytes unallocated afterwards.
    fn accepts_leaving(&self, cs: CsId, bytes: u64, kept: impl Fn(&Server) -> u64) -> bool {
        self.servers.get(cs).is_some_and(|server| {
            let free = server.space.capacity.saturating_sub(server.space.allocated).saturating_sub(kept(server));
            self.is_in_use(cs, server)
                && server.is_running(self.cx.now)
                && !server.is_slow(self.cx.now)
                && self.servers.has_inventory(cs)
                && free >= bytes.max(1)
        })
    }

    /// Chooses `count` servers other than `avoided`, each in a domain that neither another nor one of `occupied` is in.
    pub fn choose(
        &self,
        count: usize,
        occupied: &[CsId],
        avoided: &[CsId],
        needed: Needed,
        seed: u64,
    ) -> Option<Vec<CsId>> {
        self.choose_among(|cs| !avoided.contains(&cs) && self.accepts(cs, needed), count, occupied, seed)
    }

    /// Chooses the servers for a new stripe that may use their emergency reserves. The `holders` of what it replaces get their
    /// reserve back. Other servers do not, so they must keep a part for discards.
    pub fn choose_with_reserves(&self, bytes: u64, holders: &[CsId], seed: u64) -> Option<Vec<CsId>> {
        let is_holder = |cs| holders.contains(&cs) && self.accepts_leaving(cs, bytes, |_| 0);
        let is_open =
            |cs| is_holder(cs) || self.accepts_leaving(cs, bytes, |server| self.emergency_reserve(server) / 4);
        self.choose_among(is_holder, self.rule.replicas, &[], seed)
            .or_else(|| self.choose_among(is_open, self.rule.replicas, &[], seed))
    }

    /// Whether a new stripe is spread over the sites as evenly as their servers allow, including those that are down or full. It
    /// replaces replicas that survive the loss of a site.
    fn is_even(&self, chosen: &[CsId]) -> bool {
        let is_allowed = |cs: &&CsId| {
            self.servers.get(**cs).is_some_and(|server| server.site.is_none() || self.rule.allows(server.tier()))
        };
        let domains = |site: &[CsId]| self.spread(&Vec::from_iter(site.iter().filter(is_allowed).copied()));
        let share = even_share(chosen.len(), Vec::from_iter(self.servers.sites().servers().map(domains)).into_iter());
        self.servers.sites().servers().all(|site| chosen.iter().filter(|cs| site.contains(cs)).count() <= share)
    }

    fn choose_among(
        &self,
        is_open: impl Fn(CsId) -> bool,
        count: usize,
        occupied: &[CsId],
        seed: u64,
    ) -> Option<Vec<CsId>> {
        let placing = self.servers.placing(self.cx);
        let mut chosen = placing.choose_among(&is_open, count, self.rule, occupied, seed);
        if self.rule.has_sites && self.spread(&[occupied, &chosen].concat()) < self.spread(occupied) + count {
            // A small site has too few domains for its share, so the shards are placed one by one.
            chosen.clear();
            for step in 0..count as u64 {
                let taken = [occupied, &chosen].concat();
                let is_apart =
                    |cs: &CsId| is_open(*cs) && self.spread(&[&taken[..], &[*cs]].concat()) > self.spread(&taken);
                let apart = Vec::from_iter(self.servers.ids().filter(is_apart));
                chosen.push(placing.choose_among(|cs| apart.contains(&cs), 1, self.rule, &taken, seed ^ step).pop()?);
            }
        }
        let is_spread = self.spread(&[occupied, &chosen].concat()) == self.spread(occupied) + count;
        (is_spread && (!occupied.is_empty() || self.is_even(&chosen))).then_some(chosen)
    }
}

/// Refuses a scheme that needs more failure domains than there are, and the release of a server that the stripes need.
pub(crate) fn check_scheme(cx: &Context, servers: &ChunkServers, op: &MetaOp) -> Option<MetaError> {
    let domains =
        |layout: &Layout, scheme: Scheme, except| Targets::new(cx, servers, layout, scheme.shards()).domains(except);
    let is_refused = match *op {
        MetaOp::SetEncoding { ino, encoding: Some(new) } => {
            let layout = cx.state.inode(ino)?.layout;
            let is_new = layout.encoding().is_none_or(|old| old.scheme != new.scheme);
            is_new && domains(&layout, new.scheme, CsId::NONE) < new.scheme.shards()
        }
        // Its first stripes stand for all.
        MetaOp::ReleaseCs { cs, force: false } if servers.is_running(cx, cs) => {
            let stripes = cx.state.stripes().shards_on(cs, Default::default()).take(64);
            stripes.filter_map(|(stripe, _)| cx.state.stripe(stripe)).any(|record| {
                cx.state
                    .inode(record.ino)
                    .is_some_and(|file| domains(&file.layout, record.scheme(), cs) < record.shards.len())
            })
        }
        _ => false,
    };
    is_refused.then_some(MetaError::TooFewCs)
}
