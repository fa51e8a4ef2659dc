//! The server side of a flush check. It runs on a host that keeps its power and records the blocks that disks have
//! reported as flushed.

use super::protocol::{Connection, Record, Request};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Maximum number of concurrent connections, and of checks.
const MAX_CONNECTIONS: usize = 900;
/// A host that loses power does not close its connections, so they are dropped after this idle time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// A connection that closes within this time of its last message was closed by a running kernel, because no host
/// reboots that fast.
const CLEAN_CLOSE_WINDOW: Duration = Duration::from_secs(2);

/// Checks by run id.
type Records = BTreeMap<u64, Record>;

/// The server of a flush check. It does not authenticate writers.
pub struct Witness(TcpListener);

impl Witness {
    pub fn bind(at: SocketAddr) -> Result<Witness> {
        TcpListener::bind(at)
            .map(Witness)
            .with_context(|| format!("failed to listen on {at}; choose a free port with -p"))
    }

    pub fn address(&self) -> Result<SocketAddr> {
        Ok(self.0.local_addr()?)
    }

    /// Serves writers until the process is killed. `on_news` gets a disk's name, and the start or the result of its check.
    /// Both texts come from the network.
    pub fn serve(self, on_news: fn(&str, &str)) {
        let records = Arc::new(Mutex::new(Records::new()));
        for stream in self.0.incoming().flatten().filter(|_| Arc::strong_count(&records) <= MAX_CONNECTIONS) {
            let records = records.clone();
            // If the thread cannot be started, the connection closes and the writer reports the error.
            let _ = std::thread::Builder::new().spawn(move || serve_connection(stream, &records, on_news));
        }
    }
}

fn serve_connection(stream: TcpStream, records: &Mutex<Records>, on_news: fn(&str, &str)) -> Result<()> {
    let records = || records.lock().unwrap_or_else(PoisonError::into_inner);
    stream.set_read_timeout(Some(IDLE_TIMEOUT))?;
    stream.set_write_timeout(Some(IDLE_TIMEOUT))?;
    let (mut connection, mut last) = (Connection::new(stream)?, None);
    while let Ok(request) = connection.receive() {
        if let Request::Flushed { run, .. } = request {
            last = Some((run, Instant::now()));
        }
        let answer = handle_request(&mut records(), request, on_news)?;
        if connection.send(&answer).is_err() {
            break;
        }
    }
    if let Some((run, _)) = last.filter(|(_, heard)| heard.elapsed() < CLEAN_CLOSE_WINDOW) {
        records().entry(run).and_modify(|r| r.left = true);
    }
    Ok(())
}

fn handle_request(records: &mut Records, request: Request, on_news: fn(&str, &str)) -> Result<Option<Record>> {
    match request {
        Request::Recall { disk } => return Ok(records.values().find(|r| r.disk == disk).cloned()),
        Request::Begin { disk, run, boot } => {
            ensure!(records.len() < MAX_CONNECTIONS, "too many checks");
            let flushed = vec![0; run.validated()?.threads.into()];
            on_news(&disk, "writing blocks");
            records.insert(run.id, Record { disk, run, boot, flushed, left: false });
        }
        Request::Flushed { run, thread, number } => {
            let newest = records.get_mut(&run).and_then(|r| r.flushed.get_mut(usize::from(thread)));
            *newest.context("no such check")? = number;
        }
        Request::Verdict { run, text } => {
            let record = records.remove(&run).context("no such check")?;
            on_news(&record.disk, &text);
        }
    }
    Ok(None)
}
