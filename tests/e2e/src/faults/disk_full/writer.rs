//! Worker that appends to one file indefinitely and retries on ENOSPC.

use anyhow::{Context, Result, ensure};
use std::fs::File;
use std::io::{BufRead, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::ExitCode;
use std::sync::mpsc::{TryRecvError, channel};
use std::time::{Duration, Instant};
use testkit::rng::Rng;

const PIECE: usize = 1 << 20;
/// Delay between attempts while the cluster is full.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Number of consecutive successful writes that count as resuming. A single write might just use leftover space.
const RESUME_STREAK: usize = 16;

/// Appends to `path`. On ENOSPC it prints `full MS MIB`, the latency of the failed write and the amount written so far.
/// On resuming it prints `on MS`, the latency of the slowest failed write. On `stop` it verifies the file, prints
/// `whole MIB` and exits.
pub fn run_writer(path: &Path) -> Result<ExitCode> {
    let file = File::options().read(true).write(true).create_new(true).open(path);
    let file = file.with_context(|| format!("failed to create `{}`", path.display()))?;
    let (to, commands) = channel();
    std::thread::spawn(move || std::io::stdin().lock().lines().map_while(Result::ok).try_for_each(|l| to.send(l)));
    let (mut n, mut row, mut longest) = (0, 0, None);
    while let Err(TryRecvError::Empty) = commands.try_recv() {
        let started = Instant::now();
        // Sync each piece, so that a write counted as successful cannot fail with ENOSPC later.
        let wrote = file.write_all_at(&piece(n), n * PIECE as u64).and_then(|()| file.sync_data());
        let elapsed = started.elapsed();
        match wrote {
            Ok(()) => {
                n += 1;
                row += 1;
                if row >= RESUME_STREAK
                    && let Some(longest) = longest.take()
                {
                    reply(&format!("on {}", Duration::as_millis(&longest)))?;
                }
            }
            Err(e) if e.raw_os_error() == Some(nix::errno::Errno::ENOSPC as i32) => {
                if longest.is_none() {
                    reply(&format!("full {} {n}", elapsed.as_millis()))?;
                }
                longest = longest.max(Some(elapsed));
                row = 0;
                std::thread::sleep(RETRY_INTERVAL);
            }
            Err(e) => return Err(e).with_context(|| format!("failed to write MiB {n} of `{}`", path.display())),
        }
    }
    let mut found = vec![0; PIECE];
    for i in 0..n {
        file.read_exact_at(&mut found, i * PIECE as u64)?;
        ensure!(found == piece(i), "MiB {i} of `{}` differs from what was written", path.display());
    }
    reply(&format!("whole {n}"))?;
    Ok(ExitCode::SUCCESS)
}

fn piece(n: u64) -> Vec<u8> {
    let rng = Rng::from_parts(&[n]);
    (0..PIECE / 8).flat_map(|_| rng.next().to_le_bytes()).collect()
}
fn reply(line: &str) -> Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{line}")?;
    Ok(out.flush()?)
}
