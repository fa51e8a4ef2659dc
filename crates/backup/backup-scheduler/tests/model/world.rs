//! The volumes, the store, the clock, and what has been promised so far. It also chooses the steps.

use crate::checker;
use crate::commands::{self, Command};
use crate::disk::Disk;
use crate::process::{Fate, Interruption, Process};
use crate::program::PASSWORD;
use crate::scripts::{self, Effect, Script, Workspace};
use backup_repository::{Error, Options, Repository};
use backup_schedule::Maintenance;
use backup_target::{Secret, Target};
use fastrand::Rng;
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

pub const VOLUMES: [&str; 2] = ["vm", "db"];
const HOUR: i64 = 3600;

/// How often each kind of step had each outcome.
pub type Tally = BTreeMap<(&'static str, &'static str), usize>;

/// A backup that has been started.
#[derive(Clone)]
pub struct Record {
    pub images: Vec<(&'static str, Disk)>,
    pub has_succeeded: bool,
    /// A policy of ours or of restic has chosen it for deletion, or the store has damaged its snapshot file.
    pub may_be_gone: bool,
    /// Something has been destroyed that it may need.
    pub may_be_damaged: bool,
}

pub struct State {
    pub rng: Rng,
    pub volumes: BTreeMap<&'static str, Disk>,
    /// By their times, which are unique. restic changes ids and tags.
    pub records: BTreeMap<Timestamp, Record>,
    pub maintenance: Maintenance,
    /// The store has lost data that the index still lists, and no verification has recorded that.
    pub has_hidden_damage: bool,
    /// Counts the destructive events.
    pub harms: usize,
    pub tally: Tally,
    log: Vec<String>,
}

impl State {
    fn harm(&mut self, is_hidden: bool) {
        self.harms += 1;
        self.has_hidden_damage |= is_hidden;
        self.records.values_mut().for_each(|record| record.may_be_damaged = true);
    }

