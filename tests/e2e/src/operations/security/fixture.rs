//! The hosts of one part, the program on them, and the keys that only the cluster itself can make.

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use testkit::hosts::{Hosts, Make, address};
use testkit::process::wait_until;
use testkit::product::{Product, Said};
use trust::{Agreed, Facts, Keeper, Key, Role};
use types::ClusterId;

/// The cluster.
pub(super) const NAME: &str = "guarded";
/// Its first password. Nothing else on the wire looks like it.
pub(super) const PASSWORD: &str = "first-secret-7f3a9c";
pub(super) const PATIENCE: Duration = Duration::from_secs(120);
/// Sizes for tests, MiB.
const SIZES: [&str; 8] = ["--journal", "72", "--segment", "32", "--ring", "8", "--cache", "16"];

pub(super) struct Ground {
    pub hosts: Hosts,
    product: Product,
    /// Where clients and new servers ask.
    doors: String,
}

impl Ground {
    pub fn new(dir: &Path, hosts: usize, product: &Product) -> Result<Ground> {
        let hosts = Hosts::new(dir, hosts, &Make::default())?;
        Ok(Ground { hosts, product: product.clone(), doors: address(1).to_string() })
    }
    /// Other hosts, for another cluster.
    pub fn another(&self, name: &str, hosts: usize) -> Result<Ground> {
        Ground::new(&self.hosts.dir().with_file_name(name), hosts, &self.product)
    }
    /// The program, as every host sees it.
    pub fn exe(&self) -> PathBuf {
        self.product.exe().to_path_buf()
    }
    /// Calls the program on a host, whatever it answers.
    pub fn call(&mut self, host: usize, words: &[&str]) -> Result<Said> {
        let doors = self.doors.clone();
        self.call_at(host, &doors, words)
    }
    /// The same, where others than the cluster's own servers are asked.
    pub fn call_at(&mut self, host: usize, doors: &str, words: &[&str]) -> Result<Said> {
        let exe = self.exe();
        let h = self.hosts.host(host);
        let mut command = h.command(exe)?;
        command.env("PSTORAGE_FIND_BY", "list").args(["-c", NAME, "-b", doors]).args(words);
        h.run(command, PATIENCE)
    }
    pub fn says(&mut self, host: usize, words: &[&str]) -> Result<String> {
        let said = self.call(host, words)?;
        ensure!(said.status.success(), "`{}` on host{host}: {} {}", words.join(" "), said.out, said.err.trim());
        Ok(said.out)
    }
    /// It fails and says all of these.
    pub fn refuses(&mut self, host: usize, words: &[&str], why: &[&str]) -> Result<()> {
        let said = self.call(host, words)?;
        judge(host, words, &said, why)
    }
    /// Calls it with a line on its standard input.
    pub fn feed(&mut self, host: usize, words: &[&str], line: &str) -> Result<Said> {
        let doors = self.doors.clone();
        let exe = self.exe();
        let h = self.hosts.host(host);
        let input = h.disk().join("input");
        std::fs::write(&input, format!("{line}\n"))?;
        let mut command = h.command("sh")?;
        command.env("PSTORAGE_FIND_BY", "list").args(["-c", "exec \"$0\" \"$@\" < \"$INPUT\""]).env("INPUT", &input);
        command.arg(exe).args(["-c", NAME, "-b", &doors]).args(words);
        h.run(command, PATIENCE)
    }
    pub fn fed(&mut self, host: usize, words: &[&str], line: &str) -> Result<String> {
        let said = self.feed(host, words, line)?;
        ensure!(said.status.success(), "`{}` on host{host}: {} {}", words.join(" "), said.out, said.err.trim());
        Ok(said.out)
    }
    pub fn refuses_fed(&mut self, host: usize, words: &[&str], line: &str, why: &[&str]) -> Result<()> {
        let said = self.feed(host, words, line)?;
        judge(host, words, &said, why)
    }

