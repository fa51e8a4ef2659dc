//! Reads and edits the HA store of a running cluster.

use crate::present;
use anyhow::{Context, Result, anyhow, bail};
use cib::Severity;
use ha::documents::{Request, Requests, encode};
use ha::status::{Code, Service, State, Status};
use ha::{Situation, View};
use ha_policy::model::{
    self, AgentClass, Cluster, Configuration, Node, PlacementRules, Timestamp, first_value, set_value,
};
use ha_policy::scenario::Simulation;
use session::cluster::{ClusterSpec, own_address, peer_address};
use session::leader::{Leader, require_server_key};
use session::monitor::Connection;
use session::{ensure_as, error_as};
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::time::{Duration, Instant};
use types::NodeId;
use types::plural;
use warning_codes::WarningCode;
use wire::admin::BackupToken;
use wire::coordination::query::{NodeInfo, NodeState};
use wire::ha::{Edit, HaMsg};

pub const POLL_INTERVAL: Duration = Duration::from_millis(20);
const RESEND_INTERVAL: Duration = Duration::from_secs(1);
const EDIT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the agents may take to start their managers after the first configuration.
const MANAGER_TIMEOUT: Duration = Duration::from_secs(15);
/// A manager normally enrols within this time after its node has joined.
const ENROLMENT_TIME_NS: i64 = 5_000_000_000;
/// More would not fit into a node's report.
const INSTANCES_MAX: usize = 1000;

/// Returns a code and a message if the node's agent is online, but its manager no longer takes part. `now` is in nanoseconds
/// since 1970.
pub fn enrolment_warning(view: &View, status: &Status, node: &NodeInfo, now: i64) -> Option<(Code, String)> {
    let name = &node.name;
    let enrolled_by = now - ENROLMENT_TIME_NS;
    let is_offline =
        view.nodes.contains_key(name) && status.nodes.iter().any(|own| own.name == *name && !own.is_online);
    let text = format!(
        "{name} gets no resources although its agent is online: its HA manager is stopped, or waits for a dead mount or a \
         gateway to return after a fence; see the manager's log on that node"
    );
    (node.state == NodeState::Online && node.since < enrolled_by && is_offline)
        .then_some((Code::Cluster(WarningCode::HaNotEnrolled), text))
}

/// Reads a stored configuration, and adds the cluster's nodes to it.
pub fn parse(xml: &str, nodes: &[&str]) -> Result<Configuration, String> {
    let cib::Document { cluster, findings } = cib::read(xml.as_bytes()).map_err(|error| error.to_string())?;
    if let Some(finding) = findings.iter().find(|finding| finding.severity == Severity::Error) {
        return Err(format!("{}; {}", finding.cause, finding.remedy));
    }
    let mut configuration = cluster.configuration;
    ha::add_nodes(&mut configuration, nodes);
    cib::match_fencing_patterns(&mut configuration);
    Ok(configuration)
}

pub struct Store {
    name: String,
    leader: Leader,
    pub view: View,
}

/// The next configuration.
pub struct Draft<'a> {
    pub view: &'a View,
    pub configuration: Configuration,
    pub requests: Requests,
}

impl<'a> Draft<'a> {
    fn new(view: &'a View) -> Draft<'a> {
        // A controller of an older release finishes a change of an attribute before the node has applied it.
        let pending = Vec::from_iter(view.nodes.values().flat_map(|node| view.pending_changes(node)).map(|(id, _)| id));
        let mut requests = view.requests.clone();
        requests.open.retain(|id, _| !view.orders.finished_requests.contains(id) || pending.contains(id));
        Draft { view, configuration: view.configuration.clone(), requests }
    }
}

impl Store {
    pub fn open(at: &ClusterSpec) -> Result<Store> {
        require_server_key(at.name()?)?;
        let mut store = Store { name: at.name()?.into(), leader: Leader::open(at)?, view: View::default() };
        store.refresh()?;
        Ok(store)
    }

    /// Like [`Self::open`], but fails unless the cluster has a readable configuration.
    pub fn open_configured(at: &ClusterSpec) -> Result<Store> {
        let store = Store::open(at)?;
        ensure_as!(
            NotFound,
            store.view.is_configured(),
            "cluster `{}` has no HA configuration; create one with `pstorage ha add` or `pstorage ha import`",
            store.name
        );
        store.view.problem().map_or(Ok(store), |problem| Err(anyhow!(problem)))
    }

    /// Returns whether anything has changed.
    pub fn refresh(&mut self) -> Result<bool> {
        let known = self.view.revision;
        let update = self.leader.call(Connection::serves_ha, |leader| leader.read_ha(known))?;
        self.view.apply(update, parse);
        Ok(self.view.revision != known)
    }

    pub fn status(&self) -> Status {
        Status::new(&self.view, present())
    }

