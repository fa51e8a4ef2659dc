//! Formatting a member's directory, and starting a member from it.

use crate::convert;
use crate::drive::Consensus;
use crate::effects::{ConsensusError, Entry};
use crate::ram::{RamLog, RamSnapshot};
use bytes::Bytes;
use host::disk::Directory;
use raft_log::{HardState, Identity, LogConfig, Snapshot, SnapshotInfo, TornBatch};
use serde::{Deserialize, Serialize};
use types::{ClusterId, MdsId};
use wire::raft::RaftConf;
use wire::snapshot::PIECE_MAX;

/// The index and term of the initial snapshot, which is the same on every member.
const INITIAL_SNAPSHOT: (u64, u64) = (1, 1);
/// Maximum number of voters. Each additional voter adds a flush to the cost of a commit.
pub(crate) const VOTERS_MAX: usize = 7;

/// Parameters for formatting a new member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Config {
    /// The cluster that the member belongs to.
    pub cluster: ClusterId,
    /// The id of this member.
    pub me: MdsId,
    /// The initial voters of the Raft group. The list must be the same on every member, including those added later.
    pub voters: Vec<MdsId>,
    /// The size of a log segment in bytes; see [`raft_log::SEGMENT_DEFAULT`].
    pub segment_bytes: u64,
}

/// Runtime parameters of a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OpenOptions {
    /// If set, a directory that belongs to another cluster is rejected.
    pub cluster: Option<ClusterId>,
    /// If set, a directory that belongs to another member is rejected.
    pub owner: Option<MdsId>,
    /// Determines the election timeouts, together with the member's id and the term.
    pub seed: u64,
    /// Ticks without contact from a leader before an election starts. The actual timeout is between one and two times
    /// this value. Must be greater than `heartbeat_ticks`.
    pub election_ticks: u32,
    /// Ticks between heartbeats.
    pub heartbeat_ticks: u32,
    /// The number of entries retained before a snapshot, so that a member that was briefly offline can catch up without
    /// a snapshot.
    pub keep_entries: u64,
    /// The size of the pieces in which snapshots are written and fetched: a multiple of 4096, at most [`PIECE_MAX`].
    pub piece_bytes: u32,
}
impl Default for OpenOptions {
    fn default() -> OpenOptions {
        OpenOptions {
            cluster: None,
            owner: None,
            seed: 0,
            election_ticks: 10,
            heartbeat_ticks: 2,
            keep_entries: 4096,
            piece_bytes: 512 << 10,
        }
    }
}

/// The state that a member recovered at startup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recovered {
    /// The owner of the directory.
    pub id: Identity,
    /// The state to load with [`crate::read_snapshot`] before the first [`crate::Apply`], or `None` for the empty state
    /// of a new Raft group.
    pub snapshot: Option<SnapshotInfo>,
    /// The index of the first entry that will be delivered.
    pub next: u64,
    /// The voters as of the snapshot.
    pub voters: Vec<MdsId>,
    /// Set if the last batch of the log was torn by a power cut and has been discarded.
    pub torn: Option<TornBatch>,
    /// The member was shut down cleanly.
    pub clean: bool,
}

/// The metadata stored in a snapshot file.
#[derive(Serialize, Deserialize)]
struct Meta {
    version: u8,
    /// True for the initial snapshot, which `format` wrote.
    initial: bool,
    conf: RaftConf,
}

/// Encodes the metadata of a snapshot file.
pub(crate) fn encode_meta(conf: &RaftConf, initial: bool) -> Bytes {
    let meta = postcard::to_vec(&Meta { version: 1, initial, conf: conf.clone() });
    meta.expect("serializing into a growable vector cannot fail").into()
}
fn from_file(s: &SnapshotInfo) -> Result<(RamSnapshot, bool), &'static str> {
    let (m, rest) = postcard::take_from_bytes::<Meta>(&s.meta).map_err(|_| "the snapshot metadata is malformed")?;
    if m.version != 1 || !rest.is_empty() {
        return Err("the snapshot metadata has an unknown version");
    }
    convert::check_conf(&m.conf)?;
    Ok((RamSnapshot { index: s.index, term: s.term, conf: m.conf }, m.initial))
}

/// Formats the directory of a new member. All members start from the same snapshot, which has index 1, an empty state
/// and the initial voters. A member that is not an initial voter catches up from the leader's log or snapshot, and does
/// not vote until it has been made a voter.
///
/// Fails if the list of voters is invalid, the directory is not empty or disk I/O fails.
pub fn format(dir: &mut dyn Directory, config: &Config) -> Result<(), ConsensusError> {
    format_at(dir, config, INITIAL_SNAPSHOT, None)
}

/// Like [`format()`], for a group that starts from the existing `state`, at the given log index and term.
pub fn format_with_state(
    dir: &mut dyn Directory,
    config: &Config,
    index: u64,
    term: u64,
    state: Bytes,
) -> Result<(), ConsensusError> {
    if term >= convert::TERM_LIMIT {
        return Err(ConsensusError::Config(format!("term {term} is out of range")));
    }
    format_at(dir, config, (index, term), Some(state))
}

