//! Finds the reachable clusters, how each was found, and its leader.

use anyhow::{Result, bail};
use discovery::dns::resolver::Resolver;
use discovery::dns::search;
use discovery::{CLUSTERS_MAX, Candidate, zeroconf};
use session::cluster::{BOOTSTRAP_LIST, ClusterSpec, bootstrap_list, check_name, config_dirs, parse_bootstrap};
use session::find::{self, DiscoveryMethod, ZEROCONF_TIMEOUT};
use session::known;
use session::probe::{ClusterInfo, ProbeIdentity, Rejected, ambiguous, probe_all};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};
use types::Incarnation;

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
pub struct Found {
    pub name: String,
    /// The names of the discovery methods.
    pub found_by: BTreeSet<&'static str>,
    pub addresses: Vec<SocketAddr>,
    /// `None` if no server replied.
    pub group: Option<ClusterInfo>,
}

/// The result of a search.
pub struct Discovery {
    /// Ordered by name and id.
    pub clusters: Vec<Found>,
    /// Each name that several clusters share, with an error message.
    pub ambiguous: Vec<(String, String)>,
    /// Failures of discovery methods, and addresses that are listed under a wrong name.
    pub notes: Vec<String>,
}

/// Searches for all clusters, or for the one named `only`. `timeout` should be at least a second.
pub fn discover(at: &ClusterSpec, only: Option<&str>, timeout: Duration) -> Result<Discovery> {
    only.map_or(Ok(()), check_name)?;
    if only.is_none() && !at.bootstrap.is_empty() {
        bail!("-b applies to a single cluster; give its name too, as in `pstorage -b ADDR discover NAME`");
    }
    let until = Instant::now() + timeout;
    let (mut names, mut notes) = collect_candidates(at, only, until - REPLY_TIMEOUT)?;
    let identity = ProbeIdentity::with_key(Incarnation(host::random::nonzero_u64()?));
    let mut rows = vec![];
    let others = probe_candidates(&names, until, identity, &mut rows, &mut notes);
    if only.is_none() {
        // DNS is case-insensitive, so retry with the exact names that the servers reported.
        names = others.into_iter().filter(|(n, _)| !names.contains_key(n)).collect();
        probe_candidates(&names, Instant::now() + REPLY_TIMEOUT, identity, &mut rows, &mut notes);
    }
    rows.sort_by(|a, b| {
        (&a.name, a.group.as_ref().map(|g| g.cluster)).cmp(&(&b.name, b.group.as_ref().map(|g| g.cluster)))
    });
    Ok(Discovery { ambiguous: ambiguous_names(&rows), clusters: rows, notes })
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
    rows: &mut Vec<Found>,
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
            let row = |group| Found {
                name: name.clone(),
                found_by: n.found_by.clone(),
                addresses: n.addresses.clone(),
                group,
            };
            if groups.is_empty() && !mismatch {
                rows.push(row(None));
            }
            rows.extend(groups.into_iter().map(|g| row(Some(g))));
        }
    }
    others
}

/// Returns each name that several clusters share, with an error message.
fn ambiguous_names(rows: &[Found]) -> Vec<(String, String)> {
    let mut by_name: BTreeMap<&str, Vec<ClusterInfo>> = BTreeMap::new();
    for r in rows {
        by_name.entry(&r.name).or_default().extend(r.group.clone());
    }
    let several = by_name.into_iter().filter(|(_, g)| g.len() > 1);
    several.map(|(name, groups)| (name.to_owned(), ambiguous(name, &groups).to_string())).collect()
}
