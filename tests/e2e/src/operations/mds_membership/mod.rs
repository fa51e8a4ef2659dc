//! Adds and removes metadata servers under load.
//!
//! The cluster grows from one server to three and then five. Two of the five, including the leader, are repeatedly
//! killed and replaced, and finally it shrinks to three. One server is created but never started, and changes that
//! would lose the quorum must be rejected. Throughout, `fio` writes and verifies while a worker creates, renames and
//! removes files on the same mount. Neither may see an error, and namespace operations may stall only briefly.

mod namespace_load;

pub use namespace_load::run_namespace_load;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use serde_json::Value;
use std::path::Path;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::figure::Pause;
use testkit::hosts::{Cluster, HostOptions, Hosts, WorkerProcess};
use testkit::process::wait_until;
use testkit::product::{CommandOutput, Product};
use testkit::tools;
use testkit::work_dir::WorkDir;

/// Number of hosts with metadata servers. Each of them, and the client host, also runs a chunk server.
const SERVERS: usize = 5;
/// The client host.
const CLIENT_HOST: usize = 6;
/// The stall of a namespace operation during a planned membership change, or when two servers are killed.
const STALL: Pause = Pause::new(Duration::from_secs(2), Duration::from_secs(20));
const TIMEOUT: Duration = Duration::from_secs(60);

/// The metadata servers created so far, as (id, host, name of the repository and process).
type Servers = Vec<(u64, usize, String)>;

struct Fixture {
    hosts: Hosts,
    cluster: Cluster,
    created: Servers,
    namespace_load: WorkerProcess,
    /// For each step, its description and the longest stall in milliseconds.
    stalls: Vec<(String, u64)>,
}

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    tools::require_program("fio", "fio")?;
    let rounds = a.rounds.unwrap_or(3);
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut hosts = Hosts::new(&work_dir.dir().join("hosts"), CLIENT_HOST, &HostOptions::default())?;
    let cluster = Cluster::create(&mut hosts, &product, "mycl", "3:2")?;
    cluster.write_bootstrap_list(&mut hosts, &(1..=SERVERS).collect::<Vec<_>>())?;
    let mount_point = cluster.mount(&mut hosts, CLIENT_HOST, "")?;
    let stop_file = work_dir.dir().join("stop");
    start_fio(&mut hosts, &mount_point, &stop_file)?;
    let namespace_load = start_namespace_load(&mut hosts, &mount_point)?;
    let created = vec![(1, 1, "mds".to_string())];
    let mut fx = Fixture { hosts, cluster, created, namespace_load, stalls: Vec::new() };
    let started = Instant::now();
    let output = fx.run_changes(rounds);
    if let Err(e) = &output {
        eprintln!("{e:#}");
    }
    // Report errors from the load first, because they are more informative than their consequences.
    let operations = fx.stop_load(&stop_file)?;
    output?;
    let worst = fx.stalls.iter().max_by_key(|w| w.1).cloned().context("nothing was measured")?;
    let Fixture { mut hosts, cluster, .. } = fx;
    cluster.unmount(&mut hosts, CLIENT_HOST)?;
    drop(hosts);
    work_dir.remove()?;
    Ok(format!(
        "{rounds} rounds of killing two servers in {:.0} s; {operations} namespace operations without an \
         error, longest stall {} ms ({}); fio found no mismatch",
        started.elapsed().as_secs_f64(),
        worst.1,
        worst.0
    ))
}

/// Starts `fio`, which writes and verifies until `stop_file` exists.
fn start_fio(hosts: &mut Hosts, mount_point: &Path, stop_file: &Path) -> Result<()> {
    let host = hosts.host(CLIENT_HOST);
    let script = format!(
        "mkdir -p {p}/fio && while [ ! -e {e} ]; do fio --name=members --directory={p}/fio --size=32m --numjobs=2 \
         --rw=randwrite --bs=4k --time_based --runtime=6 --rate_iops=1500 --fsync=64 --verify=crc32c --verify_fatal=1 \
         --do_verify=1 --verify_state_save=0 --group_reporting || exit 1; done",
        p = mount_point.display(),
        e = stop_file.display()
    );
    let mut command = host.command("sh")?;
    command.args(["-c", &script]);
    host.spawn("fio", command)?;
    Ok(())
}
fn start_namespace_load(hosts: &mut Hosts, mount_point: &Path) -> Result<WorkerProcess> {
    let exe = std::env::current_exe().context("failed to get the path of the test binary")?;
    let mut command = hosts.host(CLIENT_HOST).command(exe)?;
    command.arg("membership-load").arg(mount_point.join("names"));
    WorkerProcess::start(command)
}

