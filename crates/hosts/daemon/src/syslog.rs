//! Forwards cluster events from a metadata server to the host's syslog.
//!
//! Sending happens on a separate thread because a syslog daemon can hang. The position is stored in the repository
//! because a restarted server applies old events again.

use anyhow::{Context, Result};
use meta_state::State;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;
use wire::events::{self, Severity};

/// File that holds the sequence number of the last forwarded event. It is not synced: losing it only causes duplicates.
pub const POSITION_FILE: &str = "forwarded";
/// Maximum number of events queued for the thread. Later events are picked up from the state, provided it still retains
/// them.
const QUEUE_CAPACITY: usize = 256;
/// Delay between attempts while no syslog daemon is listening.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The facility `daemon` (RFC 5424, 6.2.1).
const FACILITY: u8 = 3 << 3;
/// Maximum length of an event in characters. A line too long for a datagram would block all later ones.
const TEXT_MAX: usize = 2000;

/// The event loop's handle to the forwarding thread.
pub struct Forwarder {
    cluster: String,
    newest: u64,
    lines: SyncSender<(u64, String)>,
}

impl Forwarder {
    /// Starts the thread, resuming from the position stored in `repository`.
    pub fn start(cluster: &str, repository: &Path, to: PathBuf) -> Result<Forwarder> {
        let mark = repository.join(POSITION_FILE);
        let newest = std::fs::read_to_string(&mark).ok().and_then(|t| t.trim().parse().ok()).unwrap_or(0);
        let socket = UnixDatagram::unbound().context("failed to create the syslog socket")?;
        let (lines, waiting) = sync_channel::<(u64, String)>(QUEUE_CAPACITY);
        std::thread::Builder::new().name("syslog".into()).spawn(move || {
            for (seq, line) in waiting {
                while socket.send_to(line.as_bytes(), &to).is_err() {
                    std::thread::sleep(RETRY_INTERVAL);
                }
                // Errors are ignored: the server detects a failed disk through its Raft log.
                let _ = std::fs::write(&mark, format!("{seq}\n"));
            }
        })?;
        Ok(Forwarder { cluster: cluster.into(), newest, lines })
    }
    /// Queues the events that were added to `state` since the last call.
    pub fn forward_new_events(&mut self, state: &State) {
        let new = state.events(1).first().map_or(0, |e| e.seq.saturating_sub(self.newest));
        for e in state.events(new as usize) {
            if self.lines.try_send((e.seq, format_line(&self.cluster, e.seq, e.time, &e.text))).is_err() {
                return;
            }
            self.newest = e.seq;
        }
    }
}

fn format_line(cluster: &str, seq: u64, time: i64, event: &str) -> String {
    let e = events::parse_line(event);
    let severity = match e.kind.severity() {
        Severity::Err => 3,
        Severity::Warn => 4,
        Severity::Info => 6,
    };
    // Events quote names chosen by peers, so they are escaped to prevent forged log lines.
    let text: String = terminal::escape::text(e.text).chars().take(TEXT_MAX).collect();
    let (priority, pid, time) = (FACILITY + severity, std::process::id(), terminal::units::time(time));
    format!("<{priority}>pstorage-event[{pid}]: {cluster} #{seq} {time} {}: {text}", e.kind)
}
