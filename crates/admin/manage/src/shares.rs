//! NFS and SMB shares. Each is a stored definition, and an HA group with the same name.

mod settings;
mod users;

use crate::{Cluster, Result};
use ::ha::builtin::Builtin;
use ::ha::status::{State, Status};
use ::shares::store;
use anyhow::Context;
use ha_control::store::Store;
use ha_control::{edits, operations};
use ha_policy::model::{AttributeSet, Group, Millis, Operation, Primitive, Resource, Task};
use session::bail_as;
use session::error::ErrorKind;
use session::link::Link;
use session::records::Record;
use std::time::Duration;
use wire::directory_snapshots::is_in_snapshot;
use wire::file_shares::{Grace, SHARES_LEVEL, ShareOp};
use wire::names::{FileKind, MetaError, MetaOutcome};

pub use ::shares::{LEASE_SECONDS, Network, Nfs, Protocol, Server, Share, Smb, User, check_user_name, nt_hash};
pub use settings::{AccessChange, NewShare};
pub use users::{Users, check_new_user, find_user, users_of};

/// A share with what the cluster knows about its server.
pub struct Listed {
    pub share: Share,
    /// `None` if its HA group has been removed.
    pub state: Option<State>,
    pub node: Option<String>,
    /// Only its NFS clients can lock its files.
    pub is_in_grace: bool,
    /// What has failed on each node, such as a server that is not installed.
    pub failures: Vec<String>,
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

fn describe(link: &mut Link, ha: &Store, status: &Status, share: Share) -> anyhow::Result<Listed> {
    let service = status.service_of(&share.name).filter(|_| has_group(ha, &share.name));
    let is_member = |id: &str| service.is_some_and(|service| service.members.iter().any(|member| member.name == id));
    let failures = status.failures.iter().filter(|failure| is_member(&failure.resource));
    let is_in_grace = share.protocol() == Protocol::Nfs
        && matches!(link.meta(ShareOp::Status { name: share.name.clone() }.into())?,
            Ok(MetaOutcome::Share(status)) if status.grace == Grace::Active);
    Ok(Listed {
        state: service.map(|service| service.state),
        node: service.and_then(|service| service.nodes.first().cloned()),
        failures: failures.map(operations::describe_failure).collect(),
        is_in_grace,
        share,
    })
}

/// See [`Cluster::shares`].
pub struct Shares<'a>(pub(crate) &'a Cluster);

impl Shares<'_> {
    /// With `wait`, this fails unless the share runs within that time.
    pub fn add(&self, new: &NewShare, wait: Option<Duration>) -> Result<Listed> {
        let share = &new.definition()?;
        let name = &share.name;
        let mut ha = Store::open(&self.0.at)?;
        self.exclusively(|link| {
            check_directory(link, &share.path)?;
            store::create(link, share)?;
            let group = group(share, new.prefix);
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
        self.0.with_link(|link| describe(link, &ha, &ha.status(), share.clone()))
    }

    pub fn list(&self) -> Result<Vec<Listed>> {
        let ha = Store::open(&self.0.at)?;
        let status = ha.status();
        self.0.with_link(|link| {
            let all = store::all(link, self.0.observer())?;
            all.into_iter().map(|share| describe(link, &ha, &status, share)).collect()
        })
    }

    pub fn get(&self, name: &str) -> Result<Share> {
        self.0.require_server_key()?;
        self.0.with_link(|link| Ok(store::get(link, name)?.1))
    }

    pub fn set_access(&self, name: &str, access: &AccessChange) -> Result<Share> {
        self.change(name, &access.describe(), |share| access.apply(share))
    }

    /// Changes a definition. The running server follows within seconds. `summary` goes into the event log.
    fn change(
        &self,
        name: &str,
        summary: &str,
        change: impl FnOnce(&mut Share) -> anyhow::Result<()>,
    ) -> Result<Share> {
        self.exclusively(|link| {
            let (ino, mut share) = store::get(link, name)?;
            change(&mut share)?;
            store::write(link, ino, &share)?;
            link.meta(ShareOp::Report { name: name.into(), change: summary.into() }.into())??;
            Ok(share)
        })
    }

    /// Stops a share, and deletes its definition. The shared directory stays.
    pub fn remove(&self, name: &str, timeout: Duration) -> Result<()> {
        self.exclusively(|link| {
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