impl Fixture {
    fn run_changes(&mut self, rounds: u64) -> Result<()> {
        self.change("baseline", |_| {
            std::thread::sleep(Duration::from_secs(2));
            Ok(())
        })?;
        self.change("from one to two", |fx| fx.join(2, "mds"))?;
        ensure!(
            self.voters()? == [1],
            "with two metadata servers only the first should vote, or losing either would lose the quorum; \
             voters: {:?}",
            self.voters()?
        );
        self.change("from two to three", |fx| fx.join(3, "mds"))?;
        self.wait_for_voters(3)?;
        self.test_rejected_changes()?;
        self.change("from three to four", |fx| fx.join(4, "mds"))?;
        self.change("from four to five", |fx| fx.join(5, "mds"))?;
        self.wait_for_voters(5)?;
        for round in 1..=rounds {
            self.kill_and_replace_two(round)?;
        }
        self.shrink_to_three()
    }
    /// Creates a metadata server on a host and starts it.
    fn join(&mut self, host: usize, repo: &str) -> Result<()> {
        self.make(host, repo, 2510)?;
        self.start(host, repo)
    }
    fn make(&mut self, host: usize, repo: &str, port: u16) -> Result<u64> {
        let id = self.cluster.make_mds_only(&mut self.hosts, host, repo, port)?;
        self.created.push((id, host, repo.into()));
        Ok(id)
    }
    fn start(&mut self, host: usize, repo: &str) -> Result<()> {
        self.cluster.start(&mut self.hosts, host, repo)
    }
    fn call(&mut self, host: usize, args: &[&str]) -> Result<CommandOutput> {
        self.cluster.run(&mut self.hosts, host, args, TIMEOUT)
    }
    fn call_success(&mut self, host: usize, args: &[&str]) -> Result<CommandOutput> {
        self.cluster.run_ok(&mut self.hosts, host, args, TIMEOUT)
    }
    /// Returns all metadata servers as reported by the leader.
    fn servers(&mut self) -> Result<Vec<Value>> {
        let status = self.cluster.status(&mut self.hosts, CLIENT_HOST)?;
        let list = status["report"]["mds"].as_array().context("`status` reports no metadata servers")?;
        Ok(list.clone())
    }
    fn ids(&mut self, which: &str) -> Result<Vec<u64>> {
        let list = self.servers()?;
        Ok(list.iter().filter(|m| m[which] == true).filter_map(|m| m["id"].as_u64()).collect())
    }
    fn voters(&mut self) -> Result<Vec<u64>> {
        self.ids("voter")
    }
    /// Waits until there are exactly `count` servers and all are live voters.
    fn wait_for_voters(&mut self, count: usize) -> Result<()> {
        let started = Instant::now();
        loop {
            let list = self.servers()?;
            let decide = list.iter().filter(|m| m["voter"] == true && m["alive"] == true).count();
            if decide == count && list.len() == count {
                return Ok(());
            }
            ensure!(started.elapsed() < TIMEOUT, "timed out waiting for {count} live voters: {list:?}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }
    /// Runs `what` and returns the longest namespace stall, in milliseconds, during it and the following half second.
    fn measure_stall(&mut self, what: impl FnOnce(&mut Fixture) -> Result<()>) -> Result<u64> {
        self.query_load("begin")?;
        what(self)?;
        std::thread::sleep(Duration::from_millis(500));
        let line = self.query_load("longest")?;
        line.parse().with_context(|| format!("unexpected output from the namespace load: `{line}`"))
    }
    fn query_load(&mut self, order: &str) -> Result<String> {
        self.namespace_load.send(order)?;
        self.namespace_load.receive(TIMEOUT).with_context(|| format!("no reply to `{order}` from the namespace load"))
    }
    fn change(&mut self, what: &str, f: impl FnOnce(&mut Fixture) -> Result<()>) -> Result<()> {
        let ms = self.measure_stall(f).with_context(|| what.to_string())?;
        println!("ok      {what}: {ms} ms");
        STALL
            .check("namespace stall in a planned change", Duration::from_millis(ms))
            .with_context(|| what.to_string())?;
        self.stalls.push((what.into(), ms));
        Ok(())
    }

    /// Checks that a server that never starts does not vote, and that a removal that would lose the quorum is rejected
    /// with a remedy.
    fn test_rejected_changes(&mut self) -> Result<()> {
        let never = self.make(4, "never", 2520)?;
        std::thread::sleep(Duration::from_secs(2));
        ensure!(self.voters()?.len() == 3, "a server that never started is a voter: {:?}", self.servers()?);
        let leader = self.ids("leader")?;
        let (id, host, repo) = self
            .created
            .iter()
            .find(|m| m.0 != never && !leader.contains(&m.0))
            .cloned()
            .context("there is no follower")?;
        self.kill(host, &repo)?;
        wait_until("the leader to notice the killed metadata server", TIMEOUT, || {
            self.ids("alive").is_ok_and(|alive| !alive.contains(&id))
        })?;
        let other =
            self.created.iter().find(|m| m.0 != never && m.0 != id).map(|m| m.0).context("no other metadata server")?;
        let output = self.call(CLIENT_HOST, &["rm-mds", &other.to_string()])?;
        let names_it = output.stderr.contains(&format!("cannot remove metadata server {other}:"))
            && output.stderr.contains(&format!("Start {id}"));
        ensure!(
            !output.status.success() && names_it,
            "unexpected result of removing {other} while {id} is down: {} {}",
            output.stdout,
            output.stderr
        );
        self.start(host, &repo)?;
        self.call_success(CLIENT_HOST, &["rm-mds", &never.to_string()])?;
        self.created.retain(|m| m.0 != never);
        self.wait_for_voters(3)?;
        let output = self.call(CLIENT_HOST, &["rm-mds", "99"])?;
        ensure!(
            !output.status.success() && output.stderr.contains("has no metadata server 99"),
            "unexpected result of rm-mds 99: {}",
            output.stderr
        );
        println!("ok      invalid changes rejected");
        Ok(())
    }
    fn kill(&mut self, host: usize, repo: &str) -> Result<()> {
        self.hosts.host(host).process(repo).with_context(|| format!("{repo} is not running on host{host}"))?.kill9()?;
        Ok(())
    }
    /// Kills the leader and one other of five servers simultaneously, then replaces both.
    fn kill_and_replace_two(&mut self, round: u64) -> Result<()> {
        let leader = *self.ids("leader")?.first().context("there is no leader")?;
        let at = self
            .created
            .iter()
            .position(|m| m.0 == leader)
            .context("the leader is not a server that this test created")?;
        let next = (at + round as usize) % self.created.len();
        let other = if next == at { (at + 1) % self.created.len() } else { next };
        let victims = [self.created[at].clone(), self.created[other].clone()];
        let ms = self.measure_stall(|fx| {
            for (_, host, repo) in &victims {
                let p = fx.hosts.host(*host).process(repo).context("the process was not found")?;
                p.signal(Signal::SIGKILL)?;
            }
            victims.iter().try_for_each(|(_, host, repo)| fx.kill(*host, repo))?;
            std::thread::sleep(Duration::from_secs(3));
            Ok(())
        })?;
        println!("ok      round {round}: killed metadata servers {leader} (the leader) and {}: {ms} ms", victims[1].0);
        STALL.check("namespace stall after two kills", Duration::from_millis(ms))?;
        self.stalls.push(("two kills".into(), ms));
        self.change("replacing two", |fx| {
            for (i, (id, host, _)) in victims.iter().enumerate() {
                fx.call_success(CLIENT_HOST, &["rm-mds", "--no-wait", &id.to_string()])?;
                fx.created.retain(|m| m.0 != *id);
                // Reuse the address of the killed server.
                fx.join(*host, &format!("mds{round}-{i}"))?;
            }
            fx.wait_for_voters(5)
        })
    }
    /// Removes the leader and then one more server.
    fn shrink_to_three(&mut self) -> Result<()> {
        for count in [4, 3] {
            let leader = *self.ids("leader")?.first().context("there is no leader")?;
            let (id, host, repo) = self
                .created
                .iter()
                .find(|m| (m.0 == leader) == (count == 4))
                .cloned()
                .context("no server is left to remove")?;
            self.change(&format!("from {} to {count}", count + 1), |fx| {
                fx.call_success(CLIENT_HOST, &["rm-mds", &id.to_string()])?;
                fx.created.retain(|m| m.0 != id);
                fx.wait_for_voters(count)
            })?;
            let p = self.hosts.host(host).process(&repo).context("the process was not found")?;
            wait_until("the removed metadata server to exit", TIMEOUT, || p.try_wait().is_ok_and(|e| e.is_some()))?;
            let output = p.output()?;
            ensure!(
                output.contains("has left the group"),
                "unexpected output from the removed metadata server {id}: {output}"
            );
        }
        Ok(())
    }
    /// Stops both loads and returns the number of namespace operations.
    fn stop_load(&mut self, stop_file: &Path) -> Result<u64> {
        let line = self.query_load("stop")?;
        let count = line.parse().with_context(|| format!("unexpected output from the namespace load: `{line}`"))?;
        std::fs::write(stop_file, "")?;
        let fio = self.hosts.host(CLIENT_HOST).process("fio").context("fio was not started")?;
        let status = fio.wait(TIMEOUT)?;
        ensure!(status.success(), "fio exited with {status}: {}", fio.output()?);
        Ok(count)
    }
}
