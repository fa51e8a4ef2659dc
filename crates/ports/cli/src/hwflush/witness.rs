//! The server of a check: it remembers what disks have reported as flushed, on a host that keeps its power.

use super::talk::{Question, Record, Talk};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Connections at once, and checks.
const MOST: usize = 900;
/// A host without power closes nothing: its connections are given up after this.
const SILENT: Duration = Duration::from_secs(120);
/// A connection that ends so soon after its last word was closed by a kernel that ran: no host boots in this time.
const CLOSED: Duration = Duration::from_secs(2);

/// Checks by their ids.
type Records = BTreeMap<u64, Record>;

/// Serves until the process is ended.
pub fn listen(at: SocketAddr) -> Result<()> {
    let listener = TcpListener::bind(at).with_context(|| format!("listen at {at}; name a free port with -p"))?;
    println!("The server listens at {}. Leave it running until the verdict.", listener.local_addr()?);
    let records = Arc::new(Mutex::new(Records::new()));
    for stream in listener.incoming().flatten().filter(|_| Arc::strong_count(&records) <= MOST) {
        let records = records.clone();
        // Without a thread the connection is closed, and its writer says so.
        let _ = std::thread::Builder::new().spawn(move || attend(stream, &records));
    }
    Ok(())
}

fn attend(stream: TcpStream, records: &Mutex<Records>) -> Result<()> {
    let records = || records.lock().unwrap_or_else(PoisonError::into_inner);
    stream.set_read_timeout(Some(SILENT))?;
    stream.set_write_timeout(Some(SILENT))?;
    let (mut talk, mut last) = (Talk::new(stream)?, None);
    while let Ok(question) = talk.hear() {
        if let Question::Flushed { run, .. } = question {
            last = Some((run, Instant::now()));
        }
        let answer = answer(&mut records(), question)?;
        if talk.say(&answer).is_err() {
            break;
        }
    }
    if let Some((run, _)) = last.filter(|(_, heard)| heard.elapsed() < CLOSED) {
        records().entry(run).and_modify(|r| r.left = true);
    }
    Ok(())
}

fn answer(records: &mut Records, question: Question) -> Result<Option<Record>> {
    match question {
        Question::Recall { disk } => return Ok(records.values().find(|r| r.disk == disk).cloned()),
        Question::Begin { disk, run, boot } => {
            ensure!(records.len() < MOST, "too many checks");
            let flushed = vec![0; run.checked()?.threads.into()];
            println!("{}: blocks are being written", disk.escape_debug());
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
