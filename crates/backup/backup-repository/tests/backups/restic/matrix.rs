//! Runs every command with which restic changes a repository before, during and after each of our operations.

use super::program::Restic;
use super::scripts::{self, Effect, Script, Workspace};
use crate::directories::Tree;
use crate::disk::Disk;
use crate::fixture::*;
use crate::scheduler::Interrupted;
use backup_repository::*;
use backup_target::{Secret, Target};
use jiff::Timestamp;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

/// restic sleeps for most of its time.
const THREADS: usize = 5;

#[test]
fn every_command_of_restic_before_during_and_after_each_of_ours() {
    if let Some(program) = Restic::installed() {
        run_all(program, Coverage::Sample);
    }
}

#[test]
#[ignore = "soak test"]
fn with_a_recent_restic() {
    run_all(Restic::recent(), Coverage::Sample);
}

#[test]
#[ignore = "soak test"]
fn at_every_request() {
    for program in Restic::installed().into_iter().chain([Restic::recent()]) {
        run_all(program, Coverage::EveryRequest);
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Coverage {
    Sample,
    EveryRequest,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    BackUpChanged,
    BackUpUnchanged,
    BackUpDirectory,
    Restore,
    RestoreDirectory,
    Verify,
    Forget,
    Prune,
    Unlock,
    AddKey,
}

const OPERATIONS: [Operation; 10] = [
    Operation::BackUpChanged,
    Operation::BackUpUnchanged,
    Operation::BackUpDirectory,
    Operation::Restore,
    Operation::RestoreDirectory,
    Operation::Verify,
    Operation::Forget,
    Operation::Prune,
    Operation::Unlock,
    Operation::AddKey,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Timing {
    Before,
    /// After this many of our requests. If our lock is in the way, restic tries again afterwards.
    During(u64),
    /// The same, but `restic unlock --remove-all` comes first.
    Forced(u64),
    After,
}

fn timings(script: Script, number: u64, requests: u64, coverage: Coverage) -> Vec<Timing> {
    let (during, forced) = (Timing::During(requests / 2), Timing::Forced(3 * number % requests));
    let middle = match coverage {
        Coverage::EveryRequest if script.effect != Effect::AddsKey => {
            (0..requests).map(Timing::Forced).chain([during]).collect()
        }
        _ => vec![if number.is_multiple_of(2) { during } else { forced }],
    };
    [middle, vec![Timing::Before, Timing::After]].concat()
}

fn run_all(program: &Path, coverage: Coverage) {
    let lengths = OPERATIONS.map(|operation| Case::new(program).count_requests(operation));
    let mut cases = Vec::new();
    for (row, script) in (0..).zip(scripts::supported_by(program)) {
        let first = cases.len();
        for (number, (operation, requests)) in (row..).zip(OPERATIONS.into_iter().zip(lengths)) {
            cases.extend(
                timings(script, number, requests, coverage).into_iter().map(|timing| (script, operation, timing)),
            );
        }
        if script.effect == Effect::AddsKey && coverage == Coverage::Sample {
            cases.truncate(first + 1);
        }
    }
    let cases = Mutex::new(cases);
    let next_case = || cases.lock().unwrap().pop();
    let run_case = |(script, operation, timing): (Script, Operation, Timing)| {
        // A panic names its thread.
        let thread = std::thread::Builder::new().name(format!("{:?} {timing:?} {operation:?}", script.lines));
        let run = move || Case::new(program).run(script, operation, timing);
        std::thread::scope(|scope| drop(thread.spawn_scoped(scope, run).unwrap()));
    };
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| std::iter::from_fn(next_case).for_each(run_case));
        }
    });
}

/// A backup's time says what it holds, because restic changes ids and tags.
const FORGOTTEN: i64 = 0;
const OLD: i64 = 1;
const CURRENT: i64 = 2;
const CHANGED: i64 = 3;
/// [`Tree::try_back_up`] chooses it.
const DIRECTORY: i64 = 1_700_000_000;

struct Case {
    workspace: Arc<Workspace>,
    repository: Repository,
    /// By their times.
    disks: Vec<Disk>,
    tree: Tree,
}

