//! The facts that every component reads: the time, the replicated state, the configuration and the leadership.

use crate::config::HostOptions;
use meta_state::{AdminState, State};
use placement::Rule;
use replica::rules::Rules;
use std::collections::BTreeMap;
use types::{ChunkId, CsId, Incarnation, InodeId, Layout, MdsId, Nanos, NodeId, SessionId, Term};
use wire::admin::BackupToken;
use wire::hello::Features;
use wire::jobs::Job;
use wire::settings::{LOCALITY, SITES, STRICT_TIER, Setting};
use wire::sites::Location;
use wire::volume::attachment::Role;

/// A term in which this server is the leader.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Leadership {
    pub term: Term,
    pub since: Nanos,
}

/// The dispatcher keeps this record current, and the log applies commands to its state. All others only borrow it to
/// read.
pub(crate) struct Context {
    pub id: MdsId,
    /// The metadata servers of the startup configuration, with their client-facing addresses.
    pub configured_peers: Vec<(MdsId, String)>,
    pub rules: Rules,
    pub options: HostOptions,
    pub now: Nanos,
    /// See [`crate::config::MetaConfig::wall_base`].
    pub wall_base: i64,
    /// When the wall clock was last set by more than [`CLOCK_STEP_MIN`](crate::limits::CLOCK_STEP_MIN).
    pub clock_stepped_at: Option<Nanos>,
    pub state: State,
    /// Set while this server is the leader and has applied all entries of earlier terms.
    pub leadership: Option<Leadership>,
    pub leader_hint: Option<MdsId>,
    /// What each peer advertised on its latest connection.
    pub features: BTreeMap<NodeId, Features>,
}

/// The setting that stores the number of the latest manual scrub.
pub(crate) const SCRUB_RUN_KEY: &str = "scrub.run";

impl Context {
    pub fn wall_time(&self) -> i64 {
        self.wall_base.saturating_add_unsigned(self.now.0)
    }

    pub fn is_leader(&self) -> bool {
        self.leadership.is_some()
    }

    /// Returns the term that this server leads, or 0 on a follower.
    pub fn term(&self) -> Term {
        self.leadership.map_or(Term(0), |leadership| leadership.term)
    }

    /// Returns when this server became the leader, or the current time on a follower.
    pub fn leader_since(&self) -> Nanos {
        self.leadership.map_or(self.now, |leadership| leadership.since)
    }

    /// Returns for how long this server has been the leader.
    pub fn time_as_leader(&self) -> Nanos {
        self.now.since(self.leader_since())
    }

    /// Returns the leader, if it is known to be another server.
    pub fn other_leader(&self) -> Option<MdsId> {
        self.leader_hint.filter(|leader| *leader != self.id)
    }

    /// Returns true if the server is in the replicated state or the startup configuration.
    pub fn is_peer(&self, m: MdsId) -> bool {
        self.state.member(m).is_some() || self.configured_peers.iter().any(|p| p.0 == m)
    }

    pub fn features_of(&self, peer: NodeId) -> Option<Features> {
        self.features.get(&peer).copied()
    }

    pub fn client_supports(&self, client: Incarnation, feature: Features) -> bool {
        self.features_of(NodeId::Client(client)).is_some_and(|features| features.contains(feature))
    }

    /// Whether a client may read all metadata, or change the HA configuration. In a cluster with a password, the link layer
    /// has already rejected hosts without a server key.
    pub fn has_proved_access(&self, token: BackupToken) -> bool {
        self.state.trust_version() > 0 || self.options.backup_token == Some(token)
    }

    pub fn setting(&self, setting: &Setting) -> u64 {
        self.state.setting(setting.name).and_then(|v| setting.parse(&v).ok()).unwrap_or(setting.default)
    }

    pub fn is_paused(&self, job: Job) -> bool {
        self.setting(job.pause_setting()) == 1
    }

    /// Returns the job that rebuilds the replicas of a leaving or offline server.
    pub fn job_for(&self, cs: CsId) -> Job {
        if self.state.admin_state(cs) == AdminState::Releasing { Job::Release } else { Job::Replicate }
    }

    /// Whether the rooms are sites.
    pub fn has_sites(&self) -> bool {
        self.state.sites().has_locations() && self.setting(&SITES) == 1
    }

    /// Whether this server only votes.
    pub fn is_witness(&self) -> bool {
        self.options.location == Some(Location::Witness) && self.rules.witnesses_hand_over
    }

    /// Returns the placement rule for a file with this layout.
    pub fn rule(&self, layout: &Layout) -> Rule {
        Rule { has_sites: self.has_sites(), ..Rule::of(layout, self.setting(&STRICT_TIER) == 1) }
    }

    /// Returns the placement rule for the file that contains this chunk.
    pub fn rule_of(&self, chunk: ChunkId) -> Rule {
        let file = self.state.chunk(chunk).and_then(|c| self.state.inode(c.ino));
        self.rule(&file.map(|i| self.state.protection(i.attr.ino).layout_of(chunk, i.layout)).unwrap_or_default())
    }

    /// Returns the host that should have a replica of each of the file's chunks: that of an exclusive volume's writer.
    pub fn home_of(&self, ino: InodeId) -> Option<&str> {
        let writer = self.state.attachments().get(ino)?.writer(Role::Owner)?;
        (self.setting(&LOCALITY) == 1).then_some(&writer.host)
    }

    /// Like [`Self::home_of`], once the owner has stayed long enough for replicas to be moved.
    pub fn settled_home_of(&self, ino: InodeId) -> Option<&str> {
        let since = self.state.attachments().get(ino)?.owner.as_ref()?.since;
        self.home_of(ino).filter(|_| self.wall_time().abs_diff(since) >= self.options.locality_delay.0)
    }

    /// Returns the number of the latest manual scrub, or 0 if none was requested.
    pub fn scrub_run(&self) -> u64 {
        self.state.setting(SCRUB_RUN_KEY).and_then(|v| v.parse().ok()).unwrap_or(0)
    }

    pub fn is_session_live(&self, session: SessionId) -> bool {
        self.state.session(session).is_some_and(|s| s.block.is_none())
    }
}