    /// What the HA store does not show about the nodes. Returns codes and messages.
    pub fn node_warnings(&mut self) -> Vec<(Code, String)> {
        let nodes = self.leader.overview().map(|overview| overview.nodes).unwrap_or_default().into_iter();
        let status = self.status();
        let now = host::clock::wall_base().saturating_add_unsigned(host::clock::now().0);
        let warning = |node: NodeInfo| {
            if !node.fenced_by_operator {
                return enrolment_warning(&self.view, &status, &node, now);
            }
            let name = node.name;
            let text = format!(
                "{name} was fenced by an operator or after a failed stop (see `pstorage ha history`); once it is in order, \
                 run `pstorage node unfence {name}`"
            );
            Some((Code::Cluster(WarningCode::HaFencedNode), text))
        };
        nodes.filter(|node| self.view.nodes.contains_key(&node.name)).filter_map(warning).collect()
    }

    /// The configuration as it was written, with the observed state.
    pub fn cluster(&self) -> Cluster {
        let state = Situation::new(&self.view, &self.view.orders).cluster.state;
        Cluster { configuration: self.view.configuration.clone(), state }
    }

    /// Returns a simulation that starts from the observed state, and the manager's view of that state.
    pub fn simulation(&self, now: Timestamp, rules: Option<PlacementRules>) -> (Simulation, Situation) {
        let situation = Situation::new(&self.view, &self.view.orders);
        let mut simulation = Simulation::new(situation.cluster.clone(), now, rules);
        // The quorum is that of the metadata servers, which need not run on these nodes.
        simulation.set_quorum(true);
        (simulation, situation)
    }

    pub fn check_volume(&mut self, name: &str) -> Result<()> {
        let volumes = self.leader.call(Connection::serves_volumes, |leader| leader.volumes().map(Some))?;
        let exists = volumes.iter().any(|volume| volume.name == name.as_bytes());
        ensure_as!(
            NotFound,
            exists,
            "there is no volume `{name}`; create it with `pstorage volume create {name} --size SIZE`"
        );
        Ok(())
    }

    /// Changes the configuration. `change` runs again if someone else has changed it first.
    pub fn edit<T>(&mut self, summary: &str, mut change: impl FnMut(&mut Draft) -> Result<T>) -> Result<T> {
        self.view.problem().map_or(Ok(()), |problem| Err(anyhow!(problem)))?;
        self.edit_even_if_unreadable(summary, &mut change)
    }

    /// Like [`Self::edit`], but stores nothing if `change` has no effect. Agents set the same value again and again, and each
    /// edit interrupts the transitions that are under way.
    pub fn edit_if_changed<T>(&mut self, summary: &str, mut change: impl FnMut(&mut Draft) -> Result<T>) -> Result<T> {
        let mut draft = Draft::new(&self.view);
        if self.view.is_configured() && self.view.problem().is_none() {
            let result = change(&mut draft)?;
            if draft.configuration == self.view.configuration && draft.requests.last == self.view.requests.last {
                return Ok(result);
            }
        }
        self.edit(summary, change)
    }

    /// Stores a request, and leaves the configuration and its epoch as they are. Returns the number of the request.
    pub fn request(&mut self, summary: &str, request: &Request) -> Result<u64> {
        self.submit(summary, |view| {
            let mut requests = Draft::new(view).requests;
            Ok((requests.add(request.clone()), view.stored.xml.clone(), requests))
        })
    }

    pub fn edit_even_if_unreadable<T>(
        &mut self,
        summary: &str,
        change: &mut dyn FnMut(&mut Draft) -> Result<T>,
    ) -> Result<T> {
        let cluster = self.name.clone();
        self.submit(summary, |view| {
            let mut draft = Draft::new(view);
            let result = change(&mut draft)?;
            Ok((result, to_xml(draft.configuration, &view.configuration, &cluster)?, draft.requests))
        })
    }

    /// Stores the XML and the requests that `next` returns beside its result.
    fn submit<T>(&mut self, summary: &str, mut next: impl FnMut(&View) -> Result<(T, String, Requests)>) -> Result<T> {
        let started = Instant::now();
        loop {
            let (result, xml, requests) = next(&self.view)?;
            let edit = Edit {
                parent: self.view.stored.revision,
                id: host::random::nonzero_u64().context("failed to get random bytes")?,
                requests: encode(&requests),
                xml,
                summary: summary.into(),
            };
            let mut next_send = Instant::now();
            while self.view.stored.revision == edit.parent {
                ensure_as!(
                    TimedOut,
                    started.elapsed() < EDIT_TIMEOUT,
                    "the cluster has not confirmed the change; check whether it took effect with `pstorage ha history`"
                );
                if Instant::now() >= next_send {
                    self.send(&edit)?;
                    next_send = Instant::now() + RESEND_INTERVAL;
                }
                std::thread::sleep(POLL_INTERVAL / 4);
                self.refresh()?;
            }
            if self.view.stored.edits.contains(&edit.id) {
                return Ok(result);
            }
        }
    }

