//! The machines of the cluster, their maintenance and their removal.

use super::action_result::ActionResult;
use super::background;
use super::disks::report_progress;
use super::upgrade::Upgrade;
use crate::input::{Path, Query, Retry};
use crate::output::{Accepted, Json};
use crate::paging::{Page, Paging};
use crate::table::ADMINISTRATOR;
use crate::values::HostName;
use crate::{Call, Destruction, Error, destructive};
use manage::hosts::{self, Machine, RemovalPlan};
use manage::{Cluster, ErrorKind, Observer};
use overview::changes::{describe_host_kept, describe_host_removed, describe_maintenance, describe_maintenance_ended};
use overview::space::{Rebuild, Rebuilds};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Deserialize, JsonSchema)]
pub struct InHost {
    pub host: HostName,
}

/// A host is `degraded` if its agent or some of its servers do not respond.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum HostState {
    Online,
    Degraded,
    Offline,
    Maintenance,
    Removing,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum HostRole {
    Storage,
    Metadata,
    Leader,
    Witness,
    Node,
    Client,
}

#[derive(Serialize, JsonSchema)]
struct HostClient {
    /// Its host, and its mount point or purpose.
    description: String,
    /// Null while it does not respond.
    version: Option<String>,
}

/// Whether the data of a host could be rebuilt on the others. With `no_other_domain`, every other failure domain has a replica
/// already, so the data waits for the host's return. That is normal with three hosts.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum RebuildState {
    Fits,
    LacksSpace,
    NoOtherDomain,
    NoOtherReplica,
}

#[derive(Serialize, JsonSchema)]
struct HostRebuild {
    state: RebuildState,
    /// The disk space that the other hosts lack for it.
    lacking_bytes: u64,
}

impl From<Rebuild> for HostRebuild {
    fn from(rebuild: Rebuild) -> HostRebuild {
        let state = match rebuild {
            Rebuild::Fits => RebuildState::Fits,
            Rebuild::Lacks(_) => RebuildState::LacksSpace,
            Rebuild::NoOtherDomain => RebuildState::NoOtherDomain,
            Rebuild::NoOtherReplica => RebuildState::NoOtherReplica,
        };
        HostRebuild { state, lacking_bytes: rebuild.lacking() }
    }
}

#[derive(Serialize, JsonSchema)]
pub struct Host {
    /// Its address, if no name is known.
    name: String,
    addresses: Vec<String>,
    site: Option<String>,
    rack: Option<String>,
    state: HostState,
    roles: Vec<HostRole>,
    /// The releases of its servers and clients that respond, oldest first.
    versions: Vec<String>,
    /// It runs something older than the newest release in the cluster.
    outdated: bool,
    /// The ids of its chunk servers.
    disks: Vec<u32>,
    /// The bytes that are allocated on its disks.
    used: u64,
    capacity: u64,
    metadata_servers: Vec<u32>,
    nodes: Vec<String>,
    clients: Vec<HostClient>,
    /// False for this server's own host, and for a machine that runs only clients. The host's `removal` says whether the cluster
    /// can spare it now.
    removable: bool,
    /// Null for a host without disks, and if the metadata leader does not report it.
    rebuild: Option<HostRebuild>,
}

impl Host {
    pub fn new(machine: &Machine, rebuilds: &Rebuilds) -> Host {
        let host = &machine.host;
        let roles = [
            (HostRole::Storage, !host.cs.is_empty() || host.record.is_some() && !host.is_witness()),
            (HostRole::Metadata, !host.mds.is_empty()),
            (HostRole::Leader, host.mds.iter().any(|server| server.leader)),
            (HostRole::Witness, host.is_witness()),
            (HostRole::Node, !machine.nodes.is_empty()),
            (HostRole::Client, machine.is_client()),
        ];
        let clients = machine.clients.iter().map(|client| HostClient {
            description: client.location.clone(),
            version: client.support.map(|support| support.release.to_string()),
        });
        Host {
            name: host.name.clone(),
            addresses: host.addresses.iter().map(ToString::to_string).collect(),
            site: machine.site(),
            rack: machine.rack(),
            state: match machine.state() {
                hosts::HostState::Up => HostState::Online,
                hosts::HostState::Degraded => HostState::Degraded,
                hosts::HostState::Down => HostState::Offline,
                hosts::HostState::Maintenance => HostState::Maintenance,
                hosts::HostState::Removing => HostState::Removing,
            },
            roles: roles.into_iter().filter_map(|(role, applies)| applies.then_some(role)).collect(),
            versions: machine.versions.iter().map(ToString::to_string).collect(),
            outdated: machine.is_outdated,
            disks: host.cs.iter().map(|server| server.id.0).collect(),
            used: host.cs.iter().map(|server| server.allocated).sum(),
            capacity: host.cs.iter().map(|server| server.capacity).sum(),
            metadata_servers: host.mds.iter().map(|server| server.id.0).collect(),
            nodes: machine.nodes.clone(),
            clients: clients.collect(),
            removable: machine.is_removable,
            rebuild: rebuilds.of_host(host).map(Into::into),
        }
    }
}

