//! Runs backups, restores, forgetting and pruning side by side against a faulty server, and kills them at random requests.
//!
//! A seed fixes the data and the random choices. The names of objects contain nonces, so their order still varies.

use crate::disk::Disk;
use crate::fixture::*;
use crate::mock::Fault;
use crate::scheduler::{Process, Scheduler};
use backup_repository::*;
use fastrand::Rng;
use jiff::SignedDuration;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

#[test]
fn listed_backups_stay_restorable() {
    run_seeds(0..6);
}

#[test]
#[ignore = "soak test"]
fn many_seeds() {
    run_seeds(crate::selected_seeds::selected_or(6..500));
}

/// Random kills rarely hit the last requests of pruning, so this test tries every request.
#[test]
fn pruning_and_backing_up_survive_a_kill_at_every_request() {
    let (f, old) = (Fixture::new(), Disk::random(8 * BLOB, 1));
    let mut new = old.clone();
    new.write(2 * BLOB..5 * BLOB, 2);
    let [forgotten, kept] = [&old, &new].map(|disk| back_up(&f.repository, disk, None));
    f.repository.forget(&[forgotten], &Unmonitored).unwrap();
    let start = f.server.state().objects.clone();
    for requests in 3.. {
        f.server.state().objects = start.clone();
        let process = Process::start(Scheduler::new(1, Rng::with_seed(0)), 0, f.server.target(), requests);
        let repository = f.open(process.clone()).unwrap();
        let result = repository.prune(0, &Unmonitored).and(try_back_up(&repository, &old, Some(kept), &Unmonitored));
        f.clock.advance_minutes(31);
        assert_healthy(&f.repository);
        let again = back_up(&f.repository, &old, None);
        f.repository.prune(0, &Unmonitored).unwrap();
        restore(&f.repository, kept, &new).unwrap();
        restore(&f.repository, again, &old).unwrap();
        if !process.is_killed() {
            result.unwrap();
            break;
        }
    }
}

enum Job {
    BackUp(Disk, Option<Id>),
    Restore(Id, Disk),
    Forget(Vec<Id>),
    Prune(u8),
    Verify,
}

impl Job {
    /// Returns the id of a new backup.
    fn run(&self, repository: &Repository) -> Result<Option<Id>> {
        match self {
            Job::BackUp(disk, parent) => {
                return Ok(Some(try_back_up(repository, disk, *parent, &Unmonitored)?.backup.id));
            }
            Job::Restore(id, disk) => restore(repository, *id, disk)?,
            Job::Forget(ids) => repository.forget(ids, &Unmonitored)?,
            Job::Prune(percent) => _ = repository.prune(*percent, &Unmonitored)?,
            Job::Verify => assert!(repository.verify(Depth::Structure, &Unmonitored)?.is_healthy()),
        }
        Ok(None)
    }

    fn name(&self) -> &'static str {
        match self {
            Job::BackUp(..) => "backup",
            Job::Restore(..) => "restore",
            Job::Forget(..) => "forget",
            Job::Prune(..) => "prune",
            Job::Verify => "verify",
        }
    }
}

struct World {
    f: Fixture,
    rng: Rng,
    disk: Disk,
    versions: BTreeMap<String, Disk>,
    listed: Vec<(Id, Disk)>,
}

/// How often each job had each outcome.
type Tally = BTreeMap<(&'static str, &'static str), usize>;

fn run_seeds(seeds: std::ops::Range<u64>) {
    let mut tally = Tally::new();
    for seed in seeds {
        println!("seed {seed}");
        let (f, rng, disk) = (Fixture::new(), Rng::with_seed(seed), Disk::random(12 * BLOB, seed));
        let mut world = World { f, rng, disk, versions: BTreeMap::new(), listed: Vec::new() };
        for _ in 0..10 {
            world.run_round(&mut tally);
        }
        world.damage_one_object();
    }
    println!("{tally:?}");
}

impl World {
    fn run_round(&mut self, tally: &mut Tally) {
        let doomed = Vec::from_iter(self.listed.iter().map(|(id, _)| *id).filter(|_| self.rng.bool()));
        let mut required = Vec::from_iter(self.listed.iter().map(|(id, _)| *id).filter(|id| !doomed.contains(id)));
        let jobs = self.choose_jobs(&doomed);
        self.inject_faults();
        let scheduler = Scheduler::new(jobs.len(), self.rng.fork());
        std::thread::scope(|scope| {
            let threads = Vec::from_iter(jobs.iter().enumerate().map(|(number, job)| {
                let requests = if self.rng.u8(..3) == 0 { self.rng.i64(3..40) } else { i64::MAX };
                let (f, scheduler) = (&self.f, scheduler.clone());
                let (clock, skew) = (f.options.clock.clone(), SignedDuration::from_mins(4 * self.rng.i64(0..2)));
                let options = Options { clock: Arc::new(move || clock() + skew), ..f.options.clone() };
                scope.spawn(move || {
                    let process = Process::start(scheduler, number, f.server.target(), requests);
                    let repository = Repository::open(process.clone(), &password(), options);
                    (repository.and_then(|repository| job.run(&repository)), process.is_killed())
                })
            }));
            for (thread, job) in threads.into_iter().zip(&jobs) {
                let outcome = match thread.join().unwrap() {
                    (Ok(id), _) => {
                        required.extend(id);
                        "finished"
                    }
                    (Err(Error::Target(_)), true) => "killed",
                    (Err(Error::Locked { .. }), _) if !matches!(job, Job::Forget(_) | Job::Restore(..)) => "locked out",
                    (Err(Error::LockLost), _) if matches!(job, Job::Prune(_)) => "lost its lock",
                    (Err(Error::NoSuchBackup(id)), _) if doomed.contains(&id) => "too late",
                    (Err(error), _) => panic!("{}: {error}", job.name()),
                };
                *tally.entry((job.name(), outcome)).or_default() += 1;
            }
        });
        self.check(&required);
    }

