//! A metadata server passes the cluster's events on to the log of its host. A thread of its own does that, for a syslog daemon may
//! hang; how far it has come stands in the repository, for a server that starts applies old events again.

use anyhow::{Context, Result};
use meta_state::State;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;
use wire::events::{self, Severity};

/// Has the number of the last event that was passed on. It is not flushed: without it some are told twice.
const MARK: &str = "forwarded";
/// Events that wait for the thread. Further ones wait in the state, as long as that keeps them.
const WAITING: usize = 256;
/// Between attempts while nobody listens.
const AGAIN: Duration = Duration::from_secs(5);
/// The facility `daemon` (RFC 5424, 6.2.1).
const FACILITY: u8 = 3 << 3;
/// Characters of an event at most: a line that no datagram holds would keep all later ones back.
const TEXT_MAX: usize = 2000;

/// The loop's end of it.
pub struct Forwarder {
    cluster: String,
    newest: u64,
    lines: SyncSender<(u64, String)>,
}

impl Forwarder {
    /// Goes on where the server in `repository` stopped.
    pub fn begin(cluster: &str, repository: &Path, to: PathBuf) -> Result<Forwarder> {
        let mark = repository.join(MARK);
        let newest = std::fs::read_to_string(&mark).ok().and_then(|t| t.trim().parse().ok()).unwrap_or(0);
        let socket = UnixDatagram::unbound().context("a socket for syslog")?;
        let (lines, waiting) = sync_channel::<(u64, String)>(WAITING);
        std::thread::Builder::new().name("syslog".into()).spawn(move || {
            for (seq, line) in waiting {
                while socket.send_to(line.as_bytes(), &to).is_err() {
                    std::thread::sleep(AGAIN);
                }
                // A disk that takes nothing is noticed by the server's own log.
                let _ = std::fs::write(&mark, format!("{seq}\n"));
            }
        })?;
        Ok(Forwarder { cluster: cluster.into(), newest, lines })
    }
    /// Takes what is new in the state.
    pub fn look(&mut self, state: &State) {
        let new = state.events(1).first().map_or(0, |e| e.seq.saturating_sub(self.newest));
        for e in state.events(new as usize) {
            if self.lines.try_send((e.seq, line(&self.cluster, e.seq, e.time, &e.text))).is_err() {
                return;
            }
            self.newest = e.seq;
        }
    }
}

fn line(cluster: &str, seq: u64, time: i64, event: &str) -> String {
    let e = events::read(event);
    let severity = match e.kind.severity() {
        Severity::Err => 3,
        Severity::Warn => 4,
        Severity::Info => 6,
    };
    // Events quote what peers call themselves, and a peer must not be able to begin a line.
    let text: String = crate::escape::text(e.text).chars().take(TEXT_MAX).collect();
    let (priority, pid, time) = (FACILITY + severity, std::process::id(), crate::units::time(time));
    format!("<{priority}>pstorage-event[{pid}]: {cluster} #{seq} {time} {}: {text}", e.kind)
}
