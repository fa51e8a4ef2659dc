//! A program must read back what it has just written, while its own host lists the directory and another host recalls the lease.

use super::{Fixture, ROUNDS, TIMEOUT};
use anyhow::{Context, Result, ensure};
use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;
use testkit::arguments::Arguments;

const WRITE_BYTES: usize = 5000;

pub(super) fn run(fixture: &mut Fixture, a: &Arguments) -> Result<String> {
    let dir = fixture.mount_point.join("own-writes");
    fixture.shells[0].run_ok(&format!("mkdir {}", dir.display()), TIMEOUT)?;
    let rounds = a.rounds.unwrap_or(ROUNDS);
    let reader = fixture.hosts.host(2);
    let mut command = reader.command("sh")?;
    command.args(["-c", r#"until [ -e "$0/done" ]; do cat "$0/file" >/dev/null 2>&1; done; true"#]).arg(&dir);
    reader.spawn("own-writes", command)?;
    let writer = fixture.hosts.host(1);
    let mut command = writer.command(std::env::current_exe().context("failed to get the path of the test binary")?)?;
    command.arg("shared-own-writes").arg(&dir).arg(rounds.to_string());
    writer.spawn("own-writes", command)?;
    (1..=2).try_for_each(|n| fixture.wait_for_exit(n, "own-writes", 5 * TIMEOUT).map(drop))?;
    Ok(format!("{rounds} files were read back whole"))
}

/// Writes and checks the files while a second thread lists the directory. Creates `done` at the end.
pub fn run_worker(dir: &Path, rounds: u64) -> Result<ExitCode> {
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| (0..rounds).try_for_each(|round| write_and_check(&dir.join("file"), round)));
        while !writer.is_finished() {
            fs::read_dir(dir)?.flatten().for_each(|entry| drop(entry.metadata()));
        }
        File::create(dir.join("done"))?;
        writer.join().expect("the writer does not panic").map(|()| ExitCode::SUCCESS)
    })
}

fn write_and_check(path: &Path, round: u64) -> Result<()> {
    let (mut file, data) = (File::create_new(path)?, [round as u8 | 1; 2 * WRITE_BYTES]);
    file.write_all(&data[..WRITE_BYTES])?;
    std::thread::sleep(Duration::from_millis(round % 3 * 2));
    file.set_permissions(Permissions::from_mode(0o600))?;
    file.write_all(&data[WRITE_BYTES..])?;
    let mut read = [0; 2 * WRITE_BYTES];
    let length = file.read_at(&mut read, 0)?;
    ensure!(read == data, "round {round}: the content differs; {length} of {} bytes were read", data.len());
    Ok(fs::remove_file(path)?)
}
