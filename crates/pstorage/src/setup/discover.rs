//! `discover`: lists the reachable clusters, how each was found, and its leader.

use anyhow::{Result, bail};
use connect::cluster::{BOOTSTRAP_LIST, ClusterSpec, bootstrap_list, check_name, config_dirs, parse_bootstrap};
use connect::find::{self, DiscoveryMethod, ZEROCONF_TIMEOUT};
use connect::known;
use connect::probe::{ClusterInfo, ProbeIdentity, Rejected, ambiguous, probe_all};
use discovery::dns::resolver::Resolver;
use discovery::dns::search;
use discovery::{CLUSTERS_MAX, Candidate, zeroconf};
use input::duration::SECOND;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};
use terminal::compat;
use types::Incarnation;

/// List the clusters that this host can find, with their leaders.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage discover                       list all clusters that this host can find
  pstorage discover mycl                  show one cluster and its metadata servers
  pstorage discover --find-by dns         use only DNS
  pstorage -b 10.0.0.1 discover mycl      query a specific metadata server

Exit codes: 0 a cluster with a leader was found; 1 the cluster was not found, does not respond or has no leader, or several
clusters have the name.")]
pub struct Discover {
    /// Show only this cluster.
    #[arg(value_name = "NAME")]
    name: Option<String>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    /// Time limit for the search, from 1s to 10m.
    #[arg(long, value_name = "TIME", default_value = "4s", value_parser = |text: &str| input::duration::within(text, SECOND, SECOND..=600 * SECOND))]
    timeout: Duration,
}

/// Maximum number of metadata servers probed concurrently.
const MAX_CONCURRENT_PROBES: usize = 256;
/// Time reserved for metadata servers to reply.
const REPLY_TIMEOUT: Duration = Duration::from_millis(900);

/// The addresses found for a cluster name, and the methods that found them.
#[derive(Clone, Default)]
struct ClusterCandidate {
    found_by: BTreeSet<&'static str>,
    addresses: Vec<SocketAddr>,
}
type Candidates = BTreeMap<String, ClusterCandidate>;

/// A cluster, or a name for which no server replied.
struct Row {
    name: String,
    found_by: BTreeSet<&'static str>,
    addresses: Vec<SocketAddr>,
    group: Option<ClusterInfo>,
}

