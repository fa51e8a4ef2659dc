//! NFS and SMB shares.

use super::settings::same_variants;
use super::share_users::ShareUser;
use crate::input::{Body, Path, Query};
use crate::output::{Created, Json};
use crate::paging::{Page, Paging};
use crate::values::{ClientNetwork, DirectoryPath, Int, ShareAddress, ShareName};
use crate::{Call, Destruction, Error, destructive};
use manage::ErrorKind;
use manage::shares::{self, AccessChange, LEASE_SECONDS, Listed, Network, Server};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Less than the time limit of an action, so that the response can name the cause.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);
/// The options that messages recommend, with their fields. One that starts like another comes first.
const FIELDS: [(&str, &str); 4] =
    [("--allow-read", "`allow_read`"), ("--allow", "`allow`"), ("--lease", "`lease_seconds`"), ("--name", "`name`")];

#[derive(Deserialize, JsonSchema)]
pub struct InShare {
    pub share: ShareName,
}

#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ShareProtocol {
    Nfs,
    Smb,
}

same_variants!(ShareProtocol, shares::Protocol: Nfs, Smb);

/// The fields of the other protocol are absent.
#[derive(Serialize, JsonSchema)]
pub struct ShareDefinition {
    name: String,
    protocol: ShareProtocol,
    path: String,
    address: String,
    port: u16,
    /// What a client mounts.
    location: String,
    /// The hosts and networks that may read and write. For SMB, an empty list stands for all.
    allow: Vec<String>,
    /// NFS: the hosts and networks that may only read.
    #[serde(skip_serializing_if = "Option::is_none")]
    allow_read: Option<Vec<String>>,
    /// NFS: a client's root acts as the user nobody.
    #[serde(skip_serializing_if = "Option::is_none")]
    root_squash: Option<bool>,
    /// NFS: clients may connect from ports above 1023.
    #[serde(skip_serializing_if = "Option::is_none")]
    insecure_ports: Option<bool>,
    /// NFS: how long a silent client keeps its locks.
    #[serde(skip_serializing_if = "Option::is_none")]
    lease_seconds: Option<u32>,
    /// SMB: the users, by name.
    #[serde(skip_serializing_if = "Option::is_none")]
    users: Option<Vec<ShareUser>>,
}

impl From<&shares::Share> for ShareDefinition {
    fn from(share: &shares::Share) -> ShareDefinition {
        let texts = |networks: &[Network]| Vec::from_iter(networks.iter().map(Network::to_string));
        let nfs = if let Server::Nfs(nfs) = &share.server { Some(nfs) } else { None };
        let smb = if let Server::Smb(smb) = &share.server { Some(smb) } else { None };
        ShareDefinition {
            name: share.name.clone(),
            protocol: share.protocol().into(),
            path: share.path.clone(),
            address: share.address.ip().to_string(),
            port: share.address.port(),
            location: share.location(),
            allow: texts(&share.networks),
            allow_read: nfs.map(|nfs| texts(&nfs.read_only_networks)),
            root_squash: nfs.map(|nfs| nfs.root_squash),
            insecure_ports: nfs.map(|nfs| nfs.insecure_ports),
            lease_seconds: nfs.map(|nfs| nfs.lease_seconds),
            users: smb.map(|smb| ShareUser::all(&smb.users)),
        }
    }
}

#[derive(Serialize, JsonSchema)]
pub struct Share {
    #[serde(flatten)]
    definition: ShareDefinition,
    /// One of `running`, `stopped`, `starting`, `stopping`, `failed`, `blocked` and `fencing`, or `missing` if its HA service has
    /// been removed.
    state: &'static str,
    /// The node that serves it.
    node: Option<String>,
    /// After a failover, only its NFS clients can lock its files.
    grace_period: bool,
    /// What has failed on each node, such as a server that is not installed.
    failures: Vec<String>,
}

impl From<&Listed> for Share {
    fn from(listed: &Listed) -> Share {
        Share {
            definition: ShareDefinition::from(&listed.share),
            state: listed.state_name(),
            node: listed.node.clone(),
            grace_period: listed.is_in_grace,
            failures: listed.failures.clone(),
        }
    }
}

#[derive(Serialize, JsonSchema)]
pub struct ShareList {
    #[serde(flatten)]
    page: Page<Share>,
    /// About the shares whose definitions cannot be read.
    warnings: Vec<String>,
}

pub fn list(call: Call, Query(paging): Query<Paging>) -> Result<Json<ShareList>, Error> {
    let all = call.cluster.shares().list()?;
    let page = paging.page(all.iter().map(Share::from), |share| &share.definition.name);
    Ok(Json(ShareList { page, warnings: call.monitor.status().warnings }))
}