    /// Hands an edit to a metadata server that accepts this user's right to make it.
    fn send(&mut self, edit: &Edit) -> Result<()> {
        let mut servers = self.leader.monitor().poll()?.report.mds;
        servers.sort_by_key(|server| !server.leader);
        let mut error = None;
        for server in servers.iter().filter(|server| server.alive) {
            let address: SocketAddr = server.addr.parse()?;
            let addresses = self.leader.monitor().addresses_of(NodeId::Mds(server.id), peer_address(address));
            let Ok(mut connection) = Connection::open(&self.name, &addresses, None) else { continue };
            if !connection.serves_ha() {
                continue;
            }
            let mut submit = |token| connection.query_ha(HaMsg::Edit { token, edit: edit.clone() });
            let mut reply = submit(BackupToken::default());
            if let Ok(HaMsg::NeedsToken { directory }) = &reply {
                error = Some(error_as!(
                    PermissionDenied,
                    "permission denied: the configuration runs programs as root on all nodes, and the cluster has no \
                     password; run the command as root on the host of a metadata server"
                ));
                // A server on another host must not learn the token of one on this host.
                let Some(token) = read_token(Path::new(directory)).filter(|_| is_local(address)) else { continue };
                reply = submit(token);
            }
            match reply {
                Ok(HaMsg::Accepted) => return Ok(()),
                Ok(HaMsg::Refused(why)) => bail!("{why}"),
                _ => {}
            }
        }
        error.map_or(Ok(()), Err)
    }

    /// Waits until the controller has nothing left to do for the services that `is_concerned` selects.
    pub fn settle(&mut self, timeout: Duration, is_concerned: impl Fn(&Service) -> bool) -> Result<Status> {
        let started = Instant::now();
        let mut status = self.status();
        loop {
            let is_busy = |service: &&Service| !service.is_settled || service.state == State::Fencing;
            match status.services.iter().filter(|service| is_concerned(service)).find(is_busy) {
                _ if status.controller.is_none() => ensure_as!(
                    Busy,
                    self.view.agents > 0 && started.elapsed() < MANAGER_TIMEOUT.min(timeout),
                    "the change is saved, but no node runs an HA manager; start `pstorage agent` on hosts that have a \
                     server key"
                ),
                Some(service) => ensure_as!(
                    TimedOut,
                    started.elapsed() < timeout,
                    "the change is saved, but {} has not settled yet, and is {}; follow it with `pstorage ha status`",
                    service.name,
                    service.state.name()
                ),
                None => return Ok(status),
            }
            std::thread::sleep(POLL_INTERVAL);
            if self.refresh()? {
                status = self.status();
            }
        }
    }
}

fn is_local(address: SocketAddr) -> bool {
    let family = if address.is_ipv4() { "ipv4" } else { "ipv6" };
    let setting = std::fs::read_to_string(format!("/proc/sys/net/{family}/ip_nonlocal_bind"));
    if !setting.is_ok_and(|value| value.trim() != "0") || address.ip().is_loopback() {
        return UdpSocket::bind((address.ip(), 0)).is_ok();
    }
    // Any address can be bound, so only the route tells.
    own_address(address).is_ok_and(|source| source == address.ip())
}

fn read_token(directory: &Path) -> Option<BackupToken> {
    let text = std::fs::read_to_string(directory.join(session::leader::TOKEN_FILE)).ok()?;
    u128::from_str_radix(text.trim(), 16).ok().map(BackupToken)
}

/// Writes the successor of the configuration `old`, and checks that the managers can run it.
fn to_xml(mut configuration: Configuration, old: &Configuration, cluster: &str) -> Result<String> {
    crate::builtin::check(&configuration, old)?;
    // By this an import knows that the epoch of a file is that of this cluster.
    if first_value(&configuration.properties, "cluster-name").is_none() {
        set_value(&mut configuration.properties, "cluster-name", cluster);
    }
    let version = &mut configuration.version;
    version.admin_epoch = version.admin_epoch.max(old.version.admin_epoch);
    (version.epoch, version.num_updates) = (version.epoch.max(old.version.epoch).saturating_add(1), 0);
    // These are added on reading, and must disappear when their nodes are removed.
    configuration.nodes.retain(|node| *node != Node::new(format!("node-{}", node.name), &node.name));
    let has_device = configuration.primitives().any(|primitive| primitive.agent.class == AgentClass::Stonith);
    if !has_device && first_value(&configuration.properties, "storage-fencing").is_none() {
        set_value(&mut configuration.properties, "storage-fencing", "true");
    }
    for primitive in configuration.primitives() {
        let (id, class) = (&primitive.id, primitive.agent.class);
        ensure_as!(
            InvalidInput,
            !matches!(class, AgentClass::Heartbeat | AgentClass::Upstart | AgentClass::Nagios),
            "{id} has the agent class {class}, which cannot be run; use an ocf, lsb or systemd agent"
        );
    }
    let instances = cib::limits::instances(&configuration);
    ensure_as!(
        InvalidInput,
        instances <= INSTANCES_MAX,
        "{} the limit of {INSTANCES_MAX}",
        plural::phrase(instances, "resource exceeds", "resources exceed")
    );
    let xml = cib::write(&Cluster { configuration, state: model::State { has_quorum: true, ..Default::default() } });
    parse(&xml, &[]).map_err(|error| anyhow!("the configuration would be invalid: {error}"))?;
    Ok(xml)
}
