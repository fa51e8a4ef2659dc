//! Fixture for the security tests: hosts, helpers to run `pstorage` on them, and keys signed with the cluster's own
//! authority.

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use testkit::hosts::{HostOptions, Hosts, address};
use testkit::process::wait_until;
use testkit::product::{CommandOutput, Product};
use trust::{Identity, Key, ReplicatedTrust, Role, TrustManager};
use types::ClusterId;

/// The cluster name.
pub(super) const NAME: &str = "guarded";
/// The initial password. It cannot occur in other traffic by accident.
pub(super) const PASSWORD: &str = "first-secret-7f3a9c";
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);
/// Small chunk server sizes for tests, in MiB.
const SIZES: [&str; 8] = ["--journal", "72", "--segment", "32", "--ring", "8", "--cache", "16"];

pub(super) struct Fixture {
    pub hosts: Hosts,
    product: Product,
    /// Bootstrap addresses for clients and new servers.
    bootstrap: String,
}

impl Fixture {
    pub fn new(dir: &Path, hosts: usize, product: &Product) -> Result<Fixture> {
        let hosts = Hosts::new(dir, hosts, &HostOptions::default())?;
        Ok(Fixture { hosts, product: product.clone(), bootstrap: address(1).to_string() })
    }
    /// Creates a separate set of hosts for another cluster.
    pub fn another(&self, name: &str, hosts: usize) -> Result<Fixture> {
        Fixture::new(&self.hosts.dir().with_file_name(name), hosts, &self.product)
    }
    /// Returns the path of the `pstorage` binary, which is the same on all hosts.
    pub fn exe(&self) -> PathBuf {
        self.product.exe().to_path_buf()
    }
    /// Runs `pstorage` on a host and returns the result, whether or not it succeeded.
    pub fn call(&mut self, host: usize, args: &[&str]) -> Result<CommandOutput> {
        let bootstrap = self.bootstrap.clone();
        self.call_at(host, &bootstrap, args)
    }
    /// Like `call`, but with explicit bootstrap addresses.
    pub fn call_at(&mut self, host: usize, bootstrap: &str, args: &[&str]) -> Result<CommandOutput> {
        let exe = self.exe();
        let h = self.hosts.host(host);
        let mut command = h.command(exe)?;
        command.env("PSTORAGE_FIND_BY", "list").args(["-c", NAME, "-b", bootstrap]).args(args);
        h.run(command, TIMEOUT)
    }
    pub fn run_ok(&mut self, host: usize, args: &[&str]) -> Result<String> {
        let output = self.call(host, args)?;
        ensure!(
            output.status.success(),
            "`{}` failed on host{host}: {} {}",
            args.join(" "),
            output.stdout,
            output.stderr.trim()
        );
        Ok(output.stdout)
    }
    /// Checks that a command fails and that its error contains every string in `why`.
    pub fn expect_rejection(&mut self, host: usize, args: &[&str], why: &[&str]) -> Result<()> {
        let output = self.call(host, args)?;
        check_rejection(host, args, &output, why)
    }
    /// Like `call`, but passes a line on standard input.
    pub fn call_with_input(&mut self, host: usize, args: &[&str], line: &str) -> Result<CommandOutput> {
        let bootstrap = self.bootstrap.clone();
        let exe = self.exe();
        let h = self.hosts.host(host);
        let input = h.disk().join("input");
        std::fs::write(&input, format!("{line}\n"))?;
        let mut command = h.command("sh")?;
        command.env("PSTORAGE_FIND_BY", "list").args(["-c", "exec \"$0\" \"$@\" < \"$INPUT\""]).env("INPUT", &input);
        command.arg(exe).args(["-c", NAME, "-b", &bootstrap]).args(args);
        h.run(command, TIMEOUT)
    }
    pub fn run_ok_with_input(&mut self, host: usize, args: &[&str], line: &str) -> Result<String> {
        let output = self.call_with_input(host, args, line)?;
        ensure!(
            output.status.success(),
            "`{}` failed on host{host}: {} {}",
            args.join(" "),
            output.stdout,
            output.stderr.trim()
        );
        Ok(output.stdout)
    }
    pub fn expect_rejection_with_input(&mut self, host: usize, args: &[&str], line: &str, why: &[&str]) -> Result<()> {
        let output = self.call_with_input(host, args, line)?;
        check_rejection(host, args, &output, why)
    }

