//! Tests each method of finding a cluster by name against real servers: BIND for DNS and Avahi for multicast. The zone
//! and the bootstrap list are the examples from the manual.

mod leader;
mod multicast;
mod name_conflicts;
mod zone;

pub use zone::MANUAL_ZONE;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::hosts::{HostOptions, Hosts};
use testkit::process::wait_until;
use testkit::product::{CommandOutput, Product};
use testkit::tools;
use testkit::work_dir::WorkDir;

const HOSTS: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(60);
/// The name of a part and the function that runs it and returns its result.
type Part = (&'static str, fn(&mut Fixture) -> Result<String>);
const PARTS: [Part; 5] = [
    ("zone", zone::run),
    ("list", multicast::test_bootstrap_list),
    ("multicast", multicast::test_multicast),
    ("leader", leader::run),
    ("name-conflicts", name_conflicts::run),
];

/// The hosts and the path of the `pstorage` binary.
struct Fixture {
    hosts: Hosts,
    exe: PathBuf,
}

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&PARTS.map(|p| p.0))?;
    let needs =
        [("named", "bind9"), ("host", "bind9-host"), ("avahi-daemon", "avahi-daemon"), ("avahi-browse", "avahi-utils")];
    needs.into_iter().try_for_each(|(program, package)| tools::require_program(program, package))?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut results = vec![];
    for (name, part) in PARTS.into_iter().filter(|p| a.is_selected(p.0)) {
        let hosts = Hosts::new(&work_dir.dir().join(name), HOSTS, &HostOptions::default())?;
        let mut fx = Fixture { hosts, exe: product.exe().to_path_buf() };
        let result = part(&mut fx).with_context(|| format!("part {name}"))?;
        println!("ok      {name}: {result}");
        results.push(result);
    }
    work_dir.remove()?;
    Ok(results.join("; "))
}

impl Fixture {
    /// Runs `pstorage` on a host. `by` lists the discovery methods that it may use.
    fn call(&mut self, host: usize, by: &str, args: &[&str]) -> Result<CommandOutput> {
        let h = self.hosts.host(host);
        let mut command = h.command(&self.exe)?;
        command.env("PSTORAGE_FIND_BY", by).args(args);
        h.run(command, TIMEOUT)
    }
    fn call_ok(&mut self, host: usize, by: &str, args: &[&str]) -> Result<CommandOutput> {
        let output = self.call(host, by, args)?;
        ensure!(
            output.status.success(),
            "`{}` failed on host{host} using {by}: {} {}",
            args.join(" "),
            output.stdout,
            output.stderr.trim()
        );
        Ok(output)
    }
    /// Checks that a command fails and that its error contains every string in `why`.
    fn expect_error(&mut self, host: usize, by: &str, args: &[&str], why: &[&str]) -> Result<()> {
        let output = self.call(host, by, args)?;
        let wrong = output.status.success() || why.iter().any(|w| !output.stderr.contains(w));
        ensure!(
            !wrong,
            "`{}` on host{host} using {by} should fail with {why:?}: {} {}",
            args.join(" "),
            output.stdout,
            output.stderr
        );
        Ok(())
    }
    /// Returns the output of `discover --json`, regardless of its exit code.
    fn discover(&mut self, host: usize, by: &str, name: Option<&str>) -> Result<Value> {
        let args: Vec<&str> = ["discover", "--json"].into_iter().chain(name).collect();
        let output = self.call(host, by, &args)?;
        testkit::product::parse_json(&output.stdout)
            .with_context(|| format!("invalid JSON from `discover` using {by}: {} {}", output.stdout, output.stderr))
    }
    /// Creates a cluster with one metadata server at address `at` and starts it.
    fn create_cluster(&mut self, host: usize, name: &str, at: &str) -> Result<()> {
        let repo = self.repo(host, "mds");
        self.call_ok(host, "list", &["-c", name, "make-mds", "-I", "--no-password", "-a", at, "-r", &repo])?;
        self.start(host, "list", "mds", &[])?;
        Ok(())
    }
    /// Returns the directory of a repository.
    fn repo(&mut self, host: usize, name: &str) -> String {
        self.hosts.host(host).disk().join(name).display().to_string()
    }
    /// Starts a repository's daemon and waits until it listens. The prefix of the repository's name selects the daemon.
    fn start(&mut self, host: usize, by: &str, repo: &str, more: &[&str]) -> Result<()> {
        let dir = self.repo(host, repo);
        let daemon = if repo.starts_with("mds") { "mdsd" } else { "csd" };
        let h = self.hosts.host(host);
        let mut command = h.command(&self.exe)?;
        command.env("PSTORAGE_FIND_BY", by).args(more).args([daemon, "-r", &dir]);
        h.start_server(repo, command, TIMEOUT)
    }
    /// Writes a file in a host's private mount namespace.
    fn write(&mut self, host: usize, path: &str, text: &str) -> Result<()> {
        let aside = self.hosts.host(host).disk().join("aside");
        std::fs::write(&aside, text)?;
        let script = format!("mkdir -p $(dirname {path}) && cat {} > {path}", aside.display());
        self.hosts.host(host).run_ok(&["sh", "-c", &script], TIMEOUT)?;
        Ok(())
    }
    /// Deletes a host's configuration and cached addresses for all clusters.
    fn clear_cluster_config(&mut self, host: usize) -> Result<()> {
        self.hosts.host(host).run_ok(&["rm", "-rf", "/etc/pstorage/clusters"], TIMEOUT)?;
        Ok(())
    }
}