    /// The folder of a repository.
    pub fn repo(&mut self, host: usize, name: &str) -> PathBuf {
        self.hosts.host(host).disk().join(name)
    }
    /// Founds the cluster on the first host.
    pub fn found(&mut self, more: &[&str]) -> Result<()> {
        let (repo, at) = (self.repo(1, "mds").display().to_string(), address(1).to_string());
        let words = ["make-mds", "-I", "-P", "-a", &at, "-r", &repo];
        self.fed(1, &words.into_iter().chain(more.iter().copied()).collect::<Vec<_>>(), PASSWORD)?;
        self.lead()
    }
    /// Starts the first metadata server, which gives keys when it leads.
    fn lead(&mut self) -> Result<()> {
        self.start(1, "mds")?;
        let p = self.hosts.host(1).process("mds").context("no metadata server")?;
        Ok(p.wait_for("leading in term", 0, PATIENCE)?)
    }
    /// Founds one without a password.
    pub fn found_open(&mut self) -> Result<()> {
        let (repo, at) = (self.repo(1, "mds").display().to_string(), address(1).to_string());
        self.says(1, &["make-mds", "-I", "--no-password", "-a", &at, "-r", &repo])?;
        self.lead()
    }
    /// One metadata server more. The host has a key.
    pub fn join(&mut self, host: usize) -> Result<()> {
        let (repo, at) = (self.repo(host, "mds").display().to_string(), address(host).to_string());
        self.says(host, &["make-mds", "-a", &at, "-r", &repo])?;
        self.start(host, "mds")?;
        self.doors = format!("{},{at}", self.doors);
        Ok(())
    }
    /// Makes a chunk server, and starts it.
    pub fn make_cs(&mut self, host: usize, name: &str) -> Result<()> {
        let repo = self.repo(host, name).display().to_string();
        let words: Vec<&str> = ["make-cs"].into_iter().chain(SIZES).chain(["-r", &repo]).collect();
        self.says(host, &words)?;
        self.start(host, name)
    }
    /// Starts the daemon of a repository and waits until it listens; its kind is how the name begins.
    pub fn start(&mut self, host: usize, name: &str) -> Result<()> {
        let repo = self.repo(host, name);
        let kind = if name.starts_with("mds") { "mdsd" } else { "csd" };
        let exe = self.exe();
        let h = self.hosts.host(host);
        let mut command = h.command(exe)?;
        command.env("PSTORAGE_FIND_BY", "list").args([kind, "-r"]).arg(repo);
        h.server(name, command, PATIENCE)
    }
    pub fn stop(&mut self, host: usize, name: &str) -> Result<()> {
        let p = self.hosts.host(host).process(name).with_context(|| format!("host{host} runs no {name}"))?;
        let status = p.terminate(PATIENCE)?;
        ensure!(status.success(), "{name} on host{host} ended with {status}: {}", p.output()?);
        Ok(())
    }
    pub fn mount(&mut self, host: usize) -> Result<PathBuf> {
        let point = PathBuf::from("/mnt/m");
        self.hosts.host(host).must(&["mkdir", "-p", "/mnt/m"], PATIENCE)?;
        self.says(host, &["mount", "/mnt/m"])?;
        Ok(point)
    }