fn all_hosts(cluster: &Cluster) -> manage::Result<Vec<Host>> {
    let machines = cluster.hosts().machines()?;
    let rebuilds = Rebuilds::query(cluster)?;
    Ok(machines.iter().map(|machine| Host::new(machine, &rebuilds)).collect())
}

/// Returns the items of `GET /hosts` and the body of `GET /upgrade`, for the dashboard's own API.
pub fn hosts_and_upgrade(cluster: &Cluster) -> manage::Result<Value> {
    let hosts = all_hosts(cluster)?;
    Ok(json!({ "hosts": hosts, "upgrade": Upgrade::new(&cluster.upgrade().status()?) }))
}

pub fn list(call: Call, Query(paging): Query<Paging>) -> Result<Json<Page<Host>>, Error> {
    Ok(Json(paging.page(all_hosts(&call.cluster)?, |host| &host.name)))
}

pub fn get(call: Call, Path(at): Path<InHost>) -> Result<Json<Host>, Error> {
    Ok(Json(Host::new(&call.cluster.hosts().machine(&at.host)?, &Rebuilds::query(&call.cluster)?)))
}

pub fn start_maintenance(call: Call, Path(at): Path<InHost>) -> Result<Json<ActionResult>, Error> {
    let started = call.cluster.servers().start_maintenance(&[&at.host])?;
    let (lines, warning) = describe_maintenance(call.cluster.name()?, &[&at.host], &started)?;
    warning.inspect(|warning| call.monitor.warn(warning));
    Ok(Json(ActionResult::new(&call, &lines)))
}

pub fn end_maintenance(call: Call, Path(at): Path<InHost>) -> Result<Json<ActionResult>, Error> {
    let servers = call.cluster.servers().end_maintenance(&[&at.host])?;
    Ok(Json(ActionResult::new(&call, &[describe_maintenance_ended(&servers)])))
}

#[derive(Serialize, JsonSchema)]
pub struct HostRemoval {
    possible: bool,
    /// Why it is not possible now, with the remedy.
    reason: Option<String>,
    /// What would be moved, removed or lost.
    effects: Vec<String>,
}

pub fn check_removal(call: Call, Path(at): Path<InHost>) -> Result<Json<HostRemoval>, Error> {
    let RemovalPlan { host, revokes_key, refusal } = call.cluster.hosts().plan_removal(&at.host)?;
    let effects = overview::hosts::describe_removal(call.cluster.name()?, &host, revokes_key);
    let reason = refusal.map(|refusal| Error::from(refusal).message().into());
    Ok(Json(HostRemoval { possible: reason.is_none(), reason, effects }))
}

pub fn removal((Path(at), _): &(Path<InHost>, Retry)) -> Destruction {
    destructive::hosts::removal(&at.host)
}

pub fn remove(call: Call, (Path(at), retry): (Path<InHost>, Retry)) -> Result<Accepted, Error> {
    let monitor = call.monitor.clone();
    background::start(call, (ADMINISTRATOR, None), retry, move |cluster| {
        cluster.hosts().check_removal(&at.host)?;
        monitor.enable_cancellation()?;
        match cluster.hosts().remove(&at.host, report_progress(&monitor)) {
            Ok(_) => Ok(vec![describe_host_removed(&at.host)]),
            Err(_) if monitor.is_cancelled() => {
                let server = cluster.hosts().cancel_removal(&at.host)?;
                Err(Error::of(ErrorKind::Cancelled, describe_host_kept(&at.host, server)))
            }
            Err(e) => Err(e.into()),
        }
    })
}

pub fn cancel_removal(call: Call, Path(at): Path<InHost>) -> Result<Json<ActionResult>, Error> {
    let server = call.cluster.hosts().cancel_removal(&at.host)?;
    Ok(Json(ActionResult::new(&call, &[describe_host_kept(&at.host, server)])))
}