pub fn discover(at: &ClusterSpec, a: &Discover) -> Result<ExitCode> {
    a.name.as_deref().map_or(Ok(()), check_name)?;
    if a.name.is_none() && !at.bootstrap.is_empty() {
        bail!("-b applies to a single cluster; give its name too, as in `pstorage -b ADDR discover NAME`");
    }
    let until = Instant::now() + a.timeout;
    let (mut names, mut notes) = collect_candidates(at, a.name.as_deref(), until - REPLY_TIMEOUT)?;
    let identity = ProbeIdentity::with_key(Incarnation(host::random::nonzero_u64()?));
    let mut rows = vec![];
    let others = probe_candidates(&names, until, identity, &mut rows, &mut notes);
    if a.name.is_none() {
        // DNS is case-insensitive, so retry with the exact names that the servers reported.
        names = others.into_iter().filter(|(n, _)| !names.contains_key(n)).collect();
        probe_candidates(&names, Instant::now() + REPLY_TIMEOUT, identity, &mut rows, &mut notes);
    }
    rows.sort_by(|a, b| {
        (&a.name, a.group.as_ref().map(|g| g.cluster)).cmp(&(&b.name, b.group.as_ref().map(|g| g.cluster)))
    });
    let twice = ambiguous_names(&rows);
    if a.json {
        let clusters: Vec<Value> = rows.iter().map(|r| compat::json("clusters", as_json(r))).collect();
        println!(
            "{}",
            json!({"clusters": clusters, "ambiguous": twice.iter().map(|t| &t.0).collect::<Vec<_>>(), "notes": notes})
        );
    } else {
        print(&rows, a.name.is_some());
        notes.iter().for_each(|n| eprintln!("pstorage: {n}"));
        twice.iter().for_each(|t| eprintln!("pstorage: {}", t.1));
        if let (Some(name), []) = (&a.name, &rows[..]) {
            eprintln!(
                "pstorage: cluster `{name}` not found; check the name, or specify a running metadata server \
                 with -b ADDR[:PORT]"
            );
        }
        for r in rows.iter().filter(|r| r.group.is_none() && r.addresses.is_empty()) {
            eprintln!(
                "pstorage: cluster `{0}` is listed but has no metadata server addresses; add SRV records for \
                 `_pstorage._tcp.{0}`, or specify a server with -b ADDR[:PORT]",
                r.name
            );
        }
        for r in rows.iter().filter(|r| r.group.is_none() && !r.addresses.is_empty()) {
            let at: Vec<String> = r.addresses.iter().map(SocketAddr::to_string).collect();
            eprintln!(
                "pstorage: cluster `{}` was found, but no metadata server responds at {}; start one, or \
                 specify a running one with -b ADDR[:PORT]",
                r.name,
                at.join(", ")
            );
        }
    }
    let led = |r: &Row| r.group.as_ref().is_some_and(|g| g.leader.is_some() || g.needs_auth);
    let good = if a.name.is_some() { rows.len() == 1 && led(&rows[0]) } else { rows.iter().any(led) };
    Ok(if good { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Runs all enabled discovery methods concurrently. Returns the candidates and any diagnostic notes.
fn collect_candidates(at: &ClusterSpec, only: Option<&str>, until: Instant) -> Result<(Candidates, Vec<String>)> {
    let mut names = Candidates::new();
    let mut add = |by: &'static str, c: Candidate| {
        if only.is_some_and(|o| o != c.name) || (names.len() >= CLUSTERS_MAX && !names.contains_key(&c.name)) {
            return;
        }
        let n = names.entry(c.name).or_default();
        n.found_by.insert(by);
        for a in c.addresses {
            if !n.addresses.contains(&a) {
                n.addresses.push(a);
            }
        }
    };
    if let (false, Some(name)) = (at.bootstrap.is_empty(), only) {
        add("-b", Candidate { name: name.into(), addresses: parse_bootstrap(&at.bootstrap)? });
        return Ok((names, vec![]));
    }
    let (sender, receiver) = channel();
    if at.methods.contains(&DiscoveryMethod::Dns) {
        let (only, sender) = (only.map(str::to_owned), sender.clone());
        std::thread::Builder::new().name("dns".into()).spawn(move || query_dns(only.as_deref(), until, &sender))?;
    }
    if at.methods.contains(&DiscoveryMethod::Zeroconf) {
        let sender = sender.clone();
        let until = until.min(Instant::now() + ZEROCONF_TIMEOUT);
        std::thread::Builder::new().name("zeroconf".into()).spawn(move || {
            // The receiver is dropped once the search has timed out.
            let _ = sender.send(match zeroconf::browse(until, |_| false) {
                Ok(all) => ("multicast", all, vec![]),
                Err(e) => ("multicast", vec![], vec![e]),
            });
        })?;
    }
    drop(sender);
    if at.methods.contains(&DiscoveryMethod::List) {
        for name in configured_clusters() {
            if only.is_some_and(|o| o != name) {
                continue;
            }
            let addresses = bootstrap_list(&name);
            if !addresses.is_empty() {
                add("list", Candidate { name: name.clone(), addresses });
            }
            if let Some(k) = known::read(&name) {
                add("cache", Candidate { name, addresses: k.mds });
            }
        }
    }
    let mut notes = vec![];
    // Wait slightly beyond the deadline that each method was given.
    while let Ok((by, clues, new_notes)) =
        receiver.recv_timeout((until + GRACE_PERIOD).saturating_duration_since(Instant::now()))
    {
        clues.into_iter().for_each(|c| add(by, c));
        notes.extend(new_notes);
    }
    Ok((names, notes))
}
const GRACE_PERIOD: Duration = Duration::from_millis(200);

fn query_dns(only: Option<&str>, until: Instant, sender: &Sender<(&'static str, Vec<Candidate>, Vec<String>)>) {
    let conf = find::dns_config();
    let r = Resolver::new(&conf, until);
    let found = only.map_or_else(|| search::list(&r), |name| search::find(&r, name));
    let mut notes: Vec<String> = found.errors.iter().map(ToString::to_string).collect();
    if conf.domains.is_empty() {
        notes.push("DNS: /etc/resolv.conf has no `search` domain".into());
    }
    let _ = sender.send(("DNS", found.candidates, notes));
}

/// Returns the clusters that have a bootstrap list or cached addresses on this host.
fn configured_clusters() -> BTreeSet<String> {
    let all = config_dirs().into_iter().filter_map(|d| std::fs::read_dir(d.join("clusters")).ok()).flatten().flatten();
    let names = all.filter(|e| e.path().join(BOOTSTRAP_LIST).exists() || e.path().join(known::FILE).exists());
    names.filter_map(|e| e.file_name().into_string().ok()).filter(|n| discovery::is_valid_cluster_name(n)).collect()
}

/// Probes each candidate's addresses and appends the results to `rows`. Returns the clusters whose servers replied with
/// a different name than expected.
fn probe_candidates(
    names: &Candidates,
    until: Instant,
    identity: ProbeIdentity,
    rows: &mut Vec<Row>,
    notes: &mut Vec<String>,
) -> Candidates {
    let mut others = Candidates::new();
    let mut open: Vec<_> = names.iter().collect();
    while !open.is_empty() {
        let mut count = 0;
        let now = open.iter().take_while(|(_, n)| {
            count += n.addresses.len();
            count <= MAX_CONCURRENT_PROBES || count == n.addresses.len()
        });
        let now: Vec<_> = open.drain(..now.count().max(1)).collect();
        let asked: Vec<_> =
            now.into_iter().map(|(name, n)| (name, n, probe_all(name, &n.addresses, identity))).collect();
        for (name, n, answers) in asked {
            let mut groups: Vec<ClusterInfo> = vec![];
            let mut mismatch = false;
            while let Ok((at, answer)) = answers.recv_timeout(until.saturating_duration_since(Instant::now())) {
                match answer {
                    Ok(g) => match groups.iter_mut().find(|k| k.cluster == g.cluster) {
                        Some(k) => k.leader = k.leader.or(g.leader),
                        None => groups.push(g),
                    },
                    Err(e) => {
                        if let Some(real) = e.downcast_ref::<Rejected>().and_then(|s| s.name.clone()) {
                            mismatch = true;
                            let o = others.entry(real).or_default();
                            o.found_by.extend(&n.found_by);
                            o.addresses.push(at);
                            notes.push(format!("{at} is listed for cluster `{name}`: {e}"));
                        }
                    }
                }
            }
            let row =
                |group| Row { name: name.clone(), found_by: n.found_by.clone(), addresses: n.addresses.clone(), group };
            if groups.is_empty() && !mismatch {
                rows.push(row(None));
            }
            rows.extend(groups.into_iter().map(|g| row(Some(g))));
        }
    }
    others
}

/// Returns each name that several clusters share, with an error message.
fn ambiguous_names(rows: &[Row]) -> Vec<(String, String)> {
    let mut by_name: BTreeMap<&str, Vec<ClusterInfo>> = BTreeMap::new();
    for r in rows {
        by_name.entry(&r.name).or_default().extend(r.group.clone());
    }
    let several = by_name.into_iter().filter(|(_, g)| g.len() > 1);
    several.map(|(name, groups)| (name.to_owned(), ambiguous(name, &groups).to_string())).collect()
}

fn leader(g: &ClusterInfo) -> Option<(u32, SocketAddr)> {
    g.peer_addresses().into_iter().find(|m| Some(m.0) == g.leader).map(|(m, a)| (m.0, a))
}
fn as_json(r: &Row) -> Value {
    let server = |(id, a): (u32, SocketAddr)| json!({"id": id, "address": a.to_string()});
    let mds =
        r.group.as_ref().map(|g| g.peer_addresses().into_iter().map(|(m, a)| server((m.0, a))).collect::<Vec<_>>());
    json!({
        "name": r.name,
        "id": r.group.as_ref().map(|g| format!("{:032x}", g.cluster.0)),
        "auth_required": r.group.as_ref().is_some_and(|g| g.needs_auth),
        "leader": r.group.as_ref().and_then(leader).map(server),
        "mds": mds,
        "sources": r.found_by,
        "addresses": r.addresses.iter().map(SocketAddr::to_string).collect::<Vec<_>>(),
    })
}
fn print(rows: &[Row], whole: bool) {
    if rows.is_empty() {
        return println!("no clusters found");
    }
    let wide = rows.iter().map(|r| r.name.len()).max().unwrap_or(0).max(7);
    println!("{:<wide$}  {:<32}  {:<28}  found by", "cluster", "id", "leader");
    for r in rows {
        let by: Vec<&str> = r.found_by.iter().copied().collect();
        let id = r.group.as_ref().map_or("-".into(), |g| format!("{:032x}", g.cluster.0));
        let lead = match r.group.as_ref().map(leader) {
            _ if r.group.as_ref().is_some_and(|g| g.needs_auth) => "needs authentication".into(),
            None => "not responding".into(),
            Some(None) => "no leader".into(),
            Some(Some((m, a))) => format!("{m} at {a}"),
        };
        println!("{:<wide$}  {id:<32}  {lead:<28}  {}", r.name, by.join(", "));
        if let Some(g) = r.group.as_ref().filter(|_| whole) {
            let all: Vec<String> = g.peer_addresses().iter().map(|(m, a)| format!("{m} at {a}")).collect();
            println!("{:<wide$}  metadata servers {}", "", all.join(", "));
        }
    }
}
