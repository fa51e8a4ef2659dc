//! Sets up this pod's node, and keeps its servers running.

mod disks;
mod enrolment;

use crate::logs::Repeats;
use crate::objects::{Node, STOP_SERVERS};
use crate::plan::readiness;
use crate::pod::Context;
use crate::release::Release;
use anyhow::{Context as _, Result, bail, ensure};
use disks::Disks;
use enrolment::Enrolment;
use host_setup::container::{ContainerHost, write_setting};
use manage::hosts::{HostState, Topology, Watcher};
use std::net::{IpAddr, UdpSocket};
use std::time::{Duration, Instant};

const BUSY_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// How often a ready pod reads its node and the release's objects.
const REFRESH_INTERVAL: Duration = Duration::from_secs(20);
/// An election takes much less.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(15);
/// The leader's counts lag behind the return of a server, so one good report does not make a pod ready.
const READY_AFTER: Duration = Duration::from_secs(2);
/// A host that an administrator has removed waits this long for its pod to be deleted, before it joins again.
const REJOIN_DELAY: Duration = Duration::from_secs(3600);
/// This file repeats the annotation, because the servers start before the node has been read.
const STOP_FILE: &str = "stopped";

/// What a step is waiting for. Unlike an error, that gets no event.
type Waiting = Option<String>;

pub struct Member<'a> {
    cx: &'a Context,
    release: Release,
    enrolment: Enrolment<'a>,
    disks: Disks,
    watcher: Option<Watcher>,
    last_contact: Instant,
    refreshed: Option<Instant>,
    caught_up_since: Option<Instant>,
    /// When this pod last found the host set up. Only its removal from the cluster undoes that.
    last_set_up: Option<Instant>,
    /// The processes have been started while the cluster still had old addresses.
    needs_restart: bool,
    /// It saves most steps the processes that examine the servers.
    are_servers_responding: bool,
}

/// Returns the address for this node's servers.
fn storage_address(cx: &Context) -> Result<IpAddr> {
    let Some(network) = cx.options.network else { return Ok(cx.options.address) };
    let all = nix::ifaddrs::getifaddrs()
        .context("failed to list this node's addresses")?
        .filter_map(|interface| interface.address);
    let all =
        all.filter_map(|a| a.as_sockaddr_in().map(|a| a.ip().into()).or(a.as_sockaddr_in6().map(|a| a.ip().into())));
    // A floating address follows the interface's own.
    let found = all.into_iter().find(|address: &IpAddr| network.contains(address));
    found.with_context(|| format!("this node has no address in {network}; configure one, or correct `storage.network`"))
}

/// The error of a refused key suggests the commands of a host, which this pod does not need.
fn describe_wait(error: &manage::Error) -> String {
    match error.is_key_refused() {
        true => {
            "the cluster refuses this node's key, so the node joins again; if that lasts, compare the nodes' clocks"
                .into()
        }
        false => format!("waiting for the cluster: {error:#}"),
    }
}

