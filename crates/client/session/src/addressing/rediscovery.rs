//! Looks for the cluster again while no leader replies, because all its metadata servers may have new addresses.

use crate::cluster::ClusterSpec;
use crate::link::Link;
use crate::probe::{ClusterInfo, ProbeIdentity};
use crate::{find, keys};
use client::Client;
use host::node::Effects;
use net::Loop;
use std::thread::JoinHandle;
use std::time::Duration;
use types::{ClusterId, MdsId, Nanos};

/// Names a file with a JSON list of further addresses, in the syntax of `-b`. It is read at each search.
pub const SERVERS_VARIABLE: &str = "PSTORAGE_SERVERS_FILE";
/// The silence after which the first search starts, and the least time between two.
const INTERVAL: Nanos = Nanos::from_secs(5);

pub struct Rediscovery {
    at: ClusterSpec,
    cluster: ClusterId,
    /// Discovery blocks, so it runs in a thread.
    search: Option<JoinHandle<Option<ClusterInfo>>>,
    next_search: Nanos,
}

impl Rediscovery {
    pub fn new(at: &ClusterSpec, cluster: ClusterId) -> Rediscovery {
        Rediscovery { at: at.clone(), cluster, search: None, next_search: Nanos::ZERO }
    }

    /// `silence` is the time since a leader has replied. `add` tells the loop's node about the servers that were found.
    pub fn tick<N: host::node::Node>(
        &mut self,
        event_loop: &mut Loop<N>,
        silence: Nanos,
        add: fn(&mut N, Vec<(MdsId, String)>, &mut Effects),
    ) {
        let found = self.search.take_if(|search| search.is_finished()).and_then(|search| search.join().ok()?);
        if silence < INTERVAL {
            return;
        }
        if let Some(found) = found {
            let (mut fx, servers) = (Effects::default(), found.mds.iter().map(|(id, at)| (*id, at.to_string())));
            add(event_loop.node_mut(), servers.collect(), &mut fx);
            event_loop.learn_addresses(&found.address_book);
            event_loop.apply(fx);
        }
        if self.search.is_none() && event_loop.now() >= self.next_search {
            let (at, cluster) = (self.at.clone(), self.cluster);
            self.search = std::thread::Builder::new().name("discovery".into()).spawn(move || search(&at, cluster)).ok();
            self.next_search = event_loop.now() + INTERVAL;
        }
    }
}

fn search(at: &ClusterSpec, cluster: ClusterId) -> Option<ClusterInfo> {
    let id = at.name().and_then(keys::client_id).ok()?;
    let listed = listed_servers().map(|bootstrap| ClusterSpec { bootstrap, ..at.clone() });
    let all = listed.iter().chain([at]);
    let mut found = all.filter_map(|at| find::find(at, ProbeIdentity::with_key(id), Duration::ZERO).ok());
    // A server that knows no leader may have a stale list.
    found.find(|found| found.cluster == cluster && found.leader.is_some())
}

fn listed_servers() -> Option<Vec<String>> {
    let text = std::fs::read(std::env::var_os(SERVERS_VARIABLE)?).ok()?;
    serde_json::from_slice(&text).ok().filter(|all: &Vec<String>| !all.is_empty())
}

/// The rediscovery of a long-running storage client.
pub struct ClientRediscovery {
    rediscovery: Rediscovery,
    detached_since: Option<Nanos>,
}

impl ClientRediscovery {
    pub fn of(link: &Link) -> ClientRediscovery {
        ClientRediscovery { rediscovery: Rediscovery::new(&link.at, link.cluster), detached_since: None }
    }

    pub fn tick(&mut self, event_loop: &mut Loop<Client>) {
        if event_loop.node().attached() {
            // A search that is still running would deliver an old result in the next outage.
            (self.detached_since, self.rediscovery.search) = (None, None);
            return;
        }
        let now = event_loop.now();
        let silence = now.since(*self.detached_since.get_or_insert(now));
        self.rediscovery.tick(event_loop, silence, Client::add_metadata_servers);
    }
}
