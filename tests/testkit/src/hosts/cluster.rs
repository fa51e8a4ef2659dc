//! A cluster on simulated hosts, managed with the ordinary `pstorage` commands and found through an address list on
//! each host.
//!
//! A cluster is created either server by server, as in the manual, or by running `pstorage dev` once with the hosts'
//! addresses and moving the resulting repositories to the hosts.

use super::init::{HostIdentity, MOUNT_ROOT};
use super::links::run_with_input;
use super::namespaces::Namespaces;
use super::{Hosts, Network, PASSWORD, address, tool};
use crate::dev_cluster::{wait_healthy, wait_voters};
use crate::library_client::ClusterAddress;
use crate::process::{Process, wait_until};
use crate::product::{CommandOutput, Product};
use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use types::{ClusterId, MdsId};

/// The timeout for commands and for stopping a server.
const TIMEOUT: Duration = Duration::from_secs(60);
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for re-replication.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(600);
/// Replication counts as finished after this long without activity.
const QUIET_PERIOD: Duration = Duration::from_secs(5);
/// Small chunk server sizes in MiB, because all servers of a test share one machine's disk.
pub(super) const SIZES: [&str; 8] = ["--journal", "72", "--segment", "32", "--ring", "8", "--cache", "16"];
/// The host with the first metadata server.
const FIRST_HOST: usize = 1;
/// The number of metadata servers and of chunk servers that `pstorage dev` creates.
const DEV_SERVERS: usize = 3;
/// The server kinds, which are also the default repository names.
const KINDS: [&str; 2] = ["mds", "cs"];
/// The name under which the binary acts as the mount command.
const MOUNT_HELPER: &str = "pstorage-mount";

/// A cluster whose servers run on [`Hosts`].
pub struct Cluster {
    name: String,
    exe: PathBuf,
    mount_helper: PathBuf,
}

