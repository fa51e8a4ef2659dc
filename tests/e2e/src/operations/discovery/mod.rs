//! Story: hosts find clusters by their names, each way alone and through real servers: BIND for DNS, Avahi for multicast. The zone
//! and the list are those that the manual of such clusters prints.

mod leader;
mod multicast;
mod name_conflicts;
mod zone;

pub use zone::PRINTED;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::hosts::{Hosts, Make};
use testkit::process::wait_until;
use testkit::product::{Product, Said};
use testkit::tools;
use testkit::work_dir::Stage;

const HOSTS: usize = 4;
const PATIENCE: Duration = Duration::from_secs(60);
/// A part by its name: returns its figure.
type Part = (&'static str, fn(&mut Ground) -> Result<String>);
const PARTS: [Part; 5] = [
    ("zone", zone::play),
    ("list", multicast::list),
    ("multicast", multicast::multicast),
    ("leader", leader::play),
    ("names", name_conflicts::play),
];

/// Hosts and the program.
struct Ground {
    hosts: Hosts,
    exe: PathBuf,
}

/// Runs it; the line to print.
pub fn run(a: &Arguments) -> Result<String> {
    a.parts(&PARTS.map(|p| p.0))?;
    let needs =
        [("named", "bind9"), ("host", "bind9-host"), ("avahi-daemon", "avahi-daemon"), ("avahi-browse", "avahi-utils")];
    needs.into_iter().try_for_each(|(program, package)| tools::package(program, package))?;
    let stage = Stage::set(a)?;
    let product = Product::copied(stage.dir())?;
    let mut figures = vec![];
    for (name, play) in PARTS.into_iter().filter(|p| a.wants(p.0)) {
        let hosts = Hosts::new(&stage.dir().join(name), HOSTS, &Make::default())?;
        let mut g = Ground { hosts, exe: product.exe().to_path_buf() };
        let figure = play(&mut g).with_context(|| format!("part {name}"))?;
        println!("held    {name}: {figure}");
        figures.push(figure);
    }
    stage.clear()?;
    Ok(figures.join("; "))
}

impl Ground {
    /// Calls the program on a host; `by` are the ways that it may use to look a name up.
    fn call(&mut self, host: usize, by: &str, words: &[&str]) -> Result<Said> {
        let h = self.hosts.host(host);
        let mut command = h.command(&self.exe)?;
        command.env("PSTORAGE_FIND_BY", by).args(words);
        h.run(command, PATIENCE)
    }
    fn says(&mut self, host: usize, by: &str, words: &[&str]) -> Result<Said> {
        let said = self.call(host, by, words)?;
        ensure!(said.status.success(), "`{}` on host{host} by {by}: {} {}", words.join(" "), said.out, said.err.trim());
        Ok(said)
    }
    /// It fails and says all of these.
    fn refuses(&mut self, host: usize, by: &str, words: &[&str], why: &[&str]) -> Result<()> {
        let said = self.call(host, by, words)?;
        let wrong = said.status.success() || why.iter().any(|w| !said.err.contains(w));
        ensure!(!wrong, "`{}` on host{host} by {by} should say {why:?}: {} {}", words.join(" "), said.out, said.err);
        Ok(())
    }
    /// `discover --json`, whatever its exit code.
    fn discover(&mut self, host: usize, by: &str, name: Option<&str>) -> Result<Value> {
        let words: Vec<&str> = ["discover", "--json"].into_iter().chain(name).collect();
        let said = self.call(host, by, &words)?;
        serde_json::from_str(&said.out).with_context(|| format!("`discover` by {by} said: {} {}", said.out, said.err))
    }
    /// Makes a cluster with one metadata server there, and starts it.
    fn found(&mut self, host: usize, name: &str, at: &str) -> Result<()> {
        let repo = self.repo(host, "mds");
        self.says(host, "list", &["-c", name, "make-mds", "-I", "--no-password", "-a", at, "-r", &repo])?;
        self.start(host, "list", "mds", &[])?;
        Ok(())
    }
    /// The folder of a repository.
    fn repo(&mut self, host: usize, name: &str) -> String {
        self.hosts.host(host).disk().join(name).display().to_string()
    }
    /// Starts the daemon of a repository and waits until it listens; its kind is how the name begins.
    fn start(&mut self, host: usize, by: &str, repo: &str, more: &[&str]) -> Result<()> {
        let dir = self.repo(host, repo);
        let daemon = if repo.starts_with("mds") { "mdsd" } else { "csd" };
        let h = self.hosts.host(host);
        let mut command = h.command(&self.exe)?;
        command.env("PSTORAGE_FIND_BY", by).args(more).args([daemon, "-r", &dir]);
        h.server(repo, command, PATIENCE)
    }
    /// Writes a file of a host's own.
    fn write(&mut self, host: usize, path: &str, text: &str) -> Result<()> {
        let aside = self.hosts.host(host).disk().join("aside");
        std::fs::write(&aside, text)?;
        let script = format!("mkdir -p $(dirname {path}) && cat {} > {path}", aside.display());
        self.hosts.host(host).must(&["sh", "-c", &script], PATIENCE)?;
        Ok(())
    }
    /// A host forgets what it knows of all clusters.
    fn forget(&mut self, host: usize) -> Result<()> {
        self.hosts.host(host).must(&["rm", "-rf", "/etc/pstorage/clusters"], PATIENCE)?;
        Ok(())
    }
}

/// As `tsig-keygen` prints it.
const KEY: &str = "key \"pstorage\" {\n\talgorithm hmac-sha256;\n\tsecret \"bm90IGEgc2VjcmV0IGFueSBtb3JlLCBpdCBpcyBwcmludGVk\";\n};\n";

/// The clusters in what `discover` says.
fn clusters(v: &Value) -> &[Value] {
    v["clusters"].as_array().map_or(&[], Vec::as_slice)
}
/// Their names, each once.
fn names_of(v: &Value) -> BTreeSet<&str> {
    clusters(v).iter().filter_map(|c| c["name"].as_str()).collect()
}
/// Addresses that were named for a cluster.
fn named_for<'a>(v: &'a Value, name: &str) -> BTreeSet<&'a str> {
    let of = clusters(v).iter().filter(|c| c["name"] == name);
    of.flat_map(|c| c["named"].as_array().into_iter().flatten()).filter_map(Value::as_str).collect()
}
/// Compares sets, and says what differs.
fn same(what: &str, is: BTreeSet<&str>, should: &[&str]) -> Result<()> {
    if is != should.iter().copied().collect() {
        bail!("{what}: {is:?} instead of {should:?}");
    }
    Ok(())
}
/// A sentence among the notes of `discover`.
fn notes(v: &Value, words: &[&str]) -> Result<()> {
    let all: Vec<&str> = v["notes"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    ensure!(all.iter().any(|n| words.iter().all(|w| n.contains(w))), "no note says {words:?}: {all:#?}");
    Ok(())
}
/// Waits until `discover` finds a leader for a name; its address.
fn led(g: &mut Ground, host: usize, by: &str, name: &str) -> Result<String> {
    let mut last = Value::Null;
    let mut leader = None;
    let waited = wait_until("a leader", PATIENCE, || {
        last = g.discover(host, by, Some(name)).unwrap_or_else(|e| Value::String(format!("{e:#}")));
        leader = clusters(&last).iter().find_map(|c| c["leader"]["address"].as_str()).map(str::to_owned);
        leader.is_some()
    });
    waited.with_context(|| format!("`discover {name}` by {by} says {last}"))?;
    leader.context("no leader")
}
/// Is there a file of a host's disk?
fn text(path: impl AsRef<Path>) -> Result<String> {
    std::fs::read_to_string(path.as_ref()).with_context(|| format!("read `{}`", path.as_ref().display()))
}
