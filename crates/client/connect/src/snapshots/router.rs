//! Routes a gateway's calls to the current server of each store. A thread finds the servers, because that blocks.

use super::channel::{Channel, Delivery};
use super::devices::Devices;
use super::registry::{self, Location};
use crate::cluster::ClusterSpec;
use crate::leader::Leader;
use crate::link::Link;
use anyhow::Result;
use csnap::Client;
use csnap::protocol::Message;
use csnap_store::StoreId;
use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

/// A server answers each writer and reader once per second. After this time, the cluster is asked whether it has a successor.
const SILENCE: Duration = Duration::from_millis(1500);
const LOOKUP_INTERVAL: Duration = Duration::from_millis(50);
/// The interval once the store has been without a server for a while.
const SLOW_LOOKUP_INTERVAL: Duration = Duration::from_millis(500);
const SLOW_AFTER: Duration = Duration::from_secs(15);
/// A store is removed after its origin's marks. By this time those have been read again.
const MISSING_TIMEOUT: Duration = Duration::from_secs(3);
const IDLE_WAIT: Duration = Duration::from_millis(250);

struct Route {
    /// `None` while calls cannot be sent.
    server: Option<u64>,
    /// The time of the last answer, or of the first call.
    heard: Instant,
    /// `None` during a lookup.
    next_lookup: Option<Instant>,
    /// Selects the server's address.
    failures: usize,
    missing_since: Option<Instant>,
    logged: String,
}

pub(crate) struct Router {
    channel: Channel,
    routes: BTreeMap<StoreId, Route>,
    lookups: Sender<StoreId>,
    locations: Receiver<(StoreId, Location)>,
}

impl Router {
    pub fn start(link: &Link) -> Result<Router> {
        // The link's id is the one that a server has the cluster fence.
        let channel_to_servers = Channel::open(link.at.name()?, link.cluster, link.me, Vec::new())?;
        let ((lookups, queue), (results, locations)) = (channel(), channel());
        let (at, waker) = (link.at.clone(), channel_to_servers.waker());
        std::thread::Builder::new().name("snapshot-locator".into()).spawn(move || {
            let mut leader = None;
            for store in queue {
                let location = locate(&at, &mut leader, store).unwrap_or_else(|e| Location::Unserved(format!("{e:#}")));
                _ = results.send((store, location));
                waker.wake();
            }
        })?;
        Ok(Router { channel: channel_to_servers, routes: BTreeMap::new(), lookups, locations })
    }

    /// Returns the longest time until the next call.
    pub fn exchange(&mut self, client: &mut Client<Devices>) -> io::Result<Duration> {
        let now = Instant::now();
        for delivery in self.channel.receive(Duration::ZERO)? {
            let (Delivery::Message(peer, _) | Delivery::Broken(peer)) = delivery;
            let Some((store, route)) = self.routes.iter_mut().find(|(_, route)| route.server == Some(peer)) else {
                continue;
            };
            match delivery {
                Delivery::Message(_, Message::Answer(answer)) => {
                    route.heard = now;
                    route.logged.clear();
                    client.on_answer(*store, answer);
                }
                Delivery::Message(..) => {}
                Delivery::Broken(_) => (route.server, route.failures) = (None, route.failures + 1),
            }
        }
        while let Ok((store, location)) = self.locations.try_recv() {
            self.on_located(client, now, store, location);
        }
        client.advance();
        let (awaited, mut wait): (Vec<StoreId>, _) = (client.awaited_stores().collect(), IDLE_WAIT);
        self.routes.iter_mut().filter(|(store, _)| !awaited.contains(store)).for_each(|(_, route)| route.heard = now);
        for store in awaited {
            let (next_lookup, logged) = (Some(now), String::new());
            let new = Route { server: None, heard: now, next_lookup, failures: 0, missing_since: None, logged };
            let route = self.routes.entry(store).or_insert(new);
            if route.server.is_none() || now >= route.heard + SILENCE {
                wait = LOOKUP_INTERVAL;
                if route.next_lookup.take_if(|due| *due <= now).is_some() {
                    _ = self.lookups.send(store);
                }
            }
        }
        for call in client.take_calls(host::clock::now()) {
            if let Some(server) = self.routes.get(&call.store).and_then(|route| route.server) {
                self.channel.send(server, &Message::Call(call));
            }
        }
        self.channel.flush().map(|()| wait)
    }

    fn on_located(&mut self, client: &mut Client<Devices>, now: Instant, store: StoreId, location: Location) {
        let Some(route) = self.routes.get_mut(&store) else { return };
        let is_slow = now >= route.heard + SLOW_AFTER;
        route.next_lookup = Some(now + if is_slow { SLOW_LOOKUP_INTERVAL } else { LOOKUP_INTERVAL });
        route.missing_since = matches!(location, Location::Missing).then(|| route.missing_since.unwrap_or(now));
        match location {
            Location::At { server, addresses } if route.server != Some(server) => {
                route.server = Some(server);
                self.channel.set_address(server, addresses[route.failures % addresses.len()]);
                client.repeat_calls(store);
            }
            Location::Missing if route.missing_since.is_some_and(|since| now >= since + MISSING_TIMEOUT) => {
                client.fail_calls(
                    store,
                    &format!(
                        "the snapshot store {store} has been removed, with its snapshots and the content of its clones"
                    ),
                );
            }
            Location::Unserved(why) if now >= route.heard + SILENCE && why != route.logged => {
                tracing::warn!("waiting for the server of snapshot store {store}: {why}");
                route.logged = why;
            }
            _ => {}
        }
    }
}

impl AsFd for Router {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.channel.as_fd()
    }
}

fn locate(at: &ClusterSpec, leader: &mut Option<Leader>, store: StoreId) -> Result<Location> {
    match leader {
        Some(leader) => registry::locate(leader, store),
        None => registry::locate(leader.insert(Leader::open(at)?), store),
    }
}
