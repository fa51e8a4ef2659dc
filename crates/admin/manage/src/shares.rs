//! NFS and SMB shares. Each is a stored definition and an HA group with the same name, or is attached to the server of an SMB share.

mod directories;
mod settings;
mod users;

use crate::{Cluster, Result};
use ::ha::builtin::Builtin;
use ::ha::status::{State, Status};
use ::shares::{SETTINGS_LEVEL, store};
use anyhow::Context;
use ha_control::store::Store;
use ha_control::{edits, operations};
use ha_policy::model::{AttributeSet, Group, Millis, Operation, Primitive, Resource, Task};
use session::error::ErrorKind;
use session::leader::Leader;
use session::link::Link;
use session::records::Record;
use session::{bail_as, ensure_as};
use std::time::Duration;
use wire::directory_snapshots::is_in_snapshot;
use wire::file_shares::{Grace, SHARES_LEVEL, ShareOp};
use wire::names::{FileKind, MetaError, MetaOutcome};

pub use ::shares::{
    LEASE_SECONDS, Network, Nfs, Options, Profile, Protocol, Server, Share, Smb, User, check_user_name, nt_hash,
};
pub use directories::SharedDirectories;
pub use settings::{AccessChange, NewShare, OptionChange, ShareChange};
pub use users::{UserChange, Users, check_new_user, find_user, users_of};

/// A share with what the cluster knows about its server.
pub struct Listed {
    pub share: Share,
    /// The name of its HA group. For an attached share, that is the name of another share.
    pub service: String,
    /// `None` if its HA group has been removed.
    pub state: Option<State>,
    pub node: Option<String>,
    /// Only its NFS clients can lock its files.
    pub is_in_grace: bool,
    /// What has failed on each node, such as a server that is not installed.
    pub failures: Vec<String>,
    /// A directory is at its path.
    pub has_directory: bool,
}

impl Listed {
    pub fn state_name(&self) -> &'static str {
        self.state.map_or("missing", |state| state.name())
    }
}

fn group(share: &Share, prefix: Option<u8>) -> Resource {
    let member = |suffix: &str, agent: Builtin, parameters: &[(&str, &str)], timeout_s| {
        let operation = |(task, interval_s)| Operation {
            timeout: Some(Millis::from_secs(timeout_s)),
            ..Operation::new("", task, Millis::from_secs(interval_s))
        };
        let mut primitive = Primitive::new(format!("{}-{suffix}", share.name), agent.agent());
        primitive.parameters.push(AttributeSet::of(parameters.iter().copied()));
        primitive.operations = [(Task::Start, 0), (Task::Stop, 0), (Task::Monitor, 10)].map(operation).into();
        primitive
    };
    let (ip, prefix) = (share.address.ip().to_string(), prefix.map(|prefix| prefix.to_string()));
    let address = [("ip", ip.as_str())].into_iter().chain(prefix.as_deref().map(|prefix| ("cidr_netmask", prefix)));
    let members = vec![
        member("vip", Builtin::Address, &Vec::from_iter(address), 20),
        member("server", Builtin::Share, &[("share", &share.name), ("protocol", share.protocol().name())], 60),
    ];
    let meta = vec![AttributeSet::of(edits::FAILURE_POLICY)];
    Resource::Group(Group { id: share.name.clone(), meta, members, ..Group::default() })
}

/// Whether the HA resource with the share's name is the share, and not a service that has taken the name since.
fn has_group(ha: &Store, name: &str) -> bool {
    let is_server = |primitive: &Primitive| edits::has_parameter(primitive, "share", name);
    ha.view.configuration.resources.iter().any(|group| group.id() == name && group.primitives().iter().any(is_server))
}

pub(crate) fn check_directory(link: &mut Link, path: &str) -> anyhow::Result<()> {
    match transfer::path::find(link, path)?.map(|(attr, _)| attr) {
        None => bail_as!(NotFound, "`{path}` does not exist; create it with `pstorage fs mkdir`"),
        Some(attr) if attr.kind != FileKind::Dir => {
            bail_as!(InvalidInput, "`{path}` is not a directory; share the one that holds it")
        }
        Some(attr) if is_in_snapshot(attr.ino) => {
            bail_as!(InvalidInput, "`{path}` is in a snapshot; share a clone, or the directory that has the snapshot")
        }
        Some(_) => Ok(()),
    }
}

