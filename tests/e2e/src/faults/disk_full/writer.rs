//! A program that appends to one file for ever and does not give up when there is no room.

use anyhow::{Context, Result, ensure};
use std::fs::File;
use std::io::{BufRead, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::ExitCode;
use std::sync::mpsc::{TryRecvError, channel};
use std::time::{Duration, Instant};
use testkit::rng::Chance;

const PIECE: usize = 1 << 20;
/// Between attempts while there is no room.
const AGAIN: Duration = Duration::from_millis(100);
/// It goes on once it has written so many in a row: a single one may find what was left over somewhere.
const ROW: usize = 16;

/// Takes a file. Says `full MS MIB` when there is no room: how long it took to be told, and what it has written; `on MS` when it
/// goes on: its longest attempt meanwhile. At the order `stop` it compares what it wrote, says `whole MIB`, and ends.
pub fn writer(path: &Path) -> Result<ExitCode> {
    let file = File::options().read(true).write(true).create_new(true).open(path);
    let file = file.with_context(|| format!("make `{}`", path.display()))?;
    let (to, orders) = channel();
    std::thread::spawn(move || std::io::stdin().lock().lines().map_while(Result::ok).try_for_each(|l| to.send(l)));
    let (mut n, mut row, mut longest) = (0, 0, None);
    while let Err(TryRecvError::Empty) = orders.try_recv() {
        let begun = Instant::now();
        // Durable before the next one: what was told to be written must not turn out to have had no room.
        let wrote = file.write_all_at(&piece(n), n * PIECE as u64).and_then(|()| file.sync_data());
        let took = begun.elapsed();
        match wrote {
            Ok(()) => {
                n += 1;
                row += 1;
                if row >= ROW
                    && let Some(longest) = longest.take()
                {
                    say(&format!("on {}", Duration::as_millis(&longest)))?;
                }
            }
            Err(e) if e.raw_os_error() == Some(nix::errno::Errno::ENOSPC as i32) => {
                if longest.is_none() {
                    say(&format!("full {} {n}", took.as_millis()))?;
                }
                longest = longest.max(Some(took));
                row = 0;
                std::thread::sleep(AGAIN);
            }
            Err(e) => return Err(e).with_context(|| format!("write MiB {n} of `{}`", path.display())),
        }
    }
    let mut found = vec![0; PIECE];
    for i in 0..n {
        file.read_exact_at(&mut found, i * PIECE as u64)?;
        ensure!(found == piece(i), "MiB {i} of `{}` is not what was written", path.display());
    }
    say(&format!("whole {n}"))?;
    Ok(ExitCode::SUCCESS)
}

fn piece(n: u64) -> Vec<u8> {
    let chance = Chance::of(&[n]);
    (0..PIECE / 8).flat_map(|_| chance.next().to_le_bytes()).collect()
}
fn say(line: &str) -> Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{line}")?;
    Ok(out.flush()?)
}
