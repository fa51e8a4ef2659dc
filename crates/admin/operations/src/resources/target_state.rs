//! An iSCSI target in responses.

use super::settings::same_variants;
use manage::targets::{self, LunInfo, PortInfo, TargetInfo};
use schemars::JsonSchema;
use serde::Serialize;

#[derive(Serialize, JsonSchema)]
pub struct Target {
    pub name: String,
    iqn: String,
    /// The agents run its gateways.
    started: bool,
    luns: Vec<Lun>,
    /// The user names of the CHAP accounts.
    accounts: Vec<String>,
    /// The user name with which the target authenticates itself.
    mutual_account: Option<String>,
    /// If there are any, only these initiators may log in.
    initiators: Vec<String>,
    ports: Vec<Port>,
    /// The host and the purpose of each gateway's session.
    gateways: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
struct Lun {
    number: u8,
    /// A volume or `VOLUME@NAME`.
    volume: String,
    /// Null if the volume is missing.
    size: Option<u64>,
    read_only: bool,
    cluster_mode: bool,
    /// Whether the LUN has the durability `sync`.
    write_through: bool,
    t10_dev_id: Option<String>,
    /// The port of the optimised path.
    optimized_port: Option<u16>,
    /// The SCSI code of the persistent reservation's type.
    reservation_type: Option<u8>,
    registrations: Vec<Registration>,
    /// Why the paths and reservations cannot be read.
    problem: Option<String>,
}

#[derive(Serialize, JsonSchema)]
struct Registration {
    key: String,
    initiator: String,
    port: u16,
    /// It holds the reservation.
    holder: bool,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum PortState {
    Stopped,
    Starting,
    Running,
}

same_variants!(PortState, targets::PortState: Stopped, Starting, Running);

/// The gateway on one node.
#[derive(Serialize, JsonSchema)]
struct Port {
    id: u16,
    node: String,
    portals: Vec<String>,
    /// False for a gateway that was started with `pstorage iscsi serve`.
    managed: bool,
    state: PortState,
    /// Why the gateway does not run, although the target is started.
    problem: Option<String>,
    session_count: Option<usize>,
    /// It may have fewer than `session_count`.
    sessions: Vec<Session>,
}

#[derive(Serialize, JsonSchema)]
struct Session {
    initiator: String,
    address: String,
    portal: String,
    /// Its CHAP account.
    user: Option<String>,
}

impl From<LunInfo> for Lun {
    fn from(LunInfo { lun, size, t10_dev_id, record }: LunInfo) -> Lun {
        let problem = record.as_ref().and_then(|record| record.as_ref().err()).map(ToString::to_string);
        let record = record.and_then(Result::ok);
        let state = record.as_ref().map(|record| &record.persistent);
        let registrations = state.into_iter().flat_map(|state| {
            state.registrations.iter().map(|registration| Registration {
                key: format!("{:#x}", registration.key),
                initiator: registration.nexus.initiator.clone(),
                port: registration.nexus.port,
                holder: state.is_holder(registration),
            })
        });
        Lun {
            number: lun.number,
            volume: lun.volume,
            size,
            read_only: lun.read_only,
            cluster_mode: lun.cluster_mode,
            write_through: lun.write_through,
            t10_dev_id,
            optimized_port: record.as_ref().and_then(|record| record.optimized),
            reservation_type: state.and_then(|state| state.reservation.as_ref()).map(|held| held.kind as u8),
            registrations: registrations.collect(),
            problem,
        }
    }
}

impl From<PortInfo> for Port {
    fn from(PortInfo { port, state, problem, sessions }: PortInfo) -> Port {
        let session_count = sessions.as_ref().map(|listed| listed.count);
        let sessions = sessions.into_iter().flat_map(|listed| listed.sessions).map(|session| Session {
            initiator: session.initiator,
            address: session.address.to_string(),
            portal: session.portal.to_string(),
            user: session.user,
        });
        Port {
            id: port.id,
            node: port.node,
            portals: port.portals.iter().map(ToString::to_string).collect(),
            managed: port.managed,
            state: state.into(),
            problem,
            session_count,
            sessions: sessions.collect(),
        }
    }
}

impl From<TargetInfo> for Target {
    fn from(TargetInfo { config, gateways, ports, luns }: TargetInfo) -> Target {
        Target {
            name: config.name,
            iqn: config.iqn,
            started: config.started,
            luns: luns.into_iter().map(Into::into).collect(),
            accounts: config.accounts,
            mutual_account: config.target_account,
            initiators: config.acl,
            ports: ports.into_iter().map(Into::into).collect(),
            gateways,
        }
    }
}
