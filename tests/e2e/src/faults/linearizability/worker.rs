//! Worker process that reads, writes and syncs blocks of the shared files, one operation at a time, and logs each
//! operation. After an error it reopens the file and continues.

use super::record::{Log, Outcome, Request, now};
use super::stamp::{BLOCK, BlockId, Stamp, decode, fill};
use ::host::buffer::AlignedBuf;
use anyhow::Result;
use nix::libc;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use testkit::rng::Rng;

/// Number of files that all hosts contend for. Each file has one lease.
pub const SHARED: u16 = 3;
/// Total number of files: the shared ones, then one per host that others rarely touch, so that it stays dirty and
/// cached.
pub const FILES: u16 = 2 * SHARED;
/// Number of blocks per file.
pub const BLOCKS: u16 = 4;
/// One in this many operations targets the host's own file.
const OWN_FILE_ONE_IN: u64 = 3;
/// One in this many operations picks from all files.
const ANY_FILE_ONE_IN: u64 = 100;
/// Maximum pause between operations.
const MAX_PAUSE_US: u64 = 20_000;
/// Delay between attempts to open a file.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Command-line arguments of a worker.
#[derive(Clone, Debug, clap::Parser)]
pub struct WorkerArgs {
    /// Mount point of the cluster.
    pub mount_point: PathBuf,
    /// Directory outside the mount for the logs and the stop file.
    pub dir: PathBuf,
    /// Worker number, used in stamps.
    pub number: u32,
    /// Number of the host's own file.
    pub own: u16,
    /// Whether to use O_DIRECT.
    #[arg(action = clap::ArgAction::Set, value_parser = clap::builder::BoolishValueParser::new())]
    pub direct: bool,
    /// Only sync all files and read all blocks once.
    #[arg(action = clap::ArgAction::Set, value_parser = clap::builder::BoolishValueParser::new())]
    pub verify_only: bool,
    /// Random seed.
    pub seed: u64,
}

impl WorkerArgs {
    /// Returns the command line that [`run_worker`] expects.
    pub fn arguments(&self) -> Vec<OsString> {
        let [number, own] = [u64::from(self.number), u64::from(self.own)];
        let numbers = [number, own, u64::from(self.direct), u64::from(self.verify_only), self.seed];
        let numbers = numbers.map(|n| OsString::from(n.to_string()));
        [self.mount_point.clone().into_os_string(), self.dir.clone().into_os_string()]
            .into_iter()
            .chain(numbers)
            .collect()
    }
    /// Returns the path of this worker's log.
    pub fn log(&self) -> PathBuf {
        log(&self.dir, self.number)
    }
    fn is_stop_requested(&self) -> bool {
        stop_file(&self.dir).exists()
    }
}
/// Returns the path of a worker's log.
pub fn log(dir: &Path, number: u32) -> PathBuf {
    dir.join(format!("worker-{number}"))
}
/// Returns the path of the file whose existence stops all workers.
pub fn stop_file(dir: &Path) -> PathBuf {
    dir.join("stop")
}
/// Returns the path of a shared file.
pub fn file(mount_point: &Path, number: u16) -> PathBuf {
    mount_point.join(format!("register-{number}"))
}

/// Entry point of the `linearizability-worker` subcommand.
pub fn run_worker(args: WorkerArgs) -> Result<ExitCode> {
    let log = Log::create(&args.log())?;
    let memory = AlignedBuf::zeroed(BLOCK);
    let mut p = Worker { log, memory, version: 0, files: Vec::new(), args };
    for number in 0..FILES {
        let Some(f) = p.open(number) else { return Ok(ExitCode::SUCCESS) };
        p.files.push(f);
    }
    if p.args.verify_only {
        p.sync_and_read_all()?
    } else {
        p.run_random_ops()?
    }
    Ok(ExitCode::SUCCESS)
}

struct Worker {
    args: WorkerArgs,
    log: Log,
    memory: AlignedBuf,
    files: Vec<File>,
    version: u32,
}