/// Returns false if a lock has stopped the script.
fn run_script(workspace: &Workspace, script: Script) -> bool {
    script.lines.iter().all(|line| {
        let output = workspace.command(line).output().unwrap();
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() || message.contains("already locked"), "restic {line}: {message}");
        output.status.success()
    })
}

fn open(target: Arc<dyn Target>) -> Repository {
    Repository::open(target, &password(), scripts::options()).unwrap()
}

/// Returns the backups that the case has made, oldest first.
fn list(repository: &Repository) -> Result<Vec<Backup>> {
    let Listing { backups, untagged, damaged } = repository.list(&Unmonitored)?;
    assert!(damaged.is_empty());
    let mut all = [untagged, backups].concat();
    all.retain(|backup| backup.time.as_second() <= DIRECTORY);
    Ok(all)
}

fn find(repository: &Repository, time: i64) -> Result<Option<Id>> {
    Ok(list(repository)?.iter().rfind(|backup| backup.time.as_second() == time).map(|backup| backup.id))
}

impl Case {
    fn new(program: &Path) -> Self {
        let mut disks = vec![Disk::random(10 * BLOB, 1)];
        for (seed, slots) in (2..).zip([0..3, 2..7, 6..9]) {
            let mut disk = disks.last().unwrap().clone();
            disk.write(slots.start * BLOB..slots.end * BLOB, seed);
            disks.push(disk);
        }
        let workspace = Arc::new(Workspace::new(program));
        let case = Case { repository: open(workspace.target()), workspace, disks, tree: Tree::random(1, 24).0 };
        let forgotten = case.back_up(&case.repository, FORGOTTEN).unwrap();
        for time in [OLD, CURRENT, DIRECTORY] {
            case.back_up(&case.repository, time).unwrap();
        }
        case.repository.forget(&[forgotten], &Unmonitored).unwrap();
        case
    }

    fn count_requests(&self, operation: Operation) -> u64 {
        let target = self.workspace.target();
        let (repository, before) = (open(target.clone()), target.request_counts().total());
        self.perform(&repository, operation).unwrap();
        target.request_counts().total() - before
    }

    fn back_up(&self, repository: &Repository, time: i64) -> Result<Id> {
        if time == DIRECTORY {
            return Ok(self.tree.try_back_up(repository, find(repository, DIRECTORY)?, &Unmonitored)?.backup.id);
        }
        let parent = list(repository)?.iter().rfind(|backup| backup.image("vm").is_some()).map(|backup| backup.id);
        let images = &[Image { name: "vm", source: &self.disks[time as usize], settings: b"settings" }];
        let request =
            BackupRequest { images, parent, time: Timestamp::from_second(time).ok(), ..BackupRequest::default() };
        Ok(repository.back_up(&request, &Unmonitored)?.backup.id)
    }

    /// Panics if it gets wrong data.
    fn restore(&self, repository: &Repository, backup: Id, time: i64) -> Result<()> {
        match time {
            DIRECTORY => self.tree.restore(repository, backup).map(drop),
            _ => restore(repository, backup, &self.disks[time as usize]),
        }
    }

    /// Returns the id and the time of a new backup.
    fn perform(&self, repository: &Repository, operation: Operation) -> Result<Option<(Id, i64)>> {
        let back_up = |time| Ok(Some((self.back_up(repository, time)?, time)));
        let restore = |time| find(repository, time)?.map_or(Ok(()), |id| self.restore(repository, id, time));
        match operation {
            Operation::BackUpChanged => return back_up(CHANGED),
            Operation::BackUpUnchanged => return back_up(CURRENT),
            Operation::BackUpDirectory => return back_up(DIRECTORY),
            Operation::Restore => restore(CURRENT)?,
            Operation::RestoreDirectory => restore(DIRECTORY)?,
            Operation::Verify => _ = repository.verify(Depth::Share(50), &Unmonitored)?,
            Operation::Forget => repository.forget(find(repository, OLD)?.as_slice(), &Unmonitored)?,
            Operation::Prune => _ = repository.prune(0, &Unmonitored)?,
            Operation::Unlock => _ = repository.unlock(false)?,
            Operation::AddKey => _ = repository.add_key(&Secret::new("another"))?,
        }
        Ok(None)
    }