    /// Returns the directory of a repository.
    pub fn repo(&mut self, host: usize, name: &str) -> PathBuf {
        self.hosts.host(host).disk().join(name)
    }
    /// Creates a password-protected cluster on the first host and starts it.
    pub fn init_cluster(&mut self, more: &[&str]) -> Result<()> {
        let (repo, at) = (self.repo(1, "mds").display().to_string(), address(1).to_string());
        let args = ["make-mds", "-I", "-P", "-a", &at, "-r", &repo];
        self.run_ok_with_input(1, &args.into_iter().chain(more.iter().copied()).collect::<Vec<_>>(), PASSWORD)?;
        self.start_leader()
    }
    /// Starts the first metadata server and waits until it is the leader and can issue keys.
    fn start_leader(&mut self) -> Result<()> {
        self.start(1, "mds")?;
        let p = self.hosts.host(1).process("mds").context("the metadata server is not running")?;
        Ok(p.wait_for("leading in term", 0, TIMEOUT)?)
    }
    /// Creates a cluster without a password and starts it.
    pub fn init_open_cluster(&mut self) -> Result<()> {
        let (repo, at) = (self.repo(1, "mds").display().to_string(), address(1).to_string());
        self.run_ok(1, &["make-mds", "-I", "--no-password", "-a", &at, "-r", &repo])?;
        self.start_leader()
    }
    /// Adds a metadata server on a host that already has a key.
    pub fn join(&mut self, host: usize) -> Result<()> {
        let (repo, at) = (self.repo(host, "mds").display().to_string(), address(host).to_string());
        self.run_ok(host, &["make-mds", "-a", &at, "-r", &repo])?;
        self.start(host, "mds")?;
        self.bootstrap = format!("{},{at}", self.bootstrap);
        Ok(())
    }
    /// Creates a chunk server and starts it.
    pub fn make_cs(&mut self, host: usize, name: &str) -> Result<()> {
        let repo = self.repo(host, name).display().to_string();
        let args: Vec<&str> = ["make-cs"].into_iter().chain(SIZES).chain(["-r", &repo]).collect();
        self.run_ok(host, &args)?;
        self.start(host, name)
    }
    /// Starts a repository's daemon and waits until it listens. The prefix of the repository's name selects the daemon.
    pub fn start(&mut self, host: usize, name: &str) -> Result<()> {
        let repo = self.repo(host, name);
        let kind = if name.starts_with("mds") { "mdsd" } else { "csd" };
        let exe = self.exe();
        let h = self.hosts.host(host);
        let mut command = h.command(exe)?;
        command.env("PSTORAGE_FIND_BY", "list").args([kind, "-r"]).arg(repo);
        h.start_server(name, command, TIMEOUT)
    }
    pub fn stop(&mut self, host: usize, name: &str) -> Result<()> {
        let p = self.hosts.host(host).process(name).with_context(|| format!("{name} is not running on host{host}"))?;
        let status = p.terminate(TIMEOUT)?;
        ensure!(status.success(), "{name} on host{host} exited with {status}: {}", p.output()?);
        Ok(())
    }
    pub fn mount(&mut self, host: usize) -> Result<PathBuf> {
        let mount_point = PathBuf::from("/mnt/m");
        self.hosts.host(host).run_ok(&["mkdir", "-p", "/mnt/m"], TIMEOUT)?;
        self.run_ok(host, &["mount", "/mnt/m"])?;
        Ok(mount_point)
    }