    fn choose_jobs(&mut self, doomed: &[Id]) -> Vec<Job> {
        let mut jobs = vec![Job::Forget(doomed.into()), Job::Prune(self.rng.u8(..50))];
        // After a rollback, the backup needs blobs again that pruning is about to delete.
        if let Some(old) = self.rng.choice(self.versions.values()).filter(|_| self.rng.u8(..4) == 0) {
            self.disk = old.clone();
        }
        for _ in 0..self.rng.usize(1..=2) {
            self.disk.change_randomly(&mut self.rng);
            self.versions.insert(self.disk.version(), self.disk.clone());
            jobs.push(Job::BackUp(self.disk.clone(), self.rng.choice(&self.listed).map(|(id, _)| *id)));
        }
        let restored = self.rng.choice(&self.listed).filter(|_| self.rng.u8(..4) > 0);
        jobs.push(restored.map_or(Job::Verify, |(id, disk)| Job::Restore(*id, disk.clone())));
        self.rng.shuffle(&mut jobs);
        jobs
    }

    /// Fewer faults follow each other than a request has retries, so no job may fail because of them.
    fn inject_faults(&mut self) {
        const FAULTS: [Fault; 5] = [
            Fault::Reject(503, "SlowDown"),
            Fault::Reject(400, "RequestTimeout"),
            Fault::GatewayTimeout,
            Fault::LostReply,
            Fault::ShortBody,
        ];
        let (mut rng, mut streak) = (self.rng.fork(), 0);
        self.f.server.state().page_size = rng.usize(1..6);
        // After such a jump of the server's clock, a backup breaks the lock of a running prune.
        let (clock, uploads, jump) = (self.f.options.clock.clone(), AtomicU32::new(0), rng.u32(..16));
        self.f.server.state().clock =
            Arc::new(move || clock() + SignedDuration::from_mins(4 * i64::from(uploads.fetch_add(1, SeqCst) > jump)));
        self.f.server.inject(move |_| {
            streak = if streak < 3 && rng.u8(..8) == 0 { streak + 1 } else { 0 };
            rng.choice(FAULTS).filter(|_| streak > 0)
        });
    }

    fn check(&mut self, required: &[Id]) {
        self.f.server.inject(|_| None);
        self.f.server.state().page_size = 1000;
        self.f.skew_server(0);
        self.f.clock.advance_minutes(35);
        let mut backups = self.f.repository.list(&Unmonitored).unwrap().backups;
        assert!(required.iter().all(|id| backups.iter().any(|backup| backup.id == *id)), "a backup has disappeared");
        backups.sort_by_key(|backup| (backup.time, backup.images[0].version.clone()));
        self.listed =
            backups.iter().map(|backup| (backup.id, self.versions[&backup.images[0].version].clone())).collect();
        self.listed.iter().for_each(|(id, disk)| restore(&self.f.repository, *id, disk).unwrap());
        assert_healthy(&self.f.open(self.f.server.target()).unwrap());
    }

    fn damage_one_object(&mut self) {
        self.f.repository.prune(0, &Unmonitored).unwrap();
        // No backup needs the read log, and `read_back` tests its damage.
        let mut names = self.f.names("");
        names.retain(|name| !name.starts_with("locks/read-"));
        let name = self.rng.choice(names).unwrap();
        *self.rng.choice(self.f.server.state().objects.get_mut(&name).unwrap()).unwrap() ^= 1;
        crate::damage::check_named(&self.f, &name, &Vec::from_iter(self.listed.iter().map(|(id, disk)| (*id, disk))));
        if name.starts_with("data/") || name.starts_with("index/") {
            self.listed.iter().for_each(|(id, disk)| _ = back_up(&self.f.repository, disk, Some(*id)));
            self.f.repository.prune(10, &Unmonitored).unwrap();
            self.check(&Vec::from_iter(self.listed.iter().map(|(id, _)| *id)));
        }
    }
}
