//! Creates a cluster on its first host.

use super::checks::{self, Problems};
use super::{HostOptions, Ready, finish, prepare_metadata_directory};
use crate::host_config::{HostConfig, HostRole, remove_dir, remove_file, set_default_umask};
use crate::mds::{self, MdsOptions};
use crate::{disk, manager, memory, service, site};
use anyhow::{Context, Result, bail, ensure};
use daemon::registry::{self, Kind};
use manage::Cluster;
use manage::hosts::replicas;
use session::cluster::ClusterSpec;
use session::observer::Observer;
use session::probe::ProbeIdentity;
use session::{find, keys, known};
use std::path::Path;
use std::time::Duration;
use types::{Incarnation, Layout, MdsId};

/// Where the password of a new cluster comes from.
pub enum Password<'a> {
    /// It is stored in [`HostConfig::password_file`].
    Random,
    /// This is called once all checks have passed. The password is not stored.
    Read(&'a dyn Fn() -> Result<Vec<u8>>),
}

/// Creates the cluster that `at` names. `program` is the `pstorage` executable.
pub fn init(
    at: &ClusterSpec,
    options: &HostOptions,
    password: Password<'_>,
    program: &Path,
    observer: &dyn Observer,
) -> Result<Ready> {
    set_default_umask();
    let (name, mut problems) = (at.name()?, Problems::default());
    let checked = checks::host(at, HostRole::First, &[], options, &mut problems);
    let is_repeated = HostConfig::read().is_ok_and(|earlier| earlier.is_some());
    if let Some(checked) = checked.as_ref().filter(|_| !is_repeated) {
        problems.check(check_unknown(at, &checked.config));
    }
    problems.finish(observer)?;
    let checked = checked.context("the checks have failed")?;
    disk::warn_of_plain_disks(name, &checked.disks, observer);
    let budget = memory::confirm_host(&checked.config, &checked.disks, options, observer)?;
    disk::confirm(&checked.disks, options.assumes_yes, observer)?;
    let config = &checked.config;
    prepare_metadata_directory(config, options, observer)?;
    options.location.iter().try_for_each(|new| site::apply(name, new, program, observer))?;
    budget.store()?;
    let has_repository = || config.mds_repository().join(Kind::Mds.config_file()).try_exists();
    // The metadata server may have moved to another host since an earlier call.
    if !has_repository()? && keys::find(name)?.is_none() {
        let typed = if let Password::Read(read) = password { Some(read()?) } else { None };
        config.write()?;
        observer.status(&format!("creating cluster `{name}` at {}", config.address));
        create(config, typed)?;
    }
    if has_repository()? {
        let (_, id) = service::identify(Kind::Mds, &config.mds_repository())?;
        manager::start_server(config, MdsId(id), program, observer)?;
    }
    Cluster::new(at.clone()).hosts().create_policy()?;
    finish(at, checked, options.location.as_ref(), || memory::metadata_bytes(at), program, observer)
}

/// Keeps `init` from adopting or shadowing a cluster that it has not created.
fn check_unknown(at: &ClusterSpec, config: &HostConfig) -> Result<()> {
    let (name, repository) = (&config.cluster, config.mds_repository());
    ensure!(!repository.exists(), "`{}` exists; move it away, or choose another name", repository.display());
    let is_known = keys::key_path(name)?.exists() || known::read(name).is_some();
    ensure!(
        !is_known && registry::read()?.iter().all(|entry| entry.cluster != *name),
        "this host already has a key or servers of a cluster named `{name}`; choose another name"
    );
    let probe = ProbeIdentity::without_key(Incarnation(host::random::nonzero_u64()?));
    if let Ok(found) = find::find(at, probe, Duration::ZERO) {
        bail!(
            "a cluster named `{name}` is running at {}; to add this host to it, run `pstorage token create` there, and `pstorage \
             join` here",
            found.probed_address.ip()
        );
    }
    Ok(())
}

fn create(config: &HostConfig, typed: Option<Vec<u8>>) -> Result<()> {
    let path = config.password_file();
    let password = match typed {
        Some(typed) => remove_file(&path).map(|()| typed)?,
        None => {
            let text = format!("{:032x}", host::random::nonzero_u128()?);
            let written = trust::key::write_secret(&path, format!("{text}\n").as_bytes());
            written.with_context(|| format!("failed to write `{}`", path.display())).map(|()| text.into_bytes())?
        }
    };
    // Without its configuration file, this is what an interrupted call has left.
    let repository = config.mds_repository();
    remove_dir(&repository)?;
    let options = MdsOptions {
        repository,
        address: config.mds_address(),
        extra_addresses: Vec::new(),
        announce: config.container.is_none(),
        no_password: false,
    };
    let layout = Layout { norm: replicas::FIRST.0, min: replicas::FIRST.1, ..Layout::default() };
    mds::create_cluster(&config.cluster, &options, layout, Some(&|| Ok(password.clone())))
}
