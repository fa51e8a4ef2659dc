//! Measures the lock manager: its rate beside etcd, the memory of an idle lock, and a leader change with many locks.
//!
//! Both systems run three members on loopback with their logs on the same disk, and sync each change on a majority. One
//! thread keeps 32 requests in flight, and each lock has a new name.

mod etcd;
mod grpc;

use crate::compare::packages;
use anyhow::{Context, Result, bail, ensure};
use connect::agent::{
    Event, Flags, GroupEvent, GroupOptions, LockId, LockOp, Membership, Mode, Notice, Op, Reply, Session, SpaceId,
    ValueUpdate,
};
use etcd::Etcd;
use nix::unistd::Pid;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::dev_cluster::{DevCluster, wait_voters};
use testkit::figure::{self, Target};
use testkit::procfs;
use testkit::product::Product;
use testkit::statistics::median;
use testkit::work_dir::WorkDir;

const IN_FLIGHT: u64 = 32;
const SECONDS: u64 = 10;
const ROUNDS: u64 = 5;
const IDLE_LOCKS: u64 = 100_000;
const GROUPS: usize = 1000;
const METADATA_SERVERS: [&str; 3] = ["mds1", "mds2", "mds3"];
const TIMEOUT: Duration = Duration::from_secs(120);
/// Lets followers catch up, and restarted servers finish their start.
const SETTLE_TIME: Duration = Duration::from_secs(2);

const RATE_RATIO: Target = Target::AtLeast(3.0);
const LOCK_BYTES_MAX: u64 = 300;
const LEADER_CHANGE_RATIO: Target = Target::AtMost(2.0);

/// A name of 16 bytes.
fn lock_name(number: u64) -> String {
    format!("lock-{number:011}")
}

/// Runs the benchmark and returns its result line. Each figure is the median of `--rounds`, and `--seconds` is the length
/// of a round of locking.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&["rate", "idle"])?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let rounds = a.rounds.unwrap_or(ROUNDS);
    let mut parts = vec![];
    // Each part has its own cluster, so that the idle locks cannot reuse memory that the other part has freed.
    for part in ["rate", "idle"].into_iter().filter(|part| a.is_selected(part)) {
        let mut dev = DevCluster::new(&product, &work_dir.dir().join(part), "flush");
        dev.start()?;
        let result = match part {
            "rate" => compare_rates(&dev, rounds, Duration::from_secs(a.seconds.unwrap_or(SECONDS))),
            _ => measure_idle_locks(&dev, rounds),
        };
        parts.push((part, result));
        dev.stop()?;
    }
    work_dir.finish(&parts)
}

/// A program with an open lockspace.
struct Locker {
    session: Session,
    space: SpaceId,
    requested: u64,
}

impl Locker {
    fn open(dev: &DevCluster) -> Result<Locker> {
        let mut session = Session::open(dev.name())?;
        session.set_timeout(Some(TIMEOUT));
        let space = session.open_space("bench", None)?;
        Ok(Locker { session, space, requested: 0 })
    }
    fn submit_lock(&mut self) -> Result<()> {
        self.requested += 1;
        let lock =
            LockOp::Lock { space: self.space, name: lock_name(self.requested), mode: Mode::Ex, flags: Flags::NONE };
        Ok(self.session.submit(Op::Lock(lock)).map(drop)?)
    }
    /// Waits for the next reply. Returns the lock if it is a grant, and `None` for an unlock.
    fn next_reply(&mut self) -> Result<Option<LockId>> {
        match self.session.next_event(Some(TIMEOUT))? {
            Some(Event::Notice(Notice::Reply { number, result: Ok(Reply::Granted(_)) })) => Ok(Some(LockId(number))),
            Some(Event::Notice(Notice::Reply { result: Ok(Reply::Done), .. })) => Ok(None),
            other => bail!("expected a grant or the reply to an unlock, but got {other:?}"),
        }
    }
    /// Locks and unlocks for `time`, and returns the pairs per second.
    fn measure(&mut self, time: Duration) -> Result<f64> {
        let (started, before, mut pairs) = (Instant::now(), self.requested, 0);
        (0..IN_FLIGHT).try_for_each(|_| self.submit_lock())?;
        while pairs < self.requested - before {
            if let Some(lock) = self.next_reply()? {
                self.session.submit(Op::Lock(LockOp::Unlock { lock, update: ValueUpdate::Keep, force: false }))?;
                continue;
            }
            pairs += 1;
            if started.elapsed() < time {
                self.submit_lock()?;
            }
        }
        Ok(pairs as f64 / started.elapsed().as_secs_f64())
    }
    /// Takes `count` locks and keeps them.
    fn hold(&mut self, count: u64) -> Result<()> {
        for i in 0..count + IN_FLIGHT {
            if i >= IN_FLIGHT {
                self.next_reply()?.context("a lock was not granted")?;
            }
            if i < count {
                self.submit_lock()?;
            }
        }
        Ok(())
    }
}

