//! Decides when to take a snapshot, and moves its data between the state and the log in pieces. The event loop is never
//! busy with a snapshot for longer than one piece, except to install a peer's.

use consensus::{Consensus, LogError, Retain, SnapshotError, SnapshotInfo};
use host::disk::Directory;
use meta_state::{LoadError, SnapshotCursor, SnapshotLoader, State};
use types::Nanos;

/// A snapshot is due when the log has grown by this fraction of the state's size. That bounds both the bytes written per
/// command and the log that a restart replays.
const STATE_TO_LOG_RATIO: u64 = 4;
/// While a peer or a backup depends on the current snapshot, the log may grow by this factor instead.
const POSTPONEMENT: u64 = 4;
/// What an entry costs beyond its data, in bytes.
const ENTRY_OVERHEAD: u64 = 64;
const RETRY_INTERVAL: Nanos = Nanos::from_secs(5);
/// The largest snapshot that the first release can open. It binds as long as the cluster can be rolled back.
const LEVEL_1_SNAPSHOT_MAX: u64 = 1 << 30;

/// The reason why a snapshot file cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// The file cannot be read.
    #[error(transparent)]
    Log(#[from] LogError),
    /// Its content is invalid, or too new.
    #[error(transparent)]
    Load(#[from] LoadError),
}

/// Loads the state from the snapshot that a log starts with. Without one, the state is empty.
pub fn load_state(dir: &mut dyn Directory, snapshot: Option<&SnapshotInfo>) -> Result<State, StateError> {
    let Some(snapshot) = snapshot else { return Ok(State::new()) };
    let mut loader = SnapshotLoader::default();
    consensus::read_snapshot(dir, snapshot, |piece| loader.feed(piece))?;
    let state = loader.finish()?;
    match state.feature_level() {
        level if level > wire::hello::FEATURE_LEVEL.into() => Err(LoadError::Level(level).into()),
        _ => Ok(state),
    }
}

/// A local snapshot that is not durable yet.
struct Saving {
    cursor: SnapshotCursor,
    /// The part of [`Snapshots::log_bytes`] that it covers.
    covers: u64,
}

pub(super) struct Snapshots {
    log_bytes_min: u64,
    /// The size of the entries that were applied after the current snapshot.
    log_bytes: u64,
    /// The log index that the next snapshot must include, regardless of the log's size.
    wanted_index: u64,
    retain: Retain,
    saving: Option<Saving>,
    retry_at: Nanos,
    /// Why the latest snapshot failed. Empty if it succeeded.
    error: String,
    /// The state that is being received from a peer.
    loader: Option<SnapshotLoader>,
}

impl Snapshots {
    pub fn new(log_bytes_min: u64) -> Snapshots {
        let (retain, retry_at, error) = (Retain::Recent, Nanos::ZERO, String::new());
        Snapshots { log_bytes_min, log_bytes: 0, wanted_index: 0, retain, saving: None, retry_at, error, loader: None }
    }
    pub fn error(&self) -> &str {
        &self.error
    }
    /// Counts an applied entry with `len` bytes of data.
    pub fn count_entry(&mut self, len: usize) {
        self.log_bytes += len as u64 + ENTRY_OVERHEAD;
    }
    /// Requests a snapshot that includes `index`.
    pub fn request(&mut self, index: u64) {
        self.wanted_index = self.wanted_index.max(index);
    }
    /// Requests a snapshot that includes `index` and replaces all older log files.
    pub fn request_purge(&mut self, index: u64) {
        self.request(index);
        self.retain = Retain::Nothing;
    }

    /// Starts a snapshot if one is due, and passes the next piece to the log if it has room. Returns a new error.
    pub fn step(&mut self, now: Nanos, state: &mut State, log: &mut Consensus) -> Option<&str> {
        if self.saving.is_none() && now >= self.retry_at && self.is_due(state, log) {
            let (index, len) = (state.position().index, state.snapshot_len());
            if len > LEVEL_1_SNAPSHOT_MAX && state.feature_level() < 2 {
                return self
                    .fail(now, "a snapshot above 1 GiB needs feature level 2; run `pstorage upgrade finalize`".into());
            }
            // An error means that the log is busy with a peer's snapshot.
            if log.begin_snapshot(index, len, self.retain).is_ok() {
                self.saving = Some(Saving { cursor: state.begin_snapshot(), covers: self.log_bytes });
                self.retain = Retain::Recent;
            }
        }
        if let (Some(saving), demand @ 1..) = (&mut self.saving, log.snapshot_demand())
            && let Some(piece) = state.snapshot_piece(&mut saving.cursor, demand)
        {
            log.write_snapshot(&piece);
        }
        None
    }
    fn is_due(&self, state: &State, log: &Consensus) -> bool {
        let (current, applied) = (log.current_snapshot().map_or(0, |s| s.index), state.position().index);
        let threshold = self.log_bytes_min.max(state.snapshot_len() / STATE_TO_LOG_RATIO);
        let threshold = if log.is_snapshot_in_use() { threshold * POSTPONEMENT } else { threshold };
        applied > current && (self.log_bytes >= threshold || (current + 1..=applied).contains(&self.wanted_index))
    }
    /// Handles the end of the local snapshot. Returns a new error.
    pub fn finish(&mut self, now: Nanos, result: Result<u64, SnapshotError>, state: &mut State) -> Option<&str> {
        let Saving { cursor, covers } = self.saving.take()?;
        state.abandon_snapshot(cursor);
        match result {
            Ok(_) => (self.log_bytes, self.error) = (self.log_bytes.saturating_sub(covers), String::new()),
            Err(SnapshotError::Superseded) => {}
            Err(e) => return self.fail(now, e.to_string()),
        }
        None
    }
    fn fail(&mut self, now: Nanos, error: String) -> Option<&str> {
        self.retry_at = now + RETRY_INTERVAL;
        std::mem::replace(&mut self.error, error).is_empty().then_some(&self.error)
    }

    /// Starts to load a peer's snapshot.
    pub fn begin_loading(&mut self) {
        self.loader = Some(SnapshotLoader::default());
    }
    pub fn load_piece(&mut self, piece: &[u8]) {
        self.loader.iter_mut().for_each(|loader| loader.feed(piece));
    }
    pub fn abandon_loading(&mut self) {
        self.loader = None;
    }
    /// Returns the state of the peer's snapshot, which has replaced the log.
    pub fn finish_loading(&mut self) -> Result<State, LoadError> {
        (self.log_bytes, self.error) = (0, String::new());
        self.loader.take().unwrap_or_default().finish()
    }
}