fn format_at(
    dir: &mut dyn Directory,
    config: &Config,
    (index, term): (u64, u64),
    state: Option<Bytes>,
) -> Result<(), ConsensusError> {
    let mut voters: Vec<u64> = config.voters.iter().map(|v| convert::id(*v)).collect();
    voters.sort_unstable();
    let conf = RaftConf { voters, ..RaftConf::default() };
    convert::check_conf(&conf).map_err(|what| ConsensusError::Config(what.into()))?;
    if conf.voters.len() > VOTERS_MAX || convert::id(config.me) == 0 {
        return Err(ConsensusError::Config(format!(
            "a metadata cluster has at most {VOTERS_MAX} voters, and server id 0 is not allowed"
        )));
    }
    let hard = HardState { term, vote: 0, commit: index };
    let log =
        LogConfig { id: Identity { cluster: config.cluster, owner: config.me }, segment_bytes: config.segment_bytes };
    let meta = encode_meta(&conf, state.is_none());
    raft_log::format(dir, &log, hard, &Snapshot { index, term, meta, data: state.unwrap_or_default() })?;
    Ok(())
}

/// Starts a member. The first polls redeliver the committed entries after the snapshot.
///
/// See [`ConsensusError`] for the errors. If the log is corrupt, the directory is left unchanged.
pub fn open(dir: &mut dyn Directory, options: &OpenOptions) -> Result<(Consensus, Recovered), ConsensusError> {
    if options.heartbeat_ticks == 0 || options.election_ticks <= options.heartbeat_ticks {
        return Err(ConsensusError::Config(format!(
            "the election timeout ({} ticks) must exceed the heartbeat interval ({} ticks), and both must be \
             above 0",
            options.election_ticks, options.heartbeat_ticks
        )));
    }
    if !(4096..=PIECE_MAX).contains(&options.piece_bytes) || !options.piece_bytes.is_multiple_of(4096) {
        return Err(ConsensusError::Config(format!("invalid snapshot piece size {}", options.piece_bytes)));
    }
    let log_options =
        raft_log::OpenOptions { cluster: options.cluster, owner: options.owner, ..raft_log::OpenOptions::default() };
    let (log, rec) = raft_log::open(dir, &log_options)?;
    let content = |index| move |what| ConsensusError::Content { index, what };
    let (snapshot, initial) = from_file(&rec.snapshot).map_err(content(rec.snapshot.index))?;
    let mut ram = RamLog {
        retired: Vec::new(),
        hard: Default::default(),
        conf: convert::conf_state(&snapshot.conf),
        first: rec.base.first,
        prev_term: rec.base.prev_term,
        entries: Default::default(),
        bytes: 0,
        snapshot: snapshot.clone(),
        snapshot_wanted: Default::default(),
    };
    (ram.hard.term, ram.hard.vote, ram.hard.commit) = (rec.hard.term, rec.hard.vote, rec.hard.commit);
    let entries: Result<Vec<_>, _> =
        rec.entries.iter().map(|e| convert::from_log(e).map_err(content(e.index))).collect();
    ram.append(&entries?);
    let consensus = Consensus::start(rec.id.owner, ram, log, options)?;
    let recovered = Recovered {
        id: rec.id,
        snapshot: (!initial).then_some(rec.snapshot),
        next: snapshot.index + 1,
        voters: snapshot.conf.voters.iter().map(|v| convert::mds(*v)).collect(),
        torn: rec.torn,
        clean: rec.clean,
    };
    Ok((consensus, recovered))
}

/// The whole content of a member's directory, for recovery from a lost quorum.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Contents {
    /// The state from which the entries start, or `None` for the empty state.
    pub snapshot: Option<SnapshotInfo>,
    /// All later entries. The last ones may not have been committed.
    pub entries: Vec<Entry>,
    /// The highest term that the member has seen.
    pub term: u64,
}

/// Reads a member's log without starting the member.
pub fn read_contents(dir: &mut dyn Directory, id: Identity) -> Result<Contents, ConsensusError> {
    let options = raft_log::OpenOptions { cluster: Some(id.cluster), owner: Some(id.owner), ..Default::default() };
    let (_, rec) = raft_log::open(dir, &options)?;
    let start = rec.snapshot.index;
    let content = |index| move |what| ConsensusError::Content { index, what };
    let (_, initial) = from_file(&rec.snapshot).map_err(content(start))?;
    let mut entries = Vec::new();
    for e in rec.entries.iter().filter(|e| e.index > start) {
        let is_command = convert::change_of(&convert::from_log(e).map_err(content(e.index))?).is_none();
        entries.push(Entry {
            index: e.index,
            term: e.term,
            data: if is_command { e.data.clone() } else { Bytes::new() },
        });
    }
    Ok(Contents { snapshot: (!initial).then_some(rec.snapshot), entries, term: rec.hard.term })
}
