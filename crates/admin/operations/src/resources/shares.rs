//! NFS and SMB shares.

use super::settings::same_variants;
use super::share_users::ShareUser;
use crate::input::{Body, Path, Query};
use crate::output::{Created, Json};
use crate::paging::{Page, Paging};
use crate::values::{ClientNetwork, DirectoryPath, Int, ShareAddress, ShareName, ShareOption, ShareOptionName};
use crate::{Call, Destruction, Error, destructive};
use manage::ErrorKind;
use manage::shares::{self, AccessChange, LEASE_SECONDS, Listed, Network, OptionChange, Server};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// Less than the time limit of an action, so that the response can name the cause.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);
/// The options that messages recommend, with their fields. One that starts like another comes first.
const FIELDS: [(&str, &str); 7] = [
    ("--allow-read", "`allow_read`"),
    ("--allow", "`allow`"),
    ("--lease", "`lease_seconds`"),
    ("--name", "`name`"),
    ("--server", "`server`"),
    ("--profile", "`profile`"),
    ("--long-names", "`long_names`"),
];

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

/// With `desktop`, a share has what Windows and macOS expect, such as alternate data streams. `basic` serves plain files.
#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ShareProfile {
    Basic,
    Desktop,
}

same_variants!(ShareProfile, shares::Profile: Basic, Desktop);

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
    /// SMB: the set of Samba's modules and settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    profile: Option<ShareProfile>,
    /// SMB: the profile `desktop` allows names of more than 227 bytes, at the cost of slower large directories.
    #[serde(skip_serializing_if = "Option::is_none")]
    long_names: Option<bool>,
    /// What an administrator has added to the server's configuration.
    options: BTreeMap<String, String>,
}

impl From<&shares::Share> for ShareDefinition {
    fn from(share: &shares::Share) -> ShareDefinition {
        let texts = |networks: &[Network]| Vec::from_iter(networks.iter().map(Network::to_string));
        let nfs = if let Server::Nfs(nfs) = &share.server { Some(nfs) } else { None };
        let smb = share.smb();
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
            lease_seconds: nfs.map(shares::Nfs::effective_lease_seconds),
            users: smb.map(|smb| ShareUser::all(&smb.users)),
            profile: smb.map(|smb| smb.profile.into()),
            long_names: smb.map(|smb| smb.long_names),
            options: share.options.clone(),
        }
    }
}

#[derive(Serialize, JsonSchema)]
pub struct Share {
    #[serde(flatten)]
    definition: ShareDefinition,
    /// The share whose HA service, address, users and settings this one has. It is its own name, unless it is attached to another.
    server: String,
    /// One of `running`, `stopped`, `starting`, `stopping`, `failed`, `blocked` and `fencing`, or `missing` if its HA service has
    /// been removed.
    state: &'static str,
    /// The node that serves it.
    node: Option<String>,
    /// After a failover, only its NFS clients can lock its files.
    grace_period: bool,
    /// What has failed on each node, such as a server that is not installed.
    failures: Vec<String>,
    /// Whether a directory is at its path. Otherwise it serves nothing.
    has_directory: bool,
}