    fn run(&self, script: Script, operation: Operation, timing: Timing) {
        let (workspace, is_done) = (self.workspace.clone(), Arc::new(AtomicBool::new(false)));
        let interfere = {
            let is_done = is_done.clone();
            move || {
                if matches!(timing, Timing::Forced(_)) {
                    workspace.restic.run(&["unlock", "--remove-all"]);
                }
                if script.effect == Effect::Repairs {
                    std::fs::remove_file(workspace.root().join(workspace.objects("data").pop().unwrap())).unwrap();
                }
                is_done.store(run_script(&workspace, script), SeqCst);
            }
        };
        let target = Interrupted::new(self.workspace.target(), i64::MAX, interfere.clone());
        let repository = open(target.clone());
        match timing {
            Timing::Before => interfere(),
            Timing::During(requests) | Timing::Forced(requests) => target.restart(requests as i64),
            Timing::After => {}
        }
        let result = self.perform(&repository, operation);
        if timing != Timing::Before && !target.has_happened() {
            interfere();
        }
        assert!(is_done.load(SeqCst) || run_script(&self.workspace, script), "a lock was left behind");

        let is_lossy = matches!(script.effect, Effect::Cuts | Effect::Repairs);
        let has_lost_lock = matches!(timing, Timing::Forced(_)) || script.lines == ["unlock --remove-all"];
        let mut required = vec![CURRENT, DIRECTORY, OLD];
        match result {
            Ok(Some((id, time))) if timing == Timing::Before => self.restore(&self.repository, id, time).unwrap(),
            Ok(Some((_, time))) => required.push(time),
            Ok(None) => {}
            Err(Error::LockLost) if has_lost_lock && target.has_happened() => {}
            Err(Error::NoSuchBackup(_)) if target.has_happened() => {}
            Err(error) => assert!(error.is_damage() && is_lossy, "{error}"),
        }
        required.retain(|time| match script.effect {
            Effect::Forgets => *time == DIRECTORY,
            _ => *time != OLD || operation != Operation::Forget,
        });
        let rebuilds_index = script.lines.iter().any(|line| *line == "recover" || line.contains("index"));
        if has_lost_lock && operation == Operation::Prune && rebuilds_index && !is_lossy {
            self.check_repeated_prune();
        }
        self.check(&required, is_lossy);
        if has_lost_lock && !is_lossy {
            self.workspace.restic.run(&["check", "--read-data", "--no-lock"]);
        }
    }

    /// Without the lock, restic can index packs whose deletion has already been requested, and revive the forgotten backup from
    /// them. No backup of ours may depend on those packs, and the next prune must remove them from the index.
    fn check_repeated_prune(&self) {
        self.forget_snapshots_of_restic();
        let repository = &open(self.workspace.target());
        self.check_new_backups(repository);
        let report = repository.verify(Depth::Structure, &Unmonitored).unwrap();
        assert!(report.unrestorable.is_empty(), "{report:?}");
        repository.prune(0, &Unmonitored).unwrap();
    }

    fn check_new_backups(&self, repository: &Repository) {
        for time in [CURRENT, CHANGED, DIRECTORY] {
            self.restore(repository, self.back_up(repository, time).unwrap(), time).unwrap();
        }
    }

    fn forget_snapshots_of_restic(&self) {
        let ours = list(&self.repository).unwrap();
        for object in self.workspace.objects("snapshots") {
            if !ours.iter().any(|backup| object.ends_with(&backup.id.to_string())) {
                std::fs::remove_file(self.workspace.root().join(object)).unwrap();
            }
        }
    }

    fn check(&self, required: &[i64], is_lossy: bool) {
        let repository = &open(self.workspace.target());
        let earlier = list(repository).unwrap();
        // The new backups come first, because a failed restore would warn them of the damage.
        self.check_new_backups(repository);
        for time in required {
            assert!(earlier.iter().any(|backup| backup.time.as_second() == *time), "backup {time} has disappeared");
        }
        let report = repository.verify(Depth::Structure, &Unmonitored).unwrap();
        assert!(is_lossy || report.is_healthy(), "{report:?}");
        for backup in earlier {
            match self.restore(repository, backup.id, backup.time.as_second()) {
                Ok(()) => assert!(!report.unrestorable.contains_key(&backup.id), "{report:?}"),
                Err(error) => assert!(error.is_damage() && report.unrestorable.contains_key(&backup.id), "{error}"),
            }
        }
    }
}