/// Describes the shares of one server.
fn describe(link: &mut Link, ha: &Store, status: &Status, server: &Share) -> anyhow::Result<Vec<Listed>> {
    let service = status.service_of(&server.name).filter(|_| has_group(ha, &server.name));
    let is_member = |id: &str| service.is_some_and(|service| service.members.iter().any(|member| member.name == id));
    let failures = status.failures.iter().filter(|failure| is_member(&failure.resource));
    let failures = Vec::from_iter(failures.map(operations::describe_failure));
    let is_in_grace = server.protocol() == Protocol::Nfs
        && matches!(link.meta(ShareOp::Status { name: server.name.clone() }.into())?,
            Ok(MetaOutcome::Share(status)) if status.grace == Grace::Active);
    let mut all = Vec::new();
    for share in server.paths().filter_map(|(name, _)| server.select(name)) {
        let has_directory = directories::find(link, &share.path)?.is_some();
        // The server goes on running while any of its shares has a directory.
        let state = service.map(|service| match service.state {
            State::Running if !has_directory => State::Failed,
            state => state,
        });
        let node = service.and_then(|service| service.nodes.first().cloned());
        let (service, failures) = (server.name.clone(), failures.clone());
        all.push(Listed { share, service, state, node, is_in_grace, failures, has_directory });
    }
    Ok(all)
}

/// Returns the profile of a new SMB share. A node of release 0.4 would not serve one with the profile `desktop`.
fn default_profile(link: &mut Link) -> anyhow::Result<Profile> {
    let level = Leader::of(link)?.status(&wire::admin::Request::Status)?.level;
    Ok(if u16::from(level) >= SETTINGS_LEVEL { Profile::Desktop } else { Profile::Basic })
}

fn change_definition(
    link: &mut Link,
    name: &str,
    summary: &str,
    change: impl FnOnce(&mut Link, &mut Share) -> anyhow::Result<()>,
) -> anyhow::Result<Share> {
    let (ino, mut share) = store::get_server(link, name)?;
    change(link, &mut share)?;
    store::write(link, ino, &share)?;
    link.meta(ShareOp::Report { name: name.into(), change: summary.into() }.into())??;
    Ok(share)
}

/// Fails if other shares are attached to the share's server.
pub fn check_removable(share: &Share) -> anyhow::Result<()> {
    let attached = Vec::from_iter(share.paths().skip(1).map(|(name, _)| format!("`{name}`")));
    ensure_as!(
        InvalidInput,
        attached.is_empty(),
        "the server of share `{}` also serves {}; remove those first",
        share.name,
        attached.join(", ")
    );
    Ok(())
}

/// See [`Cluster::shares`].
pub struct Shares<'a>(pub(crate) &'a Cluster);

