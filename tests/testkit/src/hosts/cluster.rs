//! A cluster across hosts, found by a list of addresses on each, served and mounted by the commands that people use.
//!
//! There are two ways to make one: by the manual, server after server, or at once by
//! `pstorage dev`: it runs once, with the hosts' addresses, and what it made is carried to the hosts.

use super::init::{Own, POINTS};
use super::links::feed;
use super::namespaces::Space;
use super::{Hosts, address, tool};
use crate::dev_cluster::{wait_healthy, wait_voters};
use crate::library_client::Place;
use crate::process::{Process, wait_until};
use crate::product::{Product, Said};
use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use types::{ClusterId, MdsId};

/// Commands and stops take at most so long.
const PATIENCE: Duration = Duration::from_secs(60);
const HEALTHY_MAX: Duration = Duration::from_secs(60);
/// Copies are made within this.
const REST_MAX: Duration = Duration::from_secs(600);
/// Nothing was made for so long: nothing more will be.
const QUIET: Duration = Duration::from_secs(5);
/// Sizes for tests, MiB: what a cluster of three occupies on one machine's disk is three times these.
pub(super) const SIZES: [&str; 8] = ["--journal", "72", "--segment", "32", "--ring", "8", "--cache", "16"];
/// The host with the first metadata server.
const FIRST: usize = 1;
/// Metadata and chunk servers that `dev` makes.
const THREE: usize = 3;
/// Kinds of server, as their repositories are named.
const KINDS: [&str; 2] = ["mds", "cs"];
/// How the program is called to mount.
const MOUNTER: &str = "pstorage-mount";

/// The cluster.
pub struct Cluster {
    name: String,
    exe: PathBuf,
    mounter: PathBuf,
}