fn parse_networks(texts: Option<Vec<ClientNetwork>>) -> Result<Option<Vec<Network>>, Error> {
    let invalid =
        |text: &str, why: String| Error::of(ErrorKind::InvalidInput, format!("invalid network `{text}`: {why}"));
    let parse = |text: &ClientNetwork| text.parse::<Network>().map_err(|why| invalid(text, why));
    texts.map(|texts| texts.iter().map(parse).collect()).transpose()
}

fn with_field_names(error: manage::Error) -> Error {
    let replace = |text: String, (option, field): &(&str, &str)| text.replace(option, field);
    Error::of(error.kind(), FIELDS.iter().fold(format!("{error:#}"), replace))
}

/// What is absent stays as it is. A list replaces the previous one.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ShareChange {
    /// The hosts and networks that may read and write.
    allow: Option<Vec<ClientNetwork>>,
    /// NFS: the hosts and networks that may only read. The smallest network that contains a client decides.
    allow_read: Option<Vec<ClientNetwork>>,
    /// NFS: whether a client's root acts as the user nobody.
    root_squash: Option<bool>,
    /// NFS: whether clients may connect from ports above 1023, which any of their users can do.
    insecure_ports: Option<bool>,
}

impl ShareChange {
    fn parse(self) -> Result<AccessChange, Error> {
        Ok(AccessChange {
            allow: parse_networks(self.allow)?,
            allow_read: parse_networks(self.allow_read)?,
            root_squash: self.root_squash,
            insecure_ports: self.insecure_ports,
        })
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewShare {
    protocol: ShareProtocol,
    /// The directory in the cluster.
    path: DirectoryPath,
    /// The name that clients use. By default, it is the directory's.
    name: Option<ShareName>,
    /// An unused IP address, which moves with the share. The nodes must have another one in the same network.
    address: ShareAddress,
    /// The length of that network's prefix. By default, it is that of the node's own address.
    prefix: Option<Int<1, 128>>,
    /// The default is 2049 for NFS, and 445 for SMB.
    port: Option<Int<1, 65_535>>,
    /// The hosts and networks that may read and write. For SMB, the default is all, because each user has to log in.
    allow: Option<Vec<ClientNetwork>>,
    /// NFS: the hosts and networks that may only read. The smallest network that contains a client decides.
    allow_read: Option<Vec<ClientNetwork>>,
    /// NFS: whether a client's root acts as the user nobody. The default is true.
    root_squash: Option<bool>,
    /// NFS: whether clients may connect from ports above 1023, which any of their users can do. The default is false.
    insecure_ports: Option<bool>,
    /// NFS: how long a silent client keeps its locks. A failover waits twice as long for it. The default is 10.
    lease_seconds: Option<Int<{ *LEASE_SECONDS.start() as i64 }, { *LEASE_SECONDS.end() as i64 }>>,
}

pub fn add(call: Call, Body(new): Body<NewShare>) -> Result<Created<Share>, Error> {
    let NewShare { allow, allow_read, root_squash, insecure_ports, address, .. } = new;
    let invalid = |_| Error::of(ErrorKind::InvalidInput, format!("`{}` is not an IP address", address.0));
    let share = shares::NewShare {
        protocol: new.protocol.into(),
        path: new.path.0,
        name: new.name.map(|name| name.0),
        address: address.parse().map_err(invalid)?,
        prefix: new.prefix.map(Int::get),
        port: new.port.map(Int::get),
        access: ShareChange { allow, allow_read, root_squash, insecure_ports }.parse()?,
        lease_seconds: new.lease_seconds.map(Int::get),
    };
    let listed = call.cluster.shares().add(&share, None).map_err(with_field_names)?;
    Ok(Created { value: Share::from(&listed), is_new: true })
}

pub fn change(
    call: Call,
    (Path(at), Body(to)): (Path<InShare>, Body<ShareChange>),
) -> Result<Json<ShareDefinition>, Error> {
    let access = to.parse()?;
    if access.is_empty() {
        return Err(Error::of(ErrorKind::InvalidInput, "the body names nothing to change"));
    }
    let share = call.cluster.shares().set_access(&at.share, &access).map_err(with_field_names)?;
    Ok(Json(ShareDefinition::from(&share)))
}

pub fn removal(Path(at): &Path<InShare>) -> Destruction {
    destructive::shares::removal(&at.share)
}

pub fn remove(call: Call, Path(at): Path<InShare>) -> Result<(), Error> {
    Ok(call.cluster.shares().remove(&at.share, STOP_TIMEOUT)?)
}