impl Shares<'_> {
    /// With `wait`, this fails unless the share runs within that time.
    pub fn add(&self, new: &NewShare, wait: Option<Duration>) -> Result<Listed> {
        let mut share = new.definition(self.0.observer())?;
        let name = &share.name.clone();
        let mut ha = Store::open(&self.0.at)?;
        self.exclusively(|link| {
            check_directory(link, &share.path)?;
            if let (Server::Smb(smb), None) = (&mut share.server, new.profile) {
                smb.profile = default_profile(link)?;
            }
            let has_address = |other: &Share| other.address == share.address && other.name != *name;
            if let Some(other) =
                store::readable(link)?.into_iter().find(has_address).filter(|other| other.smb().is_some())
            {
                let (ip, other) = (share.address.ip(), other.name);
                bail_as!(
                    Exists,
                    "share `{other}` already uses {ip}; to share its address and its users, name it with --server"
                );
            }
            store::create(link, &share)?;
            let group = group(&share, new.prefix);
            let claims = [share.address.ip().to_string()];
            let summary = format!("share {name} was added");
            let added = ha.edit(&summary, |draft| edits::add(&mut draft.configuration, &group, &claims));
            // An edit that has timed out may still take effect.
            if added.as_ref().is_err_and(|e| ErrorKind::of(e) != ErrorKind::TimedOut) {
                store::delete(link, name)?;
            }
            added
        })?;
        operations::outcome(&mut ha, name, Some(State::Running), wait, &mut |text| self.0.observer().warn(text))?;
        self.describe_one(&ha, &share, name)
    }

    /// Adds a share to the server of the SMB share `server`. By default, it has the directory's name.
    pub fn attach(&self, server: &str, path: &str, name: Option<&str>) -> Result<Listed> {
        let path = crate::files::normalize_path(path)?;
        let name = settings::name_for(&path, name);
        let server = self.change(server, &format!("share {name} was attached, for {path}"), |link, server| {
            let Server::Smb(smb) = &mut server.server else {
                bail_as!(InvalidInput, "`{}` is an NFS share; only SMB shares can have one server", server.name);
            };
            store::check_unused(link, &name)?;
            smb.attached.insert(name.clone(), path.clone());
            server.check()?;
            check_directory(link, &path)
        })?;
        self.describe_one(&Store::open(&self.0.at)?, &server, &name)
    }

    fn describe_one(&self, ha: &Store, server: &Share, name: &str) -> Result<Listed> {
        self.0.with_link(|link| {
            let mut all = describe(link, ha, &ha.status(), server)?.into_iter();
            all.find(|listed| listed.share.name == name).ok_or_else(|| store::not_found(name))
        })
    }

    /// Returns the shares by name.
    pub fn list(&self) -> Result<Vec<Listed>> {
        let ha = Store::open(&self.0.at)?;
        let status = ha.status();
        self.0.with_link(|link| {
            let mut all = Vec::new();
            for server in store::all(link, self.0.observer())? {
                all.extend(describe(link, &ha, &status, &server)?);
            }
            all.sort_by(|a, b| a.share.name.cmp(&b.share.name));
            Ok(all)
        })
    }

    /// For an attached share, this returns the share whose server that uses.
    pub fn get(&self, name: &str) -> Result<Share> {
        self.0.require_server_key()?;
        self.0.with_link(|link| Ok(store::get_server(link, name)?.1))
    }

    pub fn set(&self, name: &str, change: &ShareChange) -> Result<Share> {
        let server = self.change(name, &change.describe(), |link, server| {
            change.apply(server, name)?;
            server.check()?;
            change.path.iter().try_for_each(|path| check_directory(link, path))
        })?;
        Ok(server.select(name).ok_or_else(|| store::not_found(name))?)
    }

    /// Changes the definition that has the share. The running server follows within seconds. `summary` goes into the event log.
    fn change(
        &self,
        name: &str,
        summary: &str,
        change: impl FnOnce(&mut Link, &mut Share) -> anyhow::Result<()>,
    ) -> Result<Share> {
        self.exclusively(|link| change_definition(link, name, summary, change))
    }

    /// Stops a share, and deletes its definition. The shared directory stays.
    pub fn remove(&self, name: &str, timeout: Duration) -> Result<()> {
        self.exclusively(|link| {
            if store::server_of_attached(link, name)?.is_some() {
                let detach = |_: &mut Link, server: &mut Share| {
                    if let Server::Smb(smb) = &mut server.server {
                        smb.attached.remove(name);
                    }
                    Ok(())
                };
                return change_definition(link, name, "it was removed", detach).map(drop);
            }
            // A definition that cannot be read must be removable.
            if let Ok((_, share)) = store::get(link, name) {
                check_removable(&share)?;
            }
            let mut ha = Store::open(&self.0.at)?;
            if has_group(&ha, name) {
                operations::remove(&mut ha, name, Some(timeout))?;
            } else if store::ShareRecord::find(link, name)?.is_none() {
                return Err(store::not_found(name));
            }
            link.meta(ShareOp::Remove { name: name.into() }.into())??;
            store::delete(link, name).with_context(|| format!("share `{name}` has stopped, but its records remain"))
        })
    }

    /// Runs `work` while no other command changes a share.
    fn exclusively<T>(&self, work: impl FnOnce(&mut Link) -> anyhow::Result<T>) -> Result<T> {
        self.0.require_server_key()?;
        self.0.with_link(|link| {
            // No share has this name, so the operation only tests the level.
            if link.meta(ShareOp::Remove { name: String::new() }.into())? == Err(MetaError::LevelTooLow) {
                bail_as!(
                    Unsupported,
                    "shares need feature level {SHARES_LEVEL}; upgrade all servers and run `pstorage upgrade finalize`"
                );
            }
            store::lock(link)?;
            work(link)
        })
    }
}
