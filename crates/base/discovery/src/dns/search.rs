//! The DNS queries that find one cluster or list all clusters.

use super::message::{Data, RecordType, Server, cluster_names};
use super::resolver::Resolver;
use super::{DnsError, QueryError};
use crate::{CLUSTERS_MAX, Candidate, SERVERS_MAX, distinct};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// The clusters that a search found, and the errors that it encountered.
#[derive(Clone, Debug, Default)]
pub struct Found {
    /// One entry per cluster and zone. The same name can occur in two zones.
    pub candidates: Vec<Candidate>,
    /// In the order in which they occurred.
    pub errors: Vec<QueryError>,
}

/// A cache of resolved host names.
#[derive(Default)]
struct Hosts(BTreeMap<String, Vec<IpAddr>>);

/// Finds one cluster, in the first search domain where it has a metadata server with an address.
pub fn find(r: &Resolver<'_>, cluster: &str) -> Found {
    let mut found = Found::default();
    let mut hosts = Hosts::default();
    for domain in &r.conf.domains {
        let addresses = resolve_cluster(r, cluster, domain, &mut hosts, &mut found.errors);
        if !addresses.is_empty() {
            found.candidates.push(Candidate { name: cluster.into(), addresses });
            break;
        }
    }
    found
}

/// Lists all clusters: those named in TXT records, and those with SRV records in zones that allow a transfer.
pub fn list(r: &Resolver<'_>) -> Found {
    let mut found = Found::default();
    let mut hosts = Hosts::default();
    for domain in &r.conf.domains {
        let names = listed_clusters(r, domain, &mut found.errors);
        for name in &names {
            let addresses = resolve_cluster(r, name, domain, &mut hosts, &mut found.errors);
            found.candidates.push(Candidate { name: name.clone(), addresses });
        }
        // The transfer comes last, because it may use all the remaining time.
        let zone = transfer(r, domain, &mut found.errors);
        for (name, set) in zone {
            if names.contains(&name) || found.candidates.len() >= CLUSTERS_MAX {
                continue;
            }
            let addresses = hosts.resolve(r, set.into_iter().collect(), &mut found.errors);
            found.candidates.push(Candidate { name, addresses });
        }
    }
    found
}

fn listed_clusters(r: &Resolver<'_>, domain: &str, errors: &mut Vec<QueryError>) -> BTreeSet<String> {
    match r.query(&format!("pstorage_clusters.{domain}"), RecordType::Txt) {
        Ok(found) => {
            let strings = found.iter().flat_map(|d| if let Data::Text(t) = d { t.as_slice() } else { &[] });
            cluster_names(strings.map(Vec::as_slice)).into_iter().take(CLUSTERS_MAX).collect()
        }
        Err(t) => {
            errors.push(t);
            BTreeSet::new()
        }
    }
}

fn resolve_cluster(
    r: &Resolver<'_>,
    cluster: &str,
    domain: &str,
    hosts: &mut Hosts,
    errors: &mut Vec<QueryError>,
) -> Vec<SocketAddr> {
    match r.query(&format!("_pstorage._tcp.{cluster}.{domain}"), RecordType::Srv) {
        Ok(found) => {
            let server = |d| if let Data::Server(s) = d { Some(s) } else { None };
            hosts.resolve(r, found.into_iter().filter_map(server).collect(), errors)
        }
        Err(t) => {
            errors.push(t);
            Vec::new()
        }
    }
}

/// Requests a zone transfer from the configured servers, and then from the zone's authoritative servers.
fn transfer(r: &Resolver<'_>, domain: &str, errors: &mut Vec<QueryError>) -> BTreeMap<String, BTreeSet<Server>> {
    let mut first = None;
    let mut try_all = |servers: &[SocketAddr]| {
        for s in servers {
            let (zone, trouble) = r.transfer(*s, domain);
            first = first.take().or(trouble.clone());
            if trouble.is_none() || !zone.clusters.is_empty() {
                return Some(zone.clusters);
            }
        }
        None
    };
    let all = try_all(&r.conf.servers).or_else(|| {
        let names = r.query(domain, RecordType::Ns).ok()?;
        let names = names.into_iter().filter_map(|d| if let Data::Name(n) = d { Some(n) } else { None }).take(3);
        let mut holders = Vec::new();
        for n in names {
            holders.extend(resolve_host(r, &n, &mut Vec::new()).into_iter().map(|ip| SocketAddr::new(ip, 53)));
        }
        holders.retain(|h| !r.conf.servers.contains(h));
        try_all(&holders)
    });
    errors.extend(first);
    all.unwrap_or_default()
}

impl Hosts {
    /// Resolves a set of SRV records, ordered by lowest priority and then highest weight.
    fn resolve(&mut self, r: &Resolver<'_>, mut set: Vec<Server>, errors: &mut Vec<QueryError>) -> Vec<SocketAddr> {
        set.sort_by(|a, b| (a.priority, Reverse(a.weight), a).cmp(&(b.priority, Reverse(b.weight), b)));
        let mut out = Vec::new();
        for s in set.into_iter().take(SERVERS_MAX) {
            // A target of "." means that the service is not available (RFC 2782).
            if s.target.is_empty() || s.port == 0 {
                continue;
            }
            let ips = self.0.entry(s.target.clone()).or_insert_with(|| resolve_host(r, &s.target, errors));
            out.extend(ips.iter().map(|ip| SocketAddr::new(*ip, s.port)));
        }
        distinct(out, SERVERS_MAX)
    }
}

fn resolve_host(r: &Resolver<'_>, host: &str, errors: &mut Vec<QueryError>) -> Vec<IpAddr> {
    let mut out = Vec::new();
    let mut wrong = Vec::new();
    for kind in [RecordType::A, RecordType::Aaaa] {
        match r.query(host, kind) {
            Ok(found) => {
                out.extend(found.into_iter().filter_map(|d| if let Data::Address(a) = d { Some(a) } else { None }))
            }
            Err(t) => wrong.push(t),
        }
        if matches!(wrong.last(), Some(QueryError { error: DnsError::NoName | DnsError::Alias(_), .. })) {
            break;
        }
    }
    // Most hosts have only one address family, so report an error only if both queries found nothing.
    if out.is_empty() {
        errors.extend(wrong.into_iter().next());
    }
    distinct(out, 8)
}