impl From<&Listed> for Share {
    fn from(listed: &Listed) -> Share {
        Share {
            definition: ShareDefinition::from(&listed.share),
            server: listed.service.clone(),
            has_directory: listed.has_directory,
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
    /// The directory in the cluster. NFS clients have to mount the share again.
    path: Option<DirectoryPath>,
    /// The hosts and networks that may read and write.
    allow: Option<Vec<ClientNetwork>>,
    /// NFS: the hosts and networks that may only read. The smallest network that contains a client decides.
    allow_read: Option<Vec<ClientNetwork>>,
    /// NFS: whether a client's root acts as the user nobody.
    root_squash: Option<bool>,
    /// NFS: whether clients may connect from ports above 1023, which any of their users can do.
    insecure_ports: Option<bool>,
    /// SMB: the set of Samba's modules and settings.
    profile: Option<ShareProfile>,
    /// SMB: whether the profile `desktop` allows names of more than 227 bytes, at the cost of slower large directories.
    long_names: Option<bool>,
}

impl ShareChange {
    fn parse(self) -> Result<shares::ShareChange, Error> {
        let access = AccessChange {
            allow: parse_networks(self.allow)?,
            allow_read: parse_networks(self.allow_read)?,
            root_squash: self.root_squash,
            insecure_ports: self.insecure_ports,
        };
        Ok(shares::ShareChange {
            path: self.path.map(|path| path.0),
            access,
            profile: self.profile.map(Into::into),
            long_names: self.long_names,
            options: OptionChange::default(),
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
    address: Option<ShareAddress>,
    /// SMB: instead of `address`, an existing share whose address, users and settings the new one has.
    server: Option<ShareName>,
    /// SMB: the set of Samba's modules and settings. From feature level 18, the default is `desktop`.
    profile: Option<ShareProfile>,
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
    /// NFS: how long a silent client keeps its locks. A failover waits twice as long for it. The default is 10, and less than 8 is raised to 8.
    lease_seconds: Option<Int<{ *LEASE_SECONDS.start() as i64 }, { *LEASE_SECONDS.end() as i64 }>>,
}

pub fn add(call: Call, Body(new): Body<NewShare>) -> Result<Created<Share>, Error> {
    let invalid = |message: String| Error::of(ErrorKind::InvalidInput, message);
    let access = AccessChange {
        allow: parse_networks(new.allow)?,
        allow_read: parse_networks(new.allow_read)?,
        root_squash: new.root_squash,
        insecure_ports: new.insecure_ports,
    };
    let has_settings = !access.is_empty()
        || new.prefix.is_some()
        || new.port.is_some()
        || new.lease_seconds.is_some()
        || new.profile.is_some();
    let listed = match (new.address, new.server, new.protocol) {
        (Some(address), None, protocol) => {
            let share = shares::NewShare {
                protocol: protocol.into(),
                path: new.path.0,
                name: new.name.map(|name| name.0),
                address: address.parse().map_err(|_| invalid(format!("`{}` is not an IP address", address.0)))?,
                prefix: new.prefix.map(Int::get),
                port: new.port.map(Int::get),
                access,
                lease_seconds: new.lease_seconds.map(Int::get),
                profile: new.profile.map(Into::into),
            };
            call.cluster.shares().add(&share, None)
        }
        (None, Some(server), ShareProtocol::Smb) if !has_settings => {
            call.cluster.shares().attach(&server, &new.path, new.name.as_deref())
        }
        (None, None, _) => return Err(invalid("the share needs an `address`, or for SMB a `server`".into())),
        _ => return Err(invalid("`server` is only for SMB, and goes only with `path` and `name`".into())),
    };
    Ok(Created { value: Share::from(&listed.map_err(with_field_names)?), is_new: true })
}

fn apply(call: &Call, name: &str, change: &shares::ShareChange) -> Result<Json<ShareDefinition>, Error> {
    if change.is_empty() {
        return Err(Error::of(ErrorKind::InvalidInput, "the body names nothing to change"));
    }
    let share = call.cluster.shares().set(name, change).map_err(with_field_names)?;
    Ok(Json(ShareDefinition::from(&share)))
}

pub fn change(
    call: Call,
    (Path(at), Body(to)): (Path<InShare>, Body<ShareChange>),
) -> Result<Json<ShareDefinition>, Error> {
    apply(&call, &at.share, &to.parse()?)
}

/// Other options stay as they are.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ShareOptionChange {
    /// The options to add or replace. A name of NFS-Ganesha is in its block EXPORT, unless it has the form BLOCK.NAME.
    #[serde(default)]
    set: Vec<ShareOption>,
    /// The options to remove.
    #[serde(default)]
    unset: Vec<ShareOptionName>,
}

pub fn change_options(
    call: Call,
    (Path(at), Body(to)): (Path<InShare>, Body<ShareOptionChange>),
) -> Result<Json<ShareDefinition>, Error> {
    let options = OptionChange {
        set: to.set.into_iter().map(|setting| setting.0).collect(),
        unset: to.unset.into_iter().map(|name| name.0).collect(),
    };
    apply(&call, &at.share, &shares::ShareChange { options, ..Default::default() })
}

pub fn removal(Path(at): &Path<InShare>) -> Destruction {
    destructive::shares::removal(&at.share)
}

pub fn remove(call: Call, Path(at): Path<InShare>) -> Result<(), Error> {
    Ok(call.cluster.shares().remove(&at.share, STOP_TIMEOUT)?)
}