impl Worker {
    /// Opens a file, retrying until it succeeds. Returns `None` if the worker is stopped first.
    fn open(&self, number: u16) -> Option<File> {
        let path = file(&self.args.mount_point, number);
        let flags = if self.args.direct { libc::O_DIRECT } else { 0 };
        loop {
            match File::options().read(true).write(true).custom_flags(flags).open(&path) {
                Ok(f) => return Some(f),
                Err(_) if self.args.is_stop_requested() => return None,
                Err(e) => eprintln!("{} open {}: {e}", now(), path.display()),
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }
    fn run_random_ops(&mut self) -> Result<()> {
        let rng = Rng::from_parts(&[self.args.seed, u64::from(self.args.number)]);
        while !self.args.is_stop_requested() {
            let file = match (rng.one_in(ANY_FILE_ONE_IN), rng.one_in(OWN_FILE_ONE_IN)) {
                (true, _) => rng.below(FILES.into()) as u16,
                (_, true) => self.args.own,
                _ => rng.below(SHARED.into()) as u16,
            };
            let place = BlockId { file, block: rng.below(BLOCKS.into()) as u16 };
            match rng.below(10) {
                0..4 => self.execute_logged(Request::Read(place))?,
                choice => {
                    self.version += 1;
                    self.execute_logged(Request::Write(
                        place,
                        Stamp { writer: self.args.number, version: self.version },
                    ))?;
                    if choice >= 8 {
                        self.execute_logged(Request::Fsync(file))?;
                    }
                }
            }
            std::thread::sleep(Duration::from_micros(rng.below(MAX_PAUSE_US)));
        }
        Ok(())
    }
    fn sync_and_read_all(&mut self) -> Result<()> {
        for file in 0..FILES {
            self.execute_logged(Request::Fsync(file))?;
            (0..BLOCKS).try_for_each(|block| self.execute_logged(Request::Read(BlockId { file, block })))?;
        }
        Ok(())
    }
    /// Logs an operation, executes it and logs its result.
    fn execute_logged(&mut self, what: Request) -> Result<()> {
        if let Request::Write(place, stamp) = what {
            fill(&mut self.memory, place, stamp);
        }
        self.log.append(&what)?;
        match self.execute(what) {
            Ok(answer) => self.log.append(&answer),
            Err(e) => {
                self.log.append(&Outcome::Error(e.raw_os_error().unwrap_or(libc::EIO)))?;
                let (Request::Write(BlockId { file, .. }, _)
                | Request::Read(BlockId { file, .. })
                | Request::Fsync(file)) = what;
                // Keep the old descriptor open until a new one replaces it, which never happens if the worker is
                // stopped.
                if let Some(f) = self.open(file) {
                    self.files[usize::from(file)] = f;
                }
                Ok(())
            }
        }
    }
    fn execute(&mut self, what: Request) -> io::Result<Outcome> {
        match what {
            Request::Write(place, _) => {
                let n = self.files[usize::from(place.file)].write_at(&self.memory, offset(place))?;
                // A partial write of a block would be a file system bug.
                if n == BLOCK { Ok(Outcome::Done) } else { Err(io::ErrorKind::WriteZero.into()) }
            }
            Request::Read(place) => {
                let n = self.files[usize::from(place.file)].read_at(&mut self.memory, offset(place))?;
                Ok(Outcome::Saw(decode(&self.memory[..n], place)))
            }
            Request::Fsync(file) => self.files[usize::from(file)].sync_all().map(|()| Outcome::Done),
        }
    }
}

fn offset(place: BlockId) -> u64 {
    u64::from(place.block) * BLOCK as u64
}

#[cfg(test)]
mod tests {
    use super::super::record::parse;
    use super::super::stamp::Content;
    use super::*;
    use clap::Parser;

    fn parse_args(args: &[OsString]) -> Result<WorkerArgs> {
        Ok(WorkerArgs::try_parse_from([&OsString::from("linearizability-worker")].into_iter().chain(args))?)
    }

    #[test]
    fn arguments_round_trip() {
        let dir = PathBuf::from("/a b");
        let o = WorkerArgs {
            mount_point: "/m".into(),
            dir,
            number: 7,
            own: 5,
            direct: true,
            verify_only: false,
            seed: u64::MAX,
        };
        let back = parse_args(&o.arguments()).unwrap();
        assert_eq!(format!("{o:?}"), format!("{back:?}"));
        assert!(parse_args(&["/m".into(), "/a".into(), "x".into()]).is_err());
    }

    #[test]
    fn operations_are_logged() {
        let dir = std::env::temp_dir().join(format!("linearizability-worker-{}", std::process::id()));
        std::fs::create_dir(&dir).unwrap();
        for number in 0..FILES {
            File::create(file(&dir, number)).unwrap().set_len(u64::from(BLOCKS) * BLOCK as u64).unwrap();
        }
        let args = WorkerArgs {
            mount_point: dir.clone(),
            dir: dir.clone(),
            number: 1,
            own: 3,
            direct: false,
            verify_only: true,
            seed: 1,
        };
        assert_eq!(run_worker(parse_args(&args.arguments()).unwrap()).unwrap(), ExitCode::SUCCESS);
        let ops = parse(1, &std::fs::read_to_string(args.log()).unwrap()).unwrap();
        assert_eq!(ops.len(), usize::from(FILES * (BLOCKS + 1)));
        let empty = Outcome::Saw(Content::Whole(super::super::stamp::UNWRITTEN));
        assert!(ops.iter().all(|o| o.outcome == Some(Outcome::Done) || o.outcome.as_ref() == Some(&empty)));
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