impl Cluster {
    fn named(name: &str, product: &Product) -> Result<Cluster> {
        let exe = product.exe().to_path_buf();
        let mounter = exe.with_file_name(MOUNTER);
        if !mounter.exists() {
            std::os::unix::fs::symlink(&exe, &mounter).with_context(|| format!("make `{}`", mounter.display()))?;
        }
        Ok(Cluster { name: name.into(), exe, mounter })
    }
    /// Makes one as the manual does, and starts its servers: a metadata server on the first host, a chunk server on each. Of
    /// each chunk there are `replicas` copies, as `3:2`.
    pub fn by_the_manual(hosts: &mut Hosts, product: &Product, name: &str, replicas: &str) -> Result<Cluster> {
        let all = hosts.count();
        Cluster::on_some(hosts, product, name, replicas, all)
    }
    /// The same with chunk servers on the first `servers` hosts only.
    pub fn on_some(
        hosts: &mut Hosts,
        product: &Product,
        name: &str,
        replicas: &str,
        servers: usize,
    ) -> Result<Cluster> {
        let cluster = Cluster::named(name, product)?;
        let first = address(FIRST).to_string();
        cluster.list(hosts, &[FIRST])?;
        let found = ["make-mds", "-I", "--no-password", "-a", &first, "--replicas", replicas, "-r"];
        cluster.says(hosts, FIRST, &found, "mds")?;
        cluster.start(hosts, FIRST, "mds")?;
        (1..=servers).try_for_each(|n| cluster.make_cs(hosts, n).map(drop))?;
        cluster.wait_servers(hosts, servers)?;
        Ok(cluster)
    }
    /// A cluster that was made with chunk servers on three hosts gets a second one on each, and a metadata server on each.
    pub fn double(&self, hosts: &mut Hosts) -> Result<()> {
        self.list(hosts, &[1, 2, 3])?;
        for n in 1..=THREE {
            if n != FIRST {
                self.make_mds_only(hosts, n, "mds", 2510)?;
                self.start(hosts, n, "mds")?;
            }
            self.make_cs_only(hosts, n, "cs2")?;
            self.start(hosts, n, "cs2")?;
        }
        self.wait_voters(hosts, FIRST, THREE)?;
        self.wait_servers(hosts, 2 * THREE)
    }
    /// Waits until it is healthy with so many chunk servers: it does not miss one that has never been there.
    fn wait_servers(&self, hosts: &mut Hosts, count: usize) -> Result<()> {
        wait_until("new chunk servers", PATIENCE, || self.servers(hosts, FIRST).is_ok_and(|all| all.len() >= count))?;
        self.wait_healthy(hosts, FIRST).map(drop)
    }
    /// Waits until so many metadata servers decide and answer, as asked on a host.
    pub fn wait_voters(&self, hosts: &mut Hosts, number: usize, count: usize) -> Result<()> {
        wait_voters(count, PATIENCE, || self.status(hosts, number))
    }
    /// Makes a metadata server in this folder of a host's disk, and does not start it; its id.
    pub fn make_mds_only(&self, hosts: &mut Hosts, number: usize, repo: &str, port: u16) -> Result<u64> {
        let at = format!("{}:{port}", address(number));
        let said = self.says(hosts, number, &["make-mds", "-a", &at, "-r"], repo)?;
        let id = said.out.split_whitespace().nth(2).and_then(|w| w.parse().ok());
        id.with_context(|| format!("`make-mds` named no id: {}", said.out))
    }
    /// Makes a chunk server on a host, and starts it; its id.
    pub fn make_cs(&self, hosts: &mut Hosts, number: usize) -> Result<u64> {
        let id = self.make_cs_only(hosts, number, "cs")?;
        self.start(hosts, number, "cs")?;
        Ok(id)
    }
    /// Makes one in this folder of a host's disk, and does not start it; its id.
    pub fn make_cs_only(&self, hosts: &mut Hosts, number: usize, repo: &str) -> Result<u64> {
        self.make_cs_as(hosts, number, repo, &SIZES)
    }
    /// The same with these options of `make-cs`, and the usual sizes unless they say others.
    pub fn make_cs_as(&self, hosts: &mut Hosts, number: usize, repo: &str, options: &[&str]) -> Result<u64> {
        let words = [&["make-cs"], options, &["-r"]].concat();
        let said = self.says(hosts, number, &words, repo)?;
        let id = said.out.split_whitespace().find_map(|w| w.parse().ok());
        id.with_context(|| format!("`make-cs` named no id: {}", said.out))
    }
    /// Makes one with a metadata server and a chunk server on each of three hosts, and starts them. Layout 3:2.
    pub fn of_three(hosts: &mut Hosts, product: &Product, name: &str, durability: &str) -> Result<Cluster> {
        let cluster = Cluster::named(name, product)?;
        let dir = hosts.dir().join("made");
        cluster.dev(&dir, durability)?;
        cluster.list(hosts, &[1, 2, 3])?;
        for n in 1..=THREE {
            for kind in KINDS {
                carry(&dir.join(format!("{kind}{n}")), &hosts.host(n).disk().join(kind))?;
            }
            cluster.start_all(hosts, n)?;
        }
        cluster.wait_healthy(hosts, FIRST)?;
        Ok(cluster)
    }
    /// Lets `dev` make a cluster, in a network in which one host has all addresses.
    fn dev(&self, dir: &Path, durability: &str) -> Result<()> {
        let (etc, log) = (dir.with_extension("etc"), dir.with_extension("log"));
        [dir, &etc].into_iter().try_for_each(std::fs::create_dir)?;
        let net = address(0).octets();
        let plan = json!({"version": 1, "name": self.name, "net": net, "mds": THREE, "cs": THREE});
        std::fs::write(dir.join("dev.json"), plan.to_string())?;
        let binds = vec![(etc, PathBuf::from(super::host::CONFIG))];
        let own = Own { name: "maker".into(), boot_id: crate::isolated_host::new_boot_id(), binds };
        let space = Space::begin(&tool()?, &own, &log)?;
        let addresses: String = (1..=THREE).map(|n| format!("addr add {}/32 dev lo\n", address(n))).collect();
        feed(space.on_network("ip").args(["-batch", "-"]), &format!("link set lo up\n{addresses}"))?;
        let mut command = space.command(&self.exe);
        command.args(["dev", "--name", &self.name, "--durability", durability, "--dir"]).arg(dir);
        let mut dev = Process::start("dev", command, &log)?;
        dev.wait_for(" is ready ", 0, PATIENCE)?;
        dev.signal(Signal::SIGINT)?;
        let status = dev.wait(PATIENCE)?;
        if !status.success() {
            bail!("`dev` ended with {status}: {}", dev.output()?.trim());
        }
        space.end()
    }
    /// Writes on all hosts that the metadata servers are on these.
    pub fn list(&self, hosts: &mut Hosts, on: &[usize]) -> Result<()> {
        let addresses: Vec<String> = on.iter().map(|n| format!("{}:2510", address(*n))).collect();
        let addresses = addresses.join(" ");
        let dir = format!("/etc/pstorage/clusters/{}", self.name);
        let script = format!("mkdir -p {dir} && echo {addresses} > {dir}/bs.list");
        (1..=hosts.count()).try_for_each(|n| hosts.host(n).must(&["sh", "-c", &script], PATIENCE).map(drop))
    }
    fn says(&self, hosts: &mut Hosts, number: usize, words: &[&str], repo: &str) -> Result<Said> {
        let host = hosts.host(number);
        let repo = host.disk().join(repo).display().to_string();
        let exe = self.exe.display().to_string();
        let all: Vec<&str> =
            [&exe, "-c", &self.name].into_iter().chain(words.iter().copied()).chain([repo.as_str()]).collect();
        host.must(&all, PATIENCE)
    }
    /// Starts the server whose repository has that name on a host's disk: `mds` and `cs` are the first ones of their kind.
    pub fn start(&self, hosts: &mut Hosts, number: usize, repo: &str) -> Result<()> {
        let host = hosts.host(number);
        let dir = host.disk().join(repo);
        let kind = KINDS.into_iter().find(|kind| is_a(&dir, kind));
        let kind = kind.with_context(|| format!("`{}` is no repository", dir.display()))?;
        let mut command = host.command(&self.exe)?;
        command.args([&format!("{kind}d"), "-r"]).arg(dir);
        host.daemon(repo, command)?;
        Ok(())
    }
    /// Starts the servers that a host has, after it was down.
    pub fn start_all(&self, hosts: &mut Hosts, number: usize) -> Result<()> {
        for kind in KINDS {
            for repo in repos(&hosts.host(number).disk(), kind)? {
                self.start(hosts, number, &repo)?;
            }
        }
        Ok(())
    }
    /// Mounts it on a host, as people do; `options` as mount(8) takes them, or none. Where it is, on that host.
    pub fn mount(&self, hosts: &mut Hosts, number: usize, options: &str) -> Result<PathBuf> {
        let point = self.point();
        let host = hosts.host(number);
        host.must(&["mkdir".as_ref(), "-p".as_ref(), point.as_os_str()], PATIENCE)?;
        let mut command = host.command(&self.mounter)?;
        command.args(["-c", &self.name, "-l"]).arg(host.logs().join("mount.log"));
        if !options.is_empty() {
            command.args(["-o", options]);
        }
        command.arg(&point);
        let said = host.run(command, PATIENCE)?;
        if !said.status.success() {
            bail!("mounting on host{number} ended with {}: {}", said.status, said.err.trim());
        }
        Ok(point)
    }
    /// Where it is mounted on every host.
    pub fn point(&self) -> PathBuf {
        Path::new(POINTS).join(&self.name)
    }
    /// Unmounts it there and waits for the end of what served it: what was written is durable then.
    pub fn unmount(&self, hosts: &mut Hosts, number: usize) -> Result<()> {
        let host = hosts.host(number);
        host.must(&["umount".as_ref(), self.point().as_os_str()], PATIENCE)?;
        let space = host.space()?;
        let serves = |pid| {
            let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            line.split(|b| *b == 0).next().is_some_and(|name| name.ends_with(MOUNTER.as_bytes()))
        };
        wait_until("the end of a mount", PATIENCE, || !space.processes().into_iter().any(serves))?;
        Ok(())
    }
    /// `pstorage -c NAME WORDS`, to be started on that host.
    pub fn command(&self, host: &super::Host, words: &[&str]) -> Result<std::process::Command> {
        let mut command = host.command(&self.exe)?;
        command.args(["-c", &self.name]).args(words);
        Ok(command)
    }
    /// `pstorage -c NAME WORDS` on a host, whatever it answers.
    pub fn call(&self, hosts: &mut Hosts, number: usize, words: &[&str], most: Duration) -> Result<Said> {
        let host = hosts.host(number);
        host.run(self.command(host, words)?, most)
    }
    /// The same; an error unless it succeeds.
    pub fn must(&self, hosts: &mut Hosts, number: usize, words: &[&str], most: Duration) -> Result<Said> {
        let said = self.call(hosts, number, words, most)?;
        ensure!(
            said.status.success(),
            "`{}` on host{number} ended with {}: {}",
            words.join(" "),
            said.status,
            said.err.trim()
        );
        Ok(said)
    }
    /// `status --json` asked on a host, healthy or not.
    pub fn status(&self, hosts: &mut Hosts, number: usize) -> Result<Value> {
        let said = self.call(hosts, number, &["status", "--json"], PATIENCE)?;
        serde_json::from_str(&said.out)
            .with_context(|| format!("`status` ended with {} and said no JSON: {}", said.status, said.err.trim()))
    }
    /// Where clients find it, as asked on a host.
    pub fn place(&self, hosts: &mut Hosts, number: usize) -> Result<Place> {
        let status = self.status(hosts, number)?;
        let report = &status["report"];
        let one = |m: &Value| Some((MdsId(u32::try_from(m["id"].as_u64()?).ok()?), m["addr"].as_str()?.parse().ok()?));
        let parse = || -> Option<Place> {
            let cluster = ClusterId(u128::from_str_radix(report["id"].as_str()?, 16).ok()?);
            let mds = report["mds"].as_array()?.iter().map(one).collect::<Option<_>>()?;
            Some(Place { cluster, name: self.name.clone(), mds })
        };
        parse().with_context(|| format!("`status` does not say where the cluster is: {report}"))
    }
    /// Its chunk servers, as `status` on a host tells of them.
    pub fn servers(&self, hosts: &mut Hosts, number: usize) -> Result<Vec<Value>> {
        let status = self.status(hosts, number)?;
        Ok(status["report"]["cs"].as_array().context("`status` names no chunk servers")?.clone())
    }
    /// Ids of those that listen on the host `on`.
    pub fn servers_on(&self, hosts: &mut Hosts, number: usize, on: usize) -> Result<Vec<u64>> {
        let at = format!("{}:", address(on));
        let here = |c: &&Value| c["addr"].as_str().is_some_and(|a| a.starts_with(&at));
        Ok(self.servers(hosts, number)?.iter().filter(here).filter_map(|c| c["id"].as_u64()).collect())
    }
    /// Waits until no copy is lacking or being made, and none was for a while. How long that took without the while.
    pub fn rest(&self, hosts: &mut Hosts, number: usize, what: &str) -> Result<Duration> {
        let (begun, mut quiet, mut last) = (Instant::now(), Instant::now(), 0);
        loop {
            let status = self.status(hosts, number)?;
            let r = &status["report"];
            let fetched = r["cs"].as_array().into_iter().flatten().filter_map(|c| c["fetched"].as_u64()).sum();
            let busy = r["joining"] != 0 || r["degraded"] != 0 || fetched != last;
            last = fetched;
            if busy {
                quiet = Instant::now();
            } else if quiet.elapsed() >= QUIET {
                return Ok(quiet.duration_since(begun));
            }
            ensure!(begun.elapsed() < REST_MAX, "{what}: there is still something to do: {r}");
            std::thread::sleep(Duration::from_millis(300));
        }
    }
    /// Waits until everything is healthy, as asked on a host.
    pub fn wait_healthy(&self, hosts: &mut Hosts, number: usize) -> Result<Duration> {
        wait_healthy(HEALTHY_MAX, || self.status(hosts, number))
    }
    /// Stops all servers in order. They must run, and nobody may have mounted the cluster.
    pub fn stop(&self, hosts: &mut Hosts) -> Result<()> {
        for kind in ["cs", "mds"] {
            for n in 1..=hosts.count() {
                for repo in repos(&hosts.host(n).disk(), kind)? {
                    let Some(p) = hosts.host(n).process(&repo) else { continue };
                    let status = p.terminate(PATIENCE)?;
                    if !status.success() {
                        bail!("{} ended with {status} at a stop in order: {}", p.name(), p.output()?.trim());
                    }
                }
            }
        }
        Ok(())
    }
}

/// Is it the repository of such a server?
fn is_a(dir: &Path, kind: &str) -> bool {
    dir.join(format!("{kind}.json")).exists()
}
/// Repositories of that kind on a disk, by name.
fn repos(disk: &Path, kind: &str) -> Result<Vec<String>> {
    let entries = std::fs::read_dir(disk).with_context(|| format!("list `{}`", disk.display()))?;
    let made = entries.flatten().filter(|e| is_a(&e.path(), kind));
    let mut names: Vec<String> = made.map(|e| e.file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    Ok(names)
}

/// Moves a repository to another disk.
pub fn carry(from: &Path, to: &Path) -> Result<()> {
    let status = std::process::Command::new("mv").args([from, to]).status().context("mv")?;
    if !status.success() {
        bail!("`{}` cannot be carried to `{}`", from.display(), to.display());
    }
    Ok(())
}