impl Cluster {
    fn new(name: &str, product: &Product) -> Result<Cluster> {
        let exe = product.exe().to_path_buf();
        let mount_helper = exe.with_file_name(MOUNT_HELPER);
        if !mount_helper.exists() {
            std::os::unix::fs::symlink(&exe, &mount_helper)
                .with_context(|| format!("failed to create `{}`", mount_helper.display()))?;
        }
        Ok(Cluster { name: name.into(), exe, mount_helper })
    }
    /// Creates and starts a cluster as the manual describes, with a metadata server on the first host and a chunk
    /// server on every host. `replicas` is the layout, such as `3:2`.
    pub fn create(hosts: &mut Hosts, product: &Product, name: &str, replicas: &str) -> Result<Cluster> {
        let all = hosts.count();
        Cluster::create_with_servers(hosts, product, name, replicas, all)
    }
    /// Like [`Self::create`], with chunk servers on only the first `servers` hosts.
    pub fn create_with_servers(
        hosts: &mut Hosts,
        product: &Product,
        name: &str,
        replicas: &str,
        servers: usize,
    ) -> Result<Cluster> {
        let cluster = Cluster::new(name, product)?;
        let first = address(FIRST_HOST).to_string();
        cluster.write_bootstrap_list(hosts, &[FIRST_HOST])?;
        let init = ["make-mds", "-I", "--no-password", "-a", &first, "--replicas", replicas, "-r"];
        cluster.run_with_repo(hosts, FIRST_HOST, &init, "mds")?;
        cluster.start(hosts, FIRST_HOST, "mds")?;
        (1..=servers).try_for_each(|n| cluster.make_cs(hosts, n).map(drop))?;
        cluster.wait_servers(hosts, servers)?;
        Ok(cluster)
    }
    /// Creates and starts a cluster with a password and the layout 3:2 on [hosts with two networks](Hosts::with_two_networks).
    /// Each of the first three hosts has a metadata server and a chunk server on both. The bootstrap lists name only the
    /// first network.
    pub fn create_multihomed(hosts: &mut Hosts, product: &Product, name: &str) -> Result<Cluster> {
        let cluster = Cluster::new(name, product)?;
        cluster.write_bootstrap_list(hosts, &[1, 2, 3])?;
        let with_password = |hosts: &mut Hosts, n: usize, args: &str| {
            let script = format!("echo '{PASSWORD}' | {} -c {name} {args}", cluster.exe.display());
            hosts.host(n).run_ok(&["sh", "-c", &script], TIMEOUT).map(drop)
        };
        for n in 1..=hosts.count() {
            let (first, second) = (address(n), Network::Second.address(n).to_string());
            let repo = hosts.host(n).disk().join("mds");
            let make_mds = format!("make-mds -a {first} --extra-address {second} -r {}", repo.display());
            if n == FIRST_HOST {
                with_password(hosts, n, &format!("{make_mds} -I -P --replicas 3:2"))?;
            } else {
                with_password(hosts, n, "auth-node -P")?;
                if n > DEV_SERVERS {
                    continue;
                }
                with_password(hosts, n, &make_mds)?;
            }
            cluster.start(hosts, n, "mds")?;
            cluster.make_cs_with_options(hosts, n, "cs", &[&SIZES[..], &["--extra-address", &second]].concat())?;
            cluster.start(hosts, n, "cs")?;
        }
        cluster.wait_voters(hosts, FIRST_HOST, DEV_SERVERS)?;
        cluster.wait_servers(hosts, DEV_SERVERS)?;
        Ok(cluster)
    }
    /// Expands a cluster with three chunk servers so that each of the three hosts has two chunk servers and a metadata
    /// server.
    pub fn expand(&self, hosts: &mut Hosts) -> Result<()> {
        self.write_bootstrap_list(hosts, &[1, 2, 3])?;
        for n in 1..=DEV_SERVERS {
            if n != FIRST_HOST {
                self.make_mds_only(hosts, n, "mds", 2510)?;
                self.start(hosts, n, "mds")?;
            }
            self.make_cs_only(hosts, n, "cs2")?;
            self.start(hosts, n, "cs2")?;
        }
        self.wait_voters(hosts, FIRST_HOST, DEV_SERVERS)?;
        self.wait_servers(hosts, 2 * DEV_SERVERS)
    }
    /// Waits until the cluster has `count` chunk servers and is healthy. Health alone is not enough, because it ignores
    /// servers that have never registered.
    fn wait_servers(&self, hosts: &mut Hosts, count: usize) -> Result<()> {
        wait_until("new chunk servers", TIMEOUT, || {
            self.servers(hosts, FIRST_HOST).is_ok_and(|all| all.len() >= count)
        })?;
        self.wait_healthy(hosts, FIRST_HOST).map(drop)
    }
    /// Waits until host `number` sees exactly `count` metadata servers voting and alive.
    pub fn wait_voters(&self, hosts: &mut Hosts, number: usize, count: usize) -> Result<()> {
        wait_voters(count, TIMEOUT, || self.status(hosts, number))
    }
    /// Creates a metadata server in the directory `repo` on a host's disk, without starting it. Returns its id.
    pub fn make_mds_only(&self, hosts: &mut Hosts, number: usize, repo: &str, port: u16) -> Result<u64> {
        let at = format!("{}:{port}", address(number));
        let output = self.run_with_repo(hosts, number, &["make-mds", "-a", &at, "-r"], repo)?;
        let id = output.stdout.split_whitespace().find_map(|w| w.parse().ok());
        id.with_context(|| format!("`make-mds` printed no server id: {}", output.stdout))
    }
    /// Creates and starts a chunk server on a host. Returns its id.
    pub fn make_cs(&self, hosts: &mut Hosts, number: usize) -> Result<u64> {
        let id = self.make_cs_only(hosts, number, "cs")?;
        self.start(hosts, number, "cs")?;
        Ok(id)
    }
    /// Creates a chunk server in the directory `repo` on a host's disk, without starting it. Returns its id.
    pub fn make_cs_only(&self, hosts: &mut Hosts, number: usize, repo: &str) -> Result<u64> {
        self.make_cs_with_options(hosts, number, repo, &SIZES)
    }
    /// Like [`Self::make_cs_only`], with these `make-cs` options in place of the small test sizes.
    pub fn make_cs_with_options(&self, hosts: &mut Hosts, number: usize, repo: &str, options: &[&str]) -> Result<u64> {
        let args = [&["make-cs"], options, &["-r"]].concat();
        let output = self.run_with_repo(hosts, number, &args, repo)?;
        let id = output.stdout.split_whitespace().find_map(|w| w.parse().ok());
        id.with_context(|| format!("`make-cs` printed no server id: {}", output.stdout))
    }
    /// Creates and starts a cluster with layout 3:2, with a metadata server and a chunk server on each of three hosts.
    pub fn create_three_hosts(hosts: &mut Hosts, product: &Product, name: &str, durability: &str) -> Result<Cluster> {
        let cluster = Cluster::new(name, product)?;
        let dir = hosts.dir().join("made");
        cluster.create_repositories(&dir, durability)?;
        cluster.write_bootstrap_list(hosts, &[1, 2, 3])?;
        for n in 1..=DEV_SERVERS {
            for kind in KINDS {
                move_repository(&dir.join(format!("{kind}{n}")), &hosts.host(n).disk().join(kind))?;
            }
            cluster.start_all(hosts, n)?;
        }
        cluster.wait_healthy(hosts, FIRST_HOST)?;
        Ok(cluster)
    }
    /// Creates the repositories by running `pstorage dev` in a network namespace that has the addresses of all hosts.
    fn create_repositories(&self, dir: &Path, durability: &str) -> Result<()> {
        let (etc, log) = (dir.with_extension("etc"), dir.with_extension("log"));
        [dir, &etc].into_iter().try_for_each(std::fs::create_dir)?;
        let net = address(0).octets();
        let plan = json!({"version": 1, "name": self.name, "net": net, "mds": DEV_SERVERS, "cs": DEV_SERVERS});
        std::fs::write(dir.join("dev.json"), plan.to_string())?;
        let binds = vec![(etc, PathBuf::from(super::host::CONFIG_DIR))];
        let own = HostIdentity { name: "maker".into(), boot_id: crate::isolated_host::new_boot_id(), binds };
        let space = Namespaces::create(&tool()?, &own, &log)?;
        let addresses: String = (1..=DEV_SERVERS).map(|n| format!("addr add {}/32 dev lo\n", address(n))).collect();
        run_with_input(space.network_command("ip").args(["-batch", "-"]), &format!("link set lo up\n{addresses}"))?;
        let mut command = space.command(&self.exe);
        command.args(["dev", "--name", &self.name, "--durability", durability, "--dir"]).arg(dir);
        let mut dev = Process::start("dev", command, &log)?;
        dev.wait_for(" is ready ", 0, TIMEOUT)?;
        dev.signal(Signal::SIGINT)?;
        let status = dev.wait(TIMEOUT)?;
        if !status.success() {
            bail!("`pstorage dev` exited with {status}: {}", dev.output()?.trim());
        }
        space.kill()
    }
    /// Writes a `bs.list` on every host that lists metadata servers on the hosts `on`.
    pub fn write_bootstrap_list(&self, hosts: &mut Hosts, on: &[usize]) -> Result<()> {
        let addresses: Vec<String> = on.iter().map(|n| format!("{}:2510", address(*n))).collect();
        let addresses = addresses.join(" ");
        let dir = format!("/etc/pstorage/clusters/{}", self.name);
        let script = format!("mkdir -p {dir} && echo {addresses} > {dir}/bs.list");
        (1..=hosts.count()).try_for_each(|n| hosts.host(n).run_ok(&["sh", "-c", &script], TIMEOUT).map(drop))
    }
    fn run_with_repo(&self, hosts: &mut Hosts, number: usize, args: &[&str], repo: &str) -> Result<CommandOutput> {
        let host = hosts.host(number);
        let repo = host.disk().join(repo).display().to_string();
        let exe = self.exe.display().to_string();
        let all: Vec<&str> =
            [&exe, "-c", &self.name].into_iter().chain(args.iter().copied()).chain([repo.as_str()]).collect();
        host.run_ok(&all, TIMEOUT)
    }
    /// Starts the server in the repository `repo` on a host's disk. The first repositories of each kind are `mds` and
    /// `cs`.
    pub fn start(&self, hosts: &mut Hosts, number: usize, repo: &str) -> Result<()> {
        let host = hosts.host(number);
        let dir = host.disk().join(repo);
        let kind = KINDS.into_iter().find(|kind| is_repository(&dir, kind));
        let kind = kind.with_context(|| format!("`{}` is not a repository", dir.display()))?;
        let mut command = host.command(&self.exe)?;
        command.args([&format!("{kind}d"), "-r"]).arg(dir);
        host.spawn(repo, command)?;
        Ok(())
    }
    /// Starts all servers on a host, for example after a reboot.
    pub fn start_all(&self, hosts: &mut Hosts, number: usize) -> Result<()> {
        for kind in KINDS {
            for repo in repos(&hosts.host(number).disk(), kind)? {
                self.start(hosts, number, &repo)?;
            }
        }
        Ok(())
    }
    /// Mounts the cluster on a host with `pstorage-mount` and returns the mount point. `options` is a mount(8) option
    /// string and may be empty.
    pub fn mount(&self, hosts: &mut Hosts, number: usize, options: &str) -> Result<PathBuf> {
        let point = self.point();
        let host = hosts.host(number);
        host.run_ok(&["mkdir".as_ref(), "-p".as_ref(), point.as_os_str()], TIMEOUT)?;
        let mut command = host.command(&self.mount_helper)?;
        command.args(["-c", &self.name, "-l"]).arg(host.logs().join("mount.log"));
        if !options.is_empty() {
            command.args(["-o", options]);
        }
        command.arg(&point);
        let output = host.run(command, TIMEOUT)?;
        if !output.status.success() {
            bail!("mount on host{number} failed with {}: {}", output.status, output.stderr.trim());
        }
        Ok(point)
    }
    /// Returns the mount point, which is the same on every host.
    pub fn point(&self) -> PathBuf {
        Path::new(MOUNT_ROOT).join(&self.name)
    }
    /// Unmounts the cluster on a host and waits for the mount process to exit, after which all its writes are durable.
    pub fn unmount(&self, hosts: &mut Hosts, number: usize) -> Result<()> {
        let host = hosts.host(number);
        host.run_ok(&["umount".as_ref(), self.point().as_os_str()], TIMEOUT)?;
        let space = host.namespaces()?;
        let serves = |pid| {
            let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            line.split(|b| *b == 0).next().is_some_and(|name| name.ends_with(MOUNT_HELPER.as_bytes()))
        };
        wait_until("the mount process to exit", TIMEOUT, || !space.processes().into_iter().any(serves))?;
        Ok(())
    }
    /// Builds the command `pstorage -c NAME ARGS` for a host.
    pub fn command(&self, host: &super::Host, args: &[&str]) -> Result<std::process::Command> {
        let mut command = host.command(&self.exe)?;
        command.args(["-c", &self.name]).args(args);
        Ok(command)
    }
    pub fn exe(&self) -> &std::path::Path {
        &self.exe
    }
    /// Runs `pstorage -c NAME ARGS` on a host and returns its output, whatever the exit status.
    pub fn run(&self, hosts: &mut Hosts, number: usize, args: &[&str], timeout: Duration) -> Result<CommandOutput> {
        let host = hosts.host(number);
        host.run(self.command(host, args)?, timeout)
    }
    /// Like [`Self::run`], but fails unless the command succeeds.
    pub fn run_ok(&self, hosts: &mut Hosts, number: usize, args: &[&str], timeout: Duration) -> Result<CommandOutput> {
        let output = self.run(hosts, number, args, timeout)?;
        ensure!(
            output.status.success(),
            "`{}` on host{number} failed with {}: {}",
            args.join(" "),
            output.status,
            output.stderr.trim()
        );
        Ok(output)
    }
    /// Returns the output of `status --json` on a host, whether or not the cluster is healthy.
    pub fn status(&self, hosts: &mut Hosts, number: usize) -> Result<Value> {
        let output = self.run(hosts, number, &["status", "--json"], TIMEOUT)?;
        crate::product::parse_json(&output.stdout).with_context(|| {
            format!("`status` exited with {} and printed no valid JSON: {}", output.status, output.stderr.trim())
        })
    }
    /// Returns what a client needs to connect to the cluster, from `status` on a host.
    pub fn address(&self, hosts: &mut Hosts, number: usize) -> Result<ClusterAddress> {
        let status = self.status(hosts, number)?;
        let report = &status["report"];
        let one = |m: &Value| Some((MdsId(u32::try_from(m["id"].as_u64()?).ok()?), m["addr"].as_str()?.parse().ok()?));
        let parse = || -> Option<ClusterAddress> {
            let cluster = ClusterId(u128::from_str_radix(report["id"].as_str()?, 16).ok()?);
            let mds = report["mds"].as_array()?.iter().map(one).collect::<Option<_>>()?;
            Some(ClusterAddress { cluster, name: self.name.clone(), mds })
        };
        parse().with_context(|| format!("`status` has no valid cluster id or metadata server list: {report}"))
    }
    /// Returns the chunk servers listed by `status` on a host.
    pub fn servers(&self, hosts: &mut Hosts, number: usize) -> Result<Vec<Value>> {
        let status = self.status(hosts, number)?;
        Ok(status["report"]["cs"].as_array().context("`status` lists no chunk servers")?.clone())
    }
    /// Returns the ids of the chunk servers on host `on`, as seen from host `number`.
    pub fn servers_on(&self, hosts: &mut Hosts, number: usize, on: usize) -> Result<Vec<u64>> {
        let at = format!("{}:", address(on));
        let here = |c: &&Value| c["addr"].as_str().is_some_and(|a| a.starts_with(&at));
        Ok(self.servers(hosts, number)?.iter().filter(here).filter_map(|c| c["id"].as_u64()).collect())
    }
    /// Waits until no chunk is degraded and no replica has been resyncing for `QUIET_PERIOD`. Returns the time this
    /// took, excluding the quiet period.
    pub fn wait_replicated(&self, hosts: &mut Hosts, number: usize, what: &str) -> Result<Duration> {
        let (started, mut quiet, mut last) = (Instant::now(), Instant::now(), 0);
        loop {
            let status = self.status(hosts, number)?;
            let r = &status["report"];
            let fetched = r["cs"].as_array().into_iter().flatten().filter_map(|c| c["fetched"].as_u64()).sum();
            let busy = r["joining"] != 0 || r["degraded"] != 0 || fetched != last;
            last = fetched;
            if busy {
                quiet = Instant::now();
            } else if quiet.elapsed() >= QUIET_PERIOD {
                return Ok(quiet.duration_since(started));
            }
            ensure!(
                started.elapsed() < REPLICATION_TIMEOUT,
                "{what}: timed out waiting for replication to finish: {r}"
            );
            std::thread::sleep(Duration::from_millis(300));
        }
    }
    /// Waits until `status` on a host reports a healthy cluster.
    pub fn wait_healthy(&self, hosts: &mut Hosts, number: usize) -> Result<Duration> {
        wait_healthy(HEALTHY_TIMEOUT, || self.status(hosts, number))
    }
    /// Stops all servers cleanly. They must be running, and the cluster must not be mounted.
    pub fn stop(&self, hosts: &mut Hosts) -> Result<()> {
        for kind in ["cs", "mds"] {
            for n in 1..=hosts.count() {
                for repo in repos(&hosts.host(n).disk(), kind)? {
                    let Some(p) = hosts.host(n).process(&repo) else { continue };
                    let status = p.terminate(TIMEOUT)?;
                    if !status.success() {
                        bail!("{} exited with {status} during a clean shutdown: {}", p.name(), p.output()?.trim());
                    }
                }
            }
        }
        Ok(())
    }
}

/// Returns whether `dir` is the repository of a server of this kind.
fn is_repository(dir: &Path, kind: &str) -> bool {
    dir.join(format!("{kind}.json")).exists()
}
/// Returns the sorted names of the repositories of this kind on a disk.
fn repos(disk: &Path, kind: &str) -> Result<Vec<String>> {
    let entries = std::fs::read_dir(disk).with_context(|| format!("failed to list `{}`", disk.display()))?;
    let made = entries.flatten().filter(|e| is_repository(&e.path(), kind));
    let mut names: Vec<String> = made.map(|e| e.file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    Ok(names)
}

/// Moves a repository to another disk.
pub fn move_repository(from: &Path, to: &Path) -> Result<()> {
    let status = std::process::Command::new("mv").args([from, to]).status().context("failed to run mv")?;
    if !status.success() {
        bail!("failed to move `{}` to `{}`", from.display(), to.display());
    }
    Ok(())
}
