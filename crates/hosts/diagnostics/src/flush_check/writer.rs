//! The disk side of a flush check. It writes until the power is cut, and verifies the disk when it is run again.

use super::blocks::{Method, Run, TestFile, path};
use super::protocol::{Connection, Record, Request};
use anyhow::{Context, Result, anyhow, bail, ensure};
use host::boot::BootId;
use std::fmt;
use std::fs::File;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of blocks that each thread must flush before the power may be cut.
const MIN_FLUSHED_BLOCKS: u64 = 32;

/// The result of a check. `required` counts the flushed blocks that the disk must hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    Passed {
        required: u64,
    },
    Failed {
        lost: u64,
        required: u64,
    },
    /// Nothing was lost, but for this reason the run proves nothing.
    Inconclusive(&'static str),
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Verdict::Passed { required } => write!(f, "passed: the last {required} flushed blocks are all intact"),
            Verdict::Failed { lost, required } => write!(
                f,
                "FAILED: {lost} of the last {required} flushed blocks were lost. Disable the volatile write cache of \
                 this disk, or do not store data on it"
            ),
            Verdict::Inconclusive(why) => write!(f, "inconclusive: {why}. Start again and cut the power when prompted"),
        }
    }
}

struct Witness(Connection);
impl Witness {
    fn connect(server: SocketAddr) -> Result<Witness> {
        let (host, port) = (server.ip(), server.port());
        let stream = TcpStream::connect(server).map_err(|e| {
            anyhow!("failed to connect to {host} port {port}: {e}; run `pstorage-hwflush-check -l` on that host first")
        })?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        Connection::new(stream).map(Witness)
    }
    fn request(&mut self, question: &Request) -> Result<Option<Record>> {
        let answer = self.0.send(question).and_then(|()| self.0.receive());
        answer.map_err(|e| anyhow!("no reply from the server: {e}; restart the server, then restart this check"))
    }
}

/// Verifies the check that the server has recorded for this directory. If there is none, starts `new`, calls
/// `on_writing` once the power may be cut, and returns only on an error. `on_verdict` gets the canonical directory and the
/// result before the clean-up, which may fail.
pub fn run_writer(
    server: SocketAddr,
    dir: &Path,
    (new, method): (Run, Method),
    on_writing: impl Fn(),
    on_verdict: impl FnOnce(&Path, Verdict),
) -> Result<Verdict> {
    let dir_error = |e| anyhow!("failed to open `{}`: {e}; specify an existing directory on the disk", dir.display());
    let (dir, open) = (dir.canonicalize().map_err(dir_error)?, File::open(dir).map_err(dir_error)?);
    // A good disk would appear to have lost blocks if it were verified during writing.
    open.try_lock()
        .map_err(|e| anyhow!("failed to lock `{}`: {e}; stop the check that is running there", dir.display()))?;
    let disk = format!("{}:{}", session::host_name(), dir.display());
    let boot = BootId::read()?.as_str().to_owned();
    let mut witness = Witness::connect(server)?;
    if let Some(record) = witness.request(&Request::Recall { disk: disk.clone() })? {
        let verdict = verify(&dir, &record, &boot)?;
        on_verdict(&dir, verdict);
        return clean_up(server, &dir, record.run, verdict).map(|()| verdict);
    }
    ensure!(
        !path(&dir, 0).exists(),
        "`{}` contains files from a check that the server does not know (it may have been restarted); remove \
         `hwflush-*` there and start again",
        dir.display()
    );
    let files = (0..new.threads).map(|thread| TestFile::create(&dir, new, thread, method)).collect::<Result<Vec<_>>>();
    let files = files.map_err(|e| {
        anyhow!("failed to create files in `{}`: {e}; specify an empty, writable directory", dir.display())
    })?;
    witness.request(&Request::Begin { disk, run: new, boot })?;

    let (sender, receiver) = channel();
    for (thread, file) in (0..).zip(files) {
        let (witness, sender) = (Witness::connect(server)?, sender.clone());
        std::thread::Builder::new().spawn(move || sender.send(write(new, thread, file, witness, &sender)))?;
    }
    drop(sender);
    for (ready, news) in (1..).zip(receiver) {
        news.with_context(|| format!("the check in `{}` failed", dir.display()))?;
        if ready == new.threads {
            on_writing();
        }
    }
    bail!("the writer threads exited; start the check again")
}

/// Writes blocks until an error occurs. Notifies `sender` once, when enough blocks have been flushed.
fn write(run: Run, thread: u16, mut file: TestFile, mut witness: Witness, sender: &Sender<Result<()>>) -> Result<()> {
    for number in 1..u64::MAX {
        run.write(&mut file, thread, number)
            .map_err(|e| anyhow!("write failed: {e}; check the disk, or use fewer blocks with -n"))?;
        witness.request(&Request::Flushed { run: run.id, thread, number })?;
        if number == MIN_FLUSHED_BLOCKS {
            sender.send(Ok(()))?;
        }
    }
    Ok(())
}

fn verify(dir: &Path, record: &Record, boot: &str) -> Result<Verdict> {
    let run = record.run.validated()?;
    let (mut required, mut lost) = (0u64, 0u64);
    for (thread, flushed) in (0..run.threads).zip(&record.flushed) {
        let path = path(dir, thread);
        let file = File::open(&path).map_err(|e| {
            anyhow!(
                "failed to open `{}`: {e}; mount the disk and try again. If it is mounted, it has lost a \
                 flushed file; restart the server before running another check",
                path.display()
            )
        })?;
        for number in run.required_blocks(*flushed) {
            required += 1;
            lost += u64::from(!run.has_block(&file, thread, number));
        }
    }
    Ok(if lost > 0 {
        Verdict::Failed { lost, required }
    } else if record.boot == boot {
        Verdict::Inconclusive("the host was not powered off")
    } else if record.left {
        Verdict::Inconclusive("the writer was stopped before the power was cut")
    } else if record.flushed.iter().any(|n| *n < MIN_FLUSHED_BLOCKS) {
        Verdict::Inconclusive("the power was cut too early")
    } else {
        Verdict::Passed { required }
    })
}

fn clean_up(server: SocketAddr, dir: &Path, run: Run, verdict: Verdict) -> Result<()> {
    // Reconnect, because verification may have taken longer than the server's idle timeout.
    Witness::connect(server)?.request(&Request::Verdict { run: run.id, text: verdict.to_string() })?;
    for path in (0..run.threads).map(|thread| path(dir, thread)) {
        std::fs::remove_file(&path).with_context(|| format!("failed to remove `{}`", path.display()))?;
    }
    Ok(())
}
