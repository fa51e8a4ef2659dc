//! Worker on the host that gets partitioned. It writes files, locks them and keeps them open.

use anyhow::{Context, Result, bail, ensure};
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use testkit::range_locks::range;

/// The synced content of the files.
pub(super) const HOLDER_DATA: [u8; 4096] = [b'h'; 4096];
/// The content that the worker tries to write after the partition heals.
const LATE: [u8; 4096] = [b'l'; 4096];
/// The content that is still unsynced when the partition starts.
const DIRTY: [u8; 4096] = [b'd'; 4096];

/// Returns the path of locked file number `n`.
pub(super) fn locked_path(dir: &Path, n: u64) -> PathBuf {
    dir.join(format!("locked{n}"))
}
/// Takes an exclusive POSIX lock on the whole file, blocking until it is granted.
pub(super) fn lock(f: &File) -> Result<(), Errno> {
    fcntl(f, FcntlArg::F_SETLKW(&range(libc::F_WRLCK, 0, 0))).map(drop)
}

struct Holder {
    dir: PathBuf,
    files: u64,
    plain: u64,
    /// The locked files and the unlocked files.
    open: (Vec<File>, Vec<File>),
}
impl Holder {
    fn hold(&mut self) -> Result<String> {
        std::fs::create_dir_all(&self.dir)?;
        self.open = (Vec::new(), Vec::new());
        let open = |path: PathBuf| {
            let f = File::options().read(true).write(true).create(true).truncate(false).open(&path);
            f.with_context(|| format!("failed to open {}", path.display()))
        };
        for n in 0..self.files {
            let f = open(locked_path(&self.dir, n))?;
            lock(&f).with_context(|| format!("failed to lock file {n}"))?;
            f.write_all_at(&HOLDER_DATA, 0).with_context(|| format!("failed to write file {n}"))?;
            self.open.0.push(f);
        }
        for n in 0..self.plain {
            let f = open(self.dir.join(format!("plain{n}")))?;
            f.write_all_at(&HOLDER_DATA, 0).with_context(|| format!("failed to write plain file {n}"))?;
            self.open.1.push(f);
        }
        for f in self.open.0.iter().chain(&self.open.1) {
            f.sync_all()?;
        }
        Ok("holds".into())
    }
    fn dirty(&self) -> Result<String> {
        self.open.1.iter().try_for_each(|f| f.write_all_at(&DIRTY, 0))?;
        Ok("dirty".into())
    }
    /// Writes to every locked file. The locks have been lost, so each write must fail.
    fn write(&self) -> Result<String> {
        let refused = |f: &&File| f.write_all_at(&LATE, 0).and_then(|()| f.sync_all()).is_err_and(|e| is_eio(&e));
        let n = self.open.0.iter().filter(refused).count();
        Ok(format!("{n} of {} refused", self.files))
    }
    /// Syncs each unlocked file twice. Exactly one EIO must report the lost writes.
    fn sync(&self) -> Result<String> {
        let once = |f: &&File| f.sync_all().is_err_and(|e| is_eio(&e)) && f.sync_all().is_ok();
        let n = self.open.1.iter().filter(once).count();
        Ok(format!("{n} of {} failed once", self.plain))
    }
}
fn is_eio(e: &std::io::Error) -> bool {
    e.raw_os_error() == Some(libc::EIO)
}

/// Entry point of `partition-holder DIR FILES UNLOCKED_FILES`. Executes commands from standard input and prints their results.
pub fn run_holder(dir: PathBuf, files: u64, plain: u64) -> Result<ExitCode> {
    let mut h = Holder { dir, files, plain, open: (Vec::new(), Vec::new()) };
    for line in std::io::stdin().lines() {
        let output = match line?.as_str() {
            "hold" | "again" => h.hold(),
            "dirty" => h.dirty(),
            "write" => h.write(),
            "sync" => h.sync(),
            other => bail!("unknown command `{other}`"),
        };
        println!("{}", output.unwrap_or_else(|e| format!("{e:#}")));
        std::io::stdout().flush()?;
    }
    ensure!(h.files > 0, "FILES must be greater than zero");
    Ok(ExitCode::SUCCESS)
}
