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
    let exe = std::env::current_exe().context("failed to get the path of the test binary")?;
    for n in 1..=2 {
        let host = fixture.hosts.host(n);
        let mut command = host.command(&exe)?;
        command.arg("shared-own-writes").arg(&dir).args((n == 1).then(|| rounds.to_string()));
        host.spawn("own-writes", command)?;
    }
    (1..=2).try_for_each(|n| fixture.wait_for_exit(n, "own-writes", 5 * TIMEOUT).map(drop))?;
    Ok(format!("{rounds} files were read back whole"))
}

/// With `rounds`, writes and checks that many files while other threads list the directory. Without, reads the files until the
/// writer has finished.
pub fn run_worker(dir: &Path, rounds: Option<u64>) -> Result<ExitCode> {
    let (file, done) = (dir.join("file"), dir.join("done"));
    let disturb = || {
        while !done.exists() {
            std::thread::sleep(Duration::from_millis(1));
            match rounds {
                Some(_) => fs::read_dir(dir).into_iter().flatten().flatten().for_each(|entry| drop(entry.metadata())),
                None => drop(fs::read(&file)),
            }
        }
    };
    std::thread::scope(|scope| {
        let _threads = [scope.spawn(disturb), scope.spawn(disturb)];
        if let Some(rounds) = rounds {
            let result = (0..rounds).try_for_each(|round| write_and_check(&file, round));
            File::create(&done)?;
            result?;
        }
        Ok(ExitCode::SUCCESS)
    })
}

fn write_and_check(path: &Path, round: u64) -> Result<()> {
    let (mut file, data) = (File::create_new(path)?, [round as u8 | 1; 2 * WRITE_BYTES]);
    file.write_all(&data[..WRITE_BYTES])?;
    std::thread::sleep(Duration::from_millis([0, 2, 20][round as usize % 3]));
    file.set_permissions(Permissions::from_mode(0o600))?;
    file.write_all(&data[WRITE_BYTES..])?;
    // A listing has to fall between the write and the read, while the lease is being returned.
    std::thread::sleep(Duration::from_millis(1 + round % 5));
    let mut read = [0; 2 * WRITE_BYTES];
    let length = file.read_at(&mut read, 0)?;
    ensure!(read == data, "round {round}: the content differs; {length} of {} bytes were read", data.len());
    Ok(fs::remove_file(path)?)
}