impl<'a> Member<'a> {
    pub fn new(cx: &'a Context, release: Release) -> Member<'a> {
        Member {
            cx,
            release,
            enrolment: Enrolment::new(cx),
            disks: Disks::new(cx),
            watcher: None,
            last_contact: Instant::now(),
            refreshed: None,
            caught_up_since: None,
            last_set_up: None,
            needs_restart: false,
            are_servers_responding: false,
        }
    }

    pub fn run(mut self) {
        let mut repeats = Repeats::default();
        while !self.cx.is_stopping() {
            let mut errors = Vec::new();
            let waiting = self.step(&mut errors).unwrap_or_else(|e| {
                errors.push(e);
                None
            });
            if self.cx.is_stopping() {
                return;
            }
            let errors = Vec::from_iter(errors.iter().map(|e| format!("{e:#}")));
            errors.iter().for_each(|error| self.release.warn(&self.cx.node, "StorageProblem", error));
            let is_idle = self.cx.health.get().is_ready || !errors.is_empty();
            repeats.log(errors.into_iter().chain(waiting).collect());
            std::thread::sleep(if is_idle { IDLE_INTERVAL } else { BUSY_INTERVAL });
        }
    }

    /// `errors` gets the failures that do not keep the step from going on.
    fn step(&mut self, errors: &mut Vec<anyhow::Error>) -> Result<Waiting> {
        let cx = self.cx;
        errors.extend(write_setting("keep_free", &cx.options.keep_free.to_string()).err());
        let Some(mut host) = cx.host()?.filter(|_| !self.enrolment.is_initializing()) else {
            return self.set_up();
        };
        self.last_set_up = Some(Instant::now());
        ensure!(
            host.config.cluster == cx.at.name()?,
            "the data directory belongs to cluster `{}`; set `cluster` to that name, or choose another `storage.dataDir`",
            host.config.cluster
        );
        let is_stopped = cx.data_dir.join(STOP_FILE).exists();
        let is_due = !cx.health.get().is_ready || self.refreshed.is_none_or(|time| time.elapsed() >= REFRESH_INTERVAL);
        if !is_stopped && (!std::mem::take(&mut self.are_servers_responding) || is_due) {
            errors.extend(self.follow_network(&mut host).err());
            errors.extend(host.start().err());
        }
        if is_due {
            self.refreshed = Some(Instant::now());
            errors.extend(
                self.follow_node(Some(&host)).and_then(|_| self.enrolment.refresh(&mut self.release, &host)).err(),
            );
        }
        if is_stopped {
            *cx.health.get() = Default::default();
            return Ok(Some(format!("the servers stay stopped until the node's annotation {STOP_SERVERS} is removed")));
        }
        match self.poll() {
            Ok(topology) => self.serve(&host, &topology, errors),
            Err(e) => self.regain_contact(&host, &e).map(|()| Some(describe_wait(&e))),
        }
    }

    fn set_up(&mut self) -> Result<Waiting> {
        *self.cx.health.get() = Default::default();
        if self.last_set_up.is_some_and(|time| time.elapsed() < REJOIN_DELAY) {
            bail!(
                "this host has been removed from the cluster, and joins again in an hour; exclude its node with \
                 `storage.nodeSelector`, or delete its storage pod to let it join now"
            );
        }
        let node = self.follow_node(None)?;
        let waiting = self.enrolment.set_up(&mut self.release, node.location().is_some());
        (self.watcher, self.disks, self.last_contact) = (None, Disks::new(self.cx), Instant::now());
        waiting
    }

    fn follow_network(&self, host: &mut ContainerHost) -> Result<()> {
        let (address, port) = (storage_address(self.cx)?, host.config.mds_address().port());
        // Just after a boot, Kubernetes can still have the node's old address.
        if address != host.config.address && UdpSocket::bind((address, 0)).is_ok() {
            host.move_to(address)?;
        }
        ensure!(
            port == self.cx.options.port,
            "this node has joined with port {port}, and keeps it; set `storage.port` back"
        );
        Ok(())
    }

    /// Applies the node's zone and annotations.
    fn follow_node(&mut self, host: Option<&ContainerHost>) -> Result<Node> {
        let (cx, stop_file) = (self.cx, self.cx.data_dir.join(STOP_FILE));
        let node = self.release.node(&cx.node)?;
        if !node.metadata.has_flag(STOP_SERVERS) {
            _ = std::fs::remove_file(stop_file);
        } else if let Some(host) = host.filter(|_| !stop_file.exists()) {
            host.stop().and_then(|()| write_setting(STOP_FILE, STOP_SERVERS))?;
            self.release.announce(
                &cx.node,
                "StorageStopped",
                "The servers have stopped, as the node's annotation demands.",
            );
        }
        if let Some(location) = node.location()
            && write_setting("location", &location)?
            && host.is_some()
        {
            let name = &self.release.name;
            let message = format!(
                "The location is now {location}. To apply it, run `kubectl rollout restart ds/{name}-storage`."
            );
            self.release.announce(&cx.node, "StorageLocationChanged", &message);
        }
        Ok(node)
    }

    fn poll(&mut self) -> manage::Result<Topology> {
        let mut watcher = self.watcher.take().map_or_else(|| self.cx.cluster.hosts().watch(), Ok)?;
        watcher.poll().inspect(|_| self.watcher = Some(watcher))
    }

    /// The metadata servers may have new addresses, or this host may have been replaced while it was down.
    fn regain_contact(&mut self, host: &ContainerHost, error: &manage::Error) -> Result<()> {
        self.caught_up_since = None;
        if self.last_contact.elapsed() < CONTACT_TIMEOUT {
            return Ok(());
        }
        self.cx.health.get().has_contact = false;
        if host.learn_addresses(&self.enrolment.metadata_servers(&self.release)?)? {
            tracing::info!("restarting the servers, because metadata servers have new addresses");
            self.needs_restart = true;
            return host.stop();
        }
        if self.enrolment.rejoin(&mut self.release, host, error.is_key_refused())? {
            (self.disks, self.last_contact) = (Disks::new(self.cx), Instant::now());
        }
        Ok(())
    }

    fn serve(&mut self, host: &ContainerHost, topology: &Topology, errors: &mut Vec<anyhow::Error>) -> Result<Waiting> {
        let (cx, own) = (self.cx, topology.host(&host.config.name));
        self.last_contact = Instant::now();
        self.are_servers_responding = own.is_some_and(|own| own.state() == HostState::Up);
        self.enrolment.withdraw_request();
        cx.health.get().has_contact = self.enrolment.is_in_release();
        if own.is_some_and(|own| own.is_leaving()) {
            return Ok(Some("this host is being removed from the cluster".into()));
        }
        host.update_record(&cx.cluster, topology)?;
        if std::mem::take(&mut self.needs_restart) {
            return host.restart_clients().map(|()| None);
        }
        self.disks.update(cx, host, topology, &mut self.release, errors)?;
        let in_use = self.disks.in_use(cx, topology);
        if cx.health.get().disks != in_use {
            cx.health.get().disks = in_use;
            self.refreshed = None;
        }
        // The servers must not depend on Kubernetes, so the warnings wait if it is unreachable.
        if self.disks.is_unquestioned()
            && let Ok(data_dir) = self.enrolment.data_dir_on_node(&self.release)
        {
            self.disks.question(cx, &data_dir, &mut self.release);
        }
        if cx.health.get().is_ready {
            return Ok(None);
        }
        let obstacle = if !self.enrolment.is_in_release() {
            Some("waiting for the release to adopt this node's cluster")
        } else if !own.is_some_and(|own| own.mds.iter().all(|server| topology.has_caught_up(server))) {
            Some("waiting for this node's metadata server to catch up")
        } else {
            readiness::obstacle(&topology.report, &Vec::from_iter(own.iter().flat_map(|own| &own.cs).map(|cs| cs.id)))
        };
        self.caught_up_since = obstacle.is_none().then(|| self.caught_up_since.unwrap_or_else(Instant::now));
        if self.caught_up_since.is_some_and(|since| since.elapsed() >= READY_AFTER) {
            tracing::info!("this node is ready");
            cx.health.get().is_ready = true;
        }
        Ok(obstacle.map(String::from))
    }
}