    /// Returns the output of `status --json` on a host.
    pub fn status(&mut self, host: usize) -> Result<Value> {
        let output = self.call(host, &["status", "--json"])?;
        testkit::product::parse_json(&output.stdout)
            .with_context(|| format!("invalid JSON from `status`: {} {}", output.stdout, output.stderr))
    }
    /// Waits until there is a leader, `voters` metadata servers vote and `servers` chunk servers are alive.
    pub fn wait_for_servers(&mut self, host: usize, voters: usize, servers: usize) -> Result<()> {
        let mut last = String::new();
        let alive = |v: &Value| v.as_array().map_or(0, |a| a.iter().filter(|s| s["alive"] == true).count());
        let waited = wait_until("the servers to be alive", TIMEOUT, || {
            let Ok(v) = self.status(host) else { return false };
            last = v["report"].to_string();
            let mds = &v["report"]["mds"];
            let votes = mds.as_array().map_or(0, |a| a.iter().filter(|m| m["voter"] == true).count());
            let leads = mds.as_array().is_some_and(|a| a.iter().any(|m| m["leader"] == true));
            leads && votes == voters && alive(mds) >= voters && alive(&v["report"]["cs"]) >= servers
        });
        waited.with_context(|| format!("last output of `status`: {last}")).map(drop)
    }
    /// Returns the host number of the metadata leader.
    pub fn leader(&mut self, host: usize) -> Result<usize> {
        let v = self.status(host)?;
        let all = v["report"]["mds"].as_array().context("`status` reports no metadata servers")?;
        let at =
            all.iter().find(|m| m["leader"] == true).and_then(|m| m["addr"].as_str()).context("there is no leader")?;
        let n = at.strip_prefix("192.168.0.").and_then(|a| a.split(':').next()?.parse().ok());
        n.with_context(|| format!("unexpected leader address {at}"))
    }
    /// Returns the texts of the cluster's events.
    pub fn events(&mut self, host: usize) -> Result<Vec<String>> {
        let v = self.status(host)?;
        let all = v["report"]["events"].as_array().context("`status` reports no events")?;
        Ok(all.iter().filter_map(|e| e["text"].as_str()).map(str::to_owned).collect())
    }
    /// Waits until each string in `words` appears in the event log, and returns how many events contain each.
    pub fn wait_for_event_texts(&mut self, host: usize, args: &[&str]) -> Result<Vec<usize>> {
        let mut all = vec![];
        let count = |all: &[String], w: &str| all.iter().filter(|e| e.contains(w)).count();
        let waited = wait_until("events", Duration::from_secs(30), || {
            all = self.events(host).unwrap_or_default();
            args.iter().all(|w| count(&all, w) > 0)
        });
        let missing = || args.iter().filter(|w| count(&all, w) == 0).collect::<Vec<_>>();
        waited.with_context(|| format!("no event contains {:?}: {all:#?}", missing()))?;
        Ok(args.iter().map(|w| count(&all, w)).collect())
    }

    /// Returns the path of a host's key file.
    pub fn key_file(&mut self, host: usize) -> PathBuf {
        // The host sees this directory as /etc/pstorage.
        let etc = self.hosts.host(host).logs().with_file_name("etc");
        etc.join("clusters").join(NAME).join("auth_digest.key")
    }
    pub fn key(&mut self, host: usize) -> Result<Key> {
        let path = self.key_file(host);
        let key = Key::read(&path).map_err(|e| anyhow!("failed to read key file `{}`: {e}", path.display()))?;
        key.with_context(|| format!("key file `{}` does not exist", path.display()))
    }
    /// Returns whether the keys of all given hosts satisfy a predicate.
    pub fn all_keys_match(&mut self, hosts: &[usize], holds: impl Fn(&Key) -> bool) -> Result<bool> {
        let all: Vec<Key> = hosts.iter().map(|h| self.key(*h)).collect::<Result<_>>()?;
        Ok(all.iter().all(holds))
    }
    /// Returns the cluster's initial authority and password record, which remain in the first server's repository only
    /// while the cluster is new.
    pub fn initial_secrets(&mut self) -> Result<ReplicatedTrust> {
        let path = self.repo(1, "mds").join("founding.json");
        let text = std::fs::read(&path).with_context(|| format!("failed to read `{}`", path.display()))?;
        let (authority, password) = serde_json::from_slice(&text)?;
        Ok(ReplicatedTrust { number: 1, since: 1, authority, password, ..ReplicatedTrust::default() })
    }
}

fn check_rejection(host: usize, args: &[&str], output: &CommandOutput, why: &[&str]) -> Result<()> {
    let wrong = output.status.success() || why.iter().any(|w| !output.stderr.contains(w));
    ensure!(
        !wrong,
        "`{}` on host{host} should be rejected with {why:?}: {} {}",
        args.join(" "),
        output.stdout,
        output.stderr
    );
    Ok(())
}

/// Returns the Unix time in seconds.
pub(super) fn unix_time() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs())
}
/// Builds the credentials of a process that holds `key`.
pub(super) fn credentials(key: &Key) -> Result<TrustManager> {
    TrustManager::new(key.clone(), Box::new(|_: &Key| {})).map_err(|e| anyhow!("invalid key: {e}"))
}
/// Issues a host key that is signed by the authority in `agreed` and expires at `until`.
pub(super) fn make_key(
    agreed: &ReplicatedTrust,
    cluster: ClusterId,
    host: &str,
    role: Role,
    until: u64,
) -> Result<Key> {
    let issuer = trust::AuthorityState::new(agreed.clone()).map_err(|e| anyhow!("{e}"))?;
    let facts = Identity { cluster, host: host.into(), role, number: 0, until: 0 };
    // The time argument is the signing time, from which the expiry is derived.
    issuer
        .issue_own_key(facts, until - trust::manager::CERT_LIFETIME_SECS)
        .map_err(|e| anyhow!("failed to issue a key: {e}"))
}