/// A TSIG key in the format of `tsig-keygen`.
const KEY: &str = "key \"pstorage\" {\n\talgorithm hmac-sha256;\n\tsecret \"bm90IGEgc2VjcmV0IGFueSBtb3JlLCBpdCBpcyBwcmludGVk\";\n};\n";

/// Returns the clusters in the output of `discover`.
fn clusters(v: &Value) -> &[Value] {
    v["clusters"].as_array().map_or(&[], Vec::as_slice)
}
/// Returns the distinct cluster names in the output of `discover`.
fn names_of(v: &Value) -> BTreeSet<&str> {
    clusters(v).iter().filter_map(|c| c["name"].as_str()).collect()
}
/// Returns the addresses that were discovered for a cluster.
fn addresses_of<'a>(v: &'a Value, name: &str) -> BTreeSet<&'a str> {
    let of = clusters(v).iter().filter(|c| c["name"] == name);
    of.flat_map(|c| c["named"].as_array().into_iter().flatten()).filter_map(Value::as_str).collect()
}
/// Fails with both sets in the message unless they are equal.
fn check_same(what: &str, is: BTreeSet<&str>, should: &[&str]) -> Result<()> {
    if is != should.iter().copied().collect() {
        bail!("{what}: got {is:?}, expected {should:?}");
    }
    Ok(())
}
/// Checks that one of the notes from `discover` contains all of `words`.
fn check_note(v: &Value, args: &[&str]) -> Result<()> {
    let all: Vec<&str> = v["notes"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    ensure!(all.iter().any(|n| args.iter().all(|w| n.contains(w))), "no note contains {args:?}: {all:#?}");
    Ok(())
}
/// Waits until `discover` finds a leader for the cluster `name` and returns its address.
fn wait_for_leader(fx: &mut Fixture, host: usize, by: &str, name: &str) -> Result<String> {
    let mut last = Value::Null;
    let mut leader = None;
    let waited = wait_until("a leader", TIMEOUT, || {
        last = fx.discover(host, by, Some(name)).unwrap_or_else(|e| Value::String(format!("{e:#}")));
        leader = clusters(&last).iter().find_map(|c| c["leader"]["address"].as_str()).map(str::to_owned);
        leader.is_some()
    });
    waited.with_context(|| format!("last output of `discover {name}` using {by}: {last}"))?;
    leader.context("there is no leader")
}
/// Reads a file, naming its path in any error.
fn read_file(path: impl AsRef<Path>) -> Result<String> {
    std::fs::read_to_string(path.as_ref()).with_context(|| format!("failed to read `{}`", path.as_ref().display()))
}