    /// What `status --json` says on a host.
    pub fn status(&mut self, host: usize) -> Result<Value> {
        let said = self.call(host, &["status", "--json"])?;
        serde_json::from_str(&said.out).with_context(|| format!("`status` said: {} {}", said.out, said.err))
    }
    /// Waits until so many metadata servers vote, and so many chunk servers run.
    pub fn settle(&mut self, host: usize, voters: usize, servers: usize) -> Result<()> {
        let mut last = String::new();
        let alive = |v: &Value| v.as_array().map_or(0, |a| a.iter().filter(|s| s["alive"] == true).count());
        let waited = wait_until("servers that run", PATIENCE, || {
            let Ok(v) = self.status(host) else { return false };
            last = v["report"].to_string();
            let mds = &v["report"]["mds"];
            let votes = mds.as_array().map_or(0, |a| a.iter().filter(|m| m["voter"] == true).count());
            let leads = mds.as_array().is_some_and(|a| a.iter().any(|m| m["leader"] == true));
            leads && votes == voters && alive(mds) >= voters && alive(&v["report"]["cs"]) >= servers
        });
        waited.with_context(|| format!("`status` says {last}")).map(drop)
    }
    /// The host whose metadata server leads.
    pub fn leader(&mut self, host: usize) -> Result<usize> {
        let v = self.status(host)?;
        let all = v["report"]["mds"].as_array().context("no metadata servers")?;
        let at = all.iter().find(|m| m["leader"] == true).and_then(|m| m["addr"].as_str()).context("no leader")?;
        let n = at.strip_prefix("192.168.0.").and_then(|a| a.split(':').next()?.parse().ok());
        n.with_context(|| format!("the leader is at {at}"))
    }
    /// Texts in the event log of the cluster.
    pub fn events(&mut self, host: usize) -> Result<Vec<String>> {
        let v = self.status(host)?;
        let all = v["report"]["events"].as_array().context("no events")?;
        Ok(all.iter().filter_map(|e| e["text"].as_str()).map(str::to_owned).collect())
    }
    /// Waits until the event log says these; how often it says each.
    pub fn logged(&mut self, host: usize, words: &[&str]) -> Result<Vec<usize>> {
        let mut all = vec![];
        let count = |all: &[String], w: &str| all.iter().filter(|e| e.contains(w)).count();
        let waited = wait_until("events", Duration::from_secs(30), || {
            all = self.events(host).unwrap_or_default();
            words.iter().all(|w| count(&all, w) > 0)
        });
        let missing = || words.iter().filter(|w| count(&all, w) == 0).collect::<Vec<_>>();
        waited.with_context(|| format!("no event says {:?}: {all:#?}", missing()))?;
        Ok(words.iter().map(|w| count(&all, w)).collect())
    }

    /// The file with a host's key.
    pub fn key_file(&mut self, host: usize) -> PathBuf {
        // What a host sees as /etc/pstorage.
        let etc = self.hosts.host(host).logs().with_file_name("etc");
        etc.join("clusters").join(NAME).join("auth_digest.key")
    }
    pub fn key(&mut self, host: usize) -> Result<Key> {
        let path = self.key_file(host);
        let key = Key::read(&path).map_err(|e| anyhow!("`{}` {e}", path.display()))?;
        key.with_context(|| format!("`{}` is not there", path.display()))
    }
    /// Does this hold of the keys of all these hosts?
    pub fn keys(&mut self, hosts: &[usize], holds: impl Fn(&Key) -> bool) -> Result<bool> {
        let all: Vec<Key> = hosts.iter().map(|h| self.key(*h)).collect::<Result<_>>()?;
        Ok(all.iter().all(holds))
    }
    /// Authority and password record with which the cluster was founded: they stand in the repository of its first server as long
    /// as the cluster is young.
    pub fn founders(&mut self) -> Result<Agreed> {
        let path = self.repo(1, "mds").join("founding.json");
        let text = std::fs::read(&path).with_context(|| format!("read `{}`", path.display()))?;
        let (authority, password) = serde_json::from_slice(&text)?;
        Ok(Agreed { number: 1, since: 1, authority, password, ..Agreed::default() })
    }
}

fn judge(host: usize, words: &[&str], said: &Said, why: &[&str]) -> Result<()> {
    let wrong = said.status.success() || why.iter().any(|w| !said.err.contains(w));
    ensure!(!wrong, "`{}` on host{host} should be refused with {why:?}: {} {}", words.join(" "), said.out, said.err);
    Ok(())
}

/// Seconds since 1970.
pub(super) fn wall() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs())
}
/// What a process with this key knows.
pub(super) fn keeper(key: &Key) -> Result<Keeper> {
    Keeper::new(key.clone(), Box::new(|_: &Key| {})).map_err(|e| anyhow!("the key {e}"))
}
/// A key that the cluster of `agreed` gives a host, good until then.
pub(super) fn make_key(agreed: &Agreed, cluster: ClusterId, host: &str, role: Role, until: u64) -> Result<Key> {
    let ground = trust::Ground::new(agreed.clone()).map_err(|e| anyhow!("{e}"))?;
    let facts = Facts { cluster, host: host.into(), role, number: 0, until: 0 };
    // The time given is when it is signed.
    ground.own_key(facts, until - trust::keeper::LIFE).map_err(|e| anyhow!("a key {e}"))
}