fn compare_rates(dev: &DevCluster, rounds: u64, time: Duration) -> Result<String> {
    packages::install(&[etcd::PACKAGE])?;
    let etcd = Etcd::start(dev.dir().parent().context("the work directory is the parent")?)?;
    let mut locker = Locker::open(dev)?;
    let (mut ours, mut theirs) = (vec![], vec![]);
    for _ in 0..rounds {
        ours.push(locker.measure(time)?);
        theirs.push(etcd.measure(time)?);
    }
    let (ours, theirs, version) = (median(ours), median(theirs), packages::version(etcd::PACKAGE)?);
    let line =
        format!("{ours:.0} locks and unlocks per second, {:.1} times the {theirs:.0} of etcd {version}", ours / theirs);
    figure::report("lock rate against etcd", ours / theirs, "×", RATE_RATIO);
    Ok(line)
}

/// Creates the groups, with one member each, and waits until all are running.
fn join_groups(dev: &DevCluster) -> Result<(Session, Vec<Membership>)> {
    host::open_files::raise_limit();
    let mut session = Session::open(dev.name())?;
    let join = |i| session.join(&format!("bench/{i}"), GroupOptions::default(), true);
    let memberships = (0..GROUPS).map(join).collect::<Result<_, _>>()?;
    let mut running = 0;
    while running < GROUPS {
        if let Event::Notice(Notice::Group { group, event }) =
            session.next_event(Some(TIMEOUT))?.context("a join hangs")?
        {
            session.confirm(&group, &event)?;
            running += usize::from(matches!(event, GroupEvent::Finish { .. }));
        }
    }
    Ok((session, memberships))
}

/// Returns the median time in seconds from killing the leader until a lock is granted.
fn measure_leader_change(dev: &DevCluster, rounds: u64) -> Result<f64> {
    let (mut probe, mut times) = (Locker::open(dev)?, vec![]);
    for _ in 0..rounds {
        let leader = dev.leader()?;
        dev.pause_restarts()?;
        let granted = dev.kill9(&format!("mds{leader}")).and_then(|killed| {
            let (lock, _) = probe.session.lock(probe.space, "probe", Mode::Ex, Flags::NONE)?;
            Ok((lock, killed.elapsed()))
        });
        dev.resume_restarts()?;
        let (lock, time) = granted?;
        times.push(time.as_secs_f64());
        probe.session.unlock(lock, ValueUpdate::Keep)?;
        wait_voters(METADATA_SERVERS.len(), TIMEOUT, || dev.status())?;
        dev.wait_healthy(TIMEOUT)?;
        std::thread::sleep(SETTLE_TIME);
    }
    Ok(median(times))
}

/// Returns the anonymous resident memory of each process, in bytes.
fn memory(pids: &[Pid]) -> Result<Vec<u64>> {
    std::thread::sleep(SETTLE_TIME);
    pids.iter().map(|pid| Ok(procfs::memory(*pid, "RssAnon").context("a process has exited")? << 10)).collect()
}

fn measure_idle_locks(dev: &DevCluster, rounds: u64) -> Result<String> {
    let empty = measure_leader_change(dev, rounds)?;
    let (mut members, _ports) = join_groups(dev)?;
    let mut holder = Locker::open(dev)?;
    let servers = METADATA_SERVERS.map(|name| dev.pid(name).with_context(|| format!("{name} is not running")));
    let mut pids: Vec<Pid> = servers.into_iter().collect::<Result<_>>()?;
    let agent = nix::sys::socket::getsockopt(&holder.session, nix::sys::socket::sockopt::PeerCredentials)?;
    pids.push(Pid::from_raw(agent.pid()));
    let before = memory(&pids)?;
    holder.hold(IDLE_LOCKS)?;
    let grown = memory(&pids)?.into_iter().zip(before).map(|(after, before)| after.saturating_sub(before) / IDLE_LOCKS);
    let mut grown: Vec<u64> = grown.collect();
    let (in_agent, in_server) = (grown.pop().unwrap_or_default(), grown.into_iter().max().unwrap_or_default());
    let loaded = measure_leader_change(dev, rounds)?;

    holder.session.check_lease().and_then(|()| members.check_lease())?;
    let held: serde_json::Value = serde_json::from_str(&dev.run_ok(&["node", "list", "--json"], TIMEOUT)?.stdout)?;
    ensure!(held["locks"] == IDLE_LOCKS && held["groups"] == GROUPS, "locks or groups were lost: {held}");
    let line = format!(
        "with {IDLE_LOCKS} locks and {GROUPS} groups, a lock costs {in_server} bytes in a metadata server and {in_agent} in \
         the agent, and a leader change takes {loaded:.2} s against {empty:.2} s without"
    );
    figure::report("time of a leader change with many locks against none", loaded / empty, "×", LEADER_CHANGE_RATIO);
    ensure!(in_server + in_agent <= LOCK_BYTES_MAX, "{line}; the limit is {LOCK_BYTES_MAX} bytes");
    Ok(line)
}