    pub fn count(&mut self, step: &'static str, outcome: &'static str) {
        *self.tally.entry((step, outcome)).or_default() += 1;
    }
}

pub struct World {
    pub workspace: Workspace,
    pub seed: u64,
    scripts: Vec<Script>,
    /// The seconds by which our hosts' clock is ahead of that of restic and the store.
    skew: Arc<AtomicI64>,
    state: Mutex<State>,
}

impl World {
    pub fn new(program: &Path, seed: u64) -> Arc<Self> {
        let mut rng = Rng::with_seed(seed);
        // `restic unlock` removes the live locks of a host that is behind.
        let skew = Arc::new(AtomicI64::new(rng.i64(-48 * HOUR..HOUR)));
        let state = State {
            volumes: VOLUMES.map(|name| (name, Disk::random(10 * 4096, rng.u64(..)))).into(),
            rng,
            records: BTreeMap::new(),
            maintenance: Maintenance::default(),
            has_hidden_damage: false,
            harms: 0,
            tally: Tally::new(),
            log: Vec::new(),
        };
        // In every other seed nothing is destroyed, so that damage is never an excuse.
        let is_allowed = |script: &Script| match script.effect {
            Effect::AddsKey => false,
            Effect::Cuts | Effect::Repairs => is_destructive(seed),
            _ => true,
        };
        let scripts = scripts::supported_by(program).into_iter().filter(is_allowed).collect();
        Arc::new(Self { workspace: Workspace::new(program), seed, scripts, skew, state: Mutex::new(state) })
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn random<T>(&self, choose: impl FnOnce(&mut Rng) -> T) -> T {
        choose(&mut self.state().rng)
    }

    pub fn log(&self, line: String) {
        self.state().log.push(line);
    }

    pub fn now(&self) -> Timestamp {
        Timestamp::now() + SignedDuration::from_secs(self.skew.load(SeqCst))
    }

    pub fn start_process(&self, fate: Fate) -> (Repository, Arc<Process>) {
        let (process, skew) = (Process::new(self.workspace.target()), self.skew.clone());
        let clock = Arc::new(move || Timestamp::now() + SignedDuration::from_secs(skew.load(SeqCst)));
        let options = Options { clock, ..scripts::options() };
        let repository = Repository::open(process.clone(), &Secret::new(PASSWORD), options).unwrap();
        process.set_fate(fate);
        (repository, process)
    }

    pub fn step(self: &Arc<Self>) {
        self.write_to_a_volume();
        match self.random(|rng| rng.u8(..20)) {
            0..11 => self.run_ours(self.random(Command::choose), true),
            11..15 => self.run_restic(self.choose_script()),
            15 => self.jump_clock(),
            16 if is_destructive(self.seed) => self.damage_store(),
            _ => self.pass_time(),
        }
    }

    fn write_to_a_volume(&self) {
        let State { rng, volumes, records, .. } = &mut *self.state();
        match rng.u8(..8) {
            // After a rollback, a backup needs blobs again that pruning may be deleting.
            0 => volumes.extend(rng.choice(records.values()).into_iter().flat_map(|record| record.images.clone())),
            1..4 => {}
            _ => volumes.get_mut(rng.choice(VOLUMES).unwrap()).unwrap().change_randomly(rng),
        }
    }

    /// Runs while one of our processes is between two requests.
    fn interfere(self: &Arc<Self>) {
        if self.random(Rng::bool) {
            self.log("restic unlock --remove-all".into());
            self.workspace.restic.run(&["unlock", "--remove-all"]);
        }
        match self.random(|rng| rng.u8(..8)) {
            0..2 => self.run_ours(self.random(Command::choose), false),
            2 => self.run_ours(Command::Prune, false),
            3 => self.run_restic(*self.scripts.iter().rfind(|script| script.effect == Effect::Forgets).unwrap()),
            4..6 => self.run_restic(self.choose_script()),
            6 => self.jump_clock(),
            _ => {
                self.pass_time();
                self.run_ours(Command::Prune, false);
            }
        }
    }

    pub fn run_ours(self: &Arc<Self>, command: Command, is_troubled: bool) {
        let is_index_late = Arc::new(AtomicBool::new(false));
        let (world, is_late) = (self.clone(), is_index_late.clone());
        let interruption: Interruption = Box::new(move |name| {
            world.log(format!("interrupted before {name:.20}"));
            is_late.store(name.starts_with("index/"), SeqCst);
            world.interfere();
        });
        let fate = self.random(|rng| Fate {
            killed_at: (rng.u8(..6) == 0).then(|| rng.u32(..40)),
            interruption: (rng.u8(..3) == 0).then(|| (rng.u32(..30), interruption)),
            faults: (rng.u8(..6) == 0).then(|| rng.fork()),
            is_read_only: false,
        });
        self.log(format!("{command:?} starts"));
        let (repository, process) = self.start_process(if is_troubled { fate } else { Fate::default() });
        let result = commands::run(self, &repository, command);
        let experience = process.experience();
        self.log(format!(
            "{command:?} ends after {} requests, faults: {}: {result:?}",
            experience.requests, experience.has_failed
        ));
        let mut state = self.state();
        // The documented limit: the index file may list pruned packs, and its writer could not withdraw it.
        if is_index_late.load(SeqCst) && experience.has_failed {
            state.harm(true);
        }
        let has_orphan = || state.records.values().any(|record| !record.has_succeeded);
        let outcome = match result {
            Ok(()) => "finished",
            Err(Error::Target(_) | Error::UploadRefused(_)) if experience.has_failed => "failed",
            Err(Error::Locked { .. }) => "locked out",
            Err(Error::LockLost) if experience.was_interrupted || experience.has_failed => "lost its lock",
            Err(Error::NoSuchBackup(_)) if experience.was_interrupted => "too late",
            Err(error) if error.is_damage() && (state.harms > 0 || experience.has_failed || has_orphan()) => {
                "found damage"
            }
            Err(error) => panic!("{command:?}: {error}"),
        };
        state.count(command.name(), outcome);
    }

    fn choose_script(&self) -> Script {
        *self.random(|rng| rng.choice(&self.scripts)).unwrap()
    }

    /// restic may refuse because of a lock or of damage.
    fn run_restic(&self, script: Script) {
        match script.effect {
            Effect::Repairs => self.damage("data", true),
            Effect::Cuts => self.state().harm(false),
            _ => {}
        }
        let may_delete = match script.effect {
            Effect::Forgets => checker::listed_times(self),
            // `repair snapshots` deletes a snapshot whose top tree it cannot read, even without `--forget`.
            _ if script.lines.iter().any(|line| line.starts_with("repair snapshots")) => {
                checker::unrestorable_times(self)
            }
            _ => BTreeSet::new(),
        };
        for line in script.lines {
            let mut child = self.workspace.command(line).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
            // It starts its work 200 ms after it has written its lock.
            if let Some(delay) = self.random(|rng| (rng.u8(..5) == 0).then(|| rng.u64(200..270))) {
                std::thread::sleep(Duration::from_millis(delay));
                child.kill().unwrap();
            }
            let status = child.wait().unwrap();
            self.log(format!("restic {line}: {status}"));
            self.state()
                .count("restic", status.code().map_or("killed", |code| if code == 0 { "finished" } else { "refused" }));
        }
        for time in may_delete.difference(&checker::listed_times(self)) {
            self.state().records.get_mut(time).unwrap().may_be_gone = true;
        }
    }

    fn jump_clock(&self) {
        let jump = self.random(|rng| rng.choice([-24 * HOUR, -HOUR, -600, 600, HOUR, 24 * HOUR])).unwrap();
        self.log(format!("the clock jumps by {jump} s"));
        self.skew.fetch_add(jump, SeqCst);
    }

    /// An hour passes for our hosts and for the store. A user then removes the stale locks, because restic's never expire.
    fn pass_time(&self) {
        self.log("an hour passes".into());
        self.skew.fetch_add(HOUR, SeqCst);
        for name in self.workspace.objects("locks") {
            let file = std::fs::File::open(self.workspace.root().join(name)).unwrap();
            file.set_modified(file.metadata().unwrap().modified().unwrap() - Duration::from_secs(3600)).unwrap();
        }
        self.start_process(Fate::default()).0.unlock(false).unwrap();
    }

    fn damage_store(&self) {
        let directory = self.random(|rng| rng.choice(["data", "data", "index", "snapshots"])).unwrap();
        // Nothing could show that a snapshot file has ever existed.
        self.damage(directory, directory != "snapshots" && self.random(Rng::bool));
    }

    fn damage(&self, directory: &str, is_lost: bool) {
        let objects = self.workspace.objects(directory);
        let Some(name) = self.random(|rng| rng.choice(objects)) else { return };
        self.log(format!("{name:.20} is {}", if is_lost { "lost" } else { "corrupted" }));
        let (before, target) = (checker::listed_times(self), self.workspace.target());
        let mut data = target.read(&name, usize::MAX).unwrap();
        target.delete(&name).unwrap();
        if !is_lost {
            *self.random(|rng| rng.choice(&mut data)).unwrap() ^= 1;
            target.create(&name, &data).unwrap();
        }
        self.state().harm(directory == "data");
        for time in before.difference(&checker::listed_times(self)) {
            assert!(checker::is_reported(self, &name), "{name} is not reported");
            self.state().records.get_mut(time).unwrap().may_be_gone = true;
        }
    }
}

fn is_destructive(seed: u64) -> bool {
    seed % 2 == 1
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("the steps of seed {}:\n{}", self.seed, self.state().log.join("\n"));
        }
    }
}
