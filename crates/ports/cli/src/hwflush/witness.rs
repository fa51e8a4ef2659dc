//! The server side of a flush check. It runs on a host that keeps its power and records the blocks that disks have
//! reported as flushed.

use super::talk::{Question, Record, Talk};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Maximum number of concurrent connections, and of checks.
const MOST: usize = 900;
/// A host that loses power does not close its connections, so they are dropped after this idle time.
const SILENT: Duration = Duration::from_secs(120);
/// A connection that closes within this time of its last message was closed by a running kernel, because no host
/// reboots that fast.
const CLOSED: Duration = Duration::from_secs(2);

/// Checks by run id.
type Records = BTreeMap<u64, Record>;

/// Serves writers until the process is killed.
pub fn listen(at: SocketAddr) -> Result<()> {
    let listener =
        TcpListener::bind(at).with_context(|| format!("failed to listen on {at}; choose a free port with -p"))?;
    println!("Listening on {}. Leave this server running until the check reports its result.", listener.local_addr()?);
    let records = Arc::new(Mutex::new(Records::new()));
    for stream in listener.incoming().flatten().filter(|_| Arc::strong_count(&records) <= MOST) {
        let records = records.clone();
        // If the thread cannot be started, the connection closes and the writer reports the error.
        let _ = std::thread::Builder::new().spawn(move || attend(stream, &records));
    }
    Ok(())
}

fn attend(stream: TcpStream, records: &Mutex<Records>) -> Result<()> {
    let records = || records.lock().unwrap_or_else(PoisonError::into_inner);
    stream.set_read_timeout(Some(SILENT))?;
    stream.set_write_timeout(Some(SILENT))?;
    let (mut connection, mut last) = (Talk::new(stream)?, None);
    while let Ok(request) = connection.hear() {
        if let Question::Flushed { run, .. } = request {
            last = Some((run, Instant::now()));
        }
        let answer = answer(&mut records(), request)?;
        if connection.say(&answer).is_err() {
            break;
        }
    }
    if let Some((run, _)) = last.filter(|(_, heard)| heard.elapsed() < CLOSED) {
        records().entry(run).and_modify(|r| r.left = true);
    }
    Ok(())
}

fn answer(records: &mut Records, request: Question) -> Result<Option<Record>> {
    match request {
        Question::Recall { disk } => return Ok(records.values().find(|r| r.disk == disk).cloned()),
        Question::Begin { disk, run, boot } => {
            ensure!(records.len() < MOST, "too many checks");
            let flushed = vec![0; run.checked()?.threads.into()];
            println!("{}: writing blocks", disk.escape_debug());
            records.insert(run.id, Record { disk, run, boot, flushed, left: false });
        }
        Question::Flushed { run, thread, number } => {
            let newest = records.get_mut(&run).and_then(|r| r.flushed.get_mut(usize::from(thread)));
            *newest.context("no such check")? = number;
        }
        Question::Verdict { run, text } => {
            let record = records.remove(&run).context("no such check")?;
            println!("{}: {}", record.disk.escape_debug(), text.escape_debug());
        }
    }
    Ok(None)
}
