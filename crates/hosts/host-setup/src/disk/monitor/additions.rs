//! Carries out the requests to list this host's devices and to add one, with the checks of `disk add` and without `--wipe`.

use super::requests::check_remote_use;
use super::with_session;
use crate::disk::add::add_on_host;
use crate::disk::mount_table::MountTable;
use crate::disk::{AddOptions, Disk, check, encrypt, unencrypted, unused_devices};
use crate::host_config::HostConfig;
use anyhow::{Result, bail, ensure};
use manage::disks::host_requests::{self, Action, Content, Reply};
use manage::disks::{CheckedDisk, UnusedDevice};
use session::cluster::ClusterSpec;
use session::observer::Unattended;
use std::path::Path;
use types::CsId;

const INSTEAD: &str = "run `pstorage disk add PATH` on this host";
/// A reply must fit into an extended attribute.
const LISTING_BYTES_MAX: usize = 60_000;

pub fn serve_all(at: &ClusterSpec, program: &Path, is_local: impl Fn(CsId) -> bool) -> Result<()> {
    for request in with_session(at, host_requests::list)? {
        let content = &request.question;
        let is_own = content.host == session::host_name() || content.servers.iter().copied().any(&is_local);
        if is_own && with_session(at, |link| request.accept(link))? {
            let reply = run(at, program, content).unwrap_or_else(|e| Reply::Refused(format!("{e:#}")));
            if content.action != Action::ListDevices {
                tracing::info!("request for this host: {:?}: {reply:?}", content.action);
            }
            with_session(at, |link| request.set_reply(link, &reply))?;
        }
    }
    Ok(())
}

/// After an error, nothing has been changed.
fn run(at: &ClusterSpec, program: &Path, request: &Content) -> Result<Reply> {
    Ok(match &request.action {
        Action::ListDevices => Reply::Devices(truncate(unused_devices(at.name()?)?)),
        Action::Check { path } => {
            let disk = check_new(at, path.as_ref())?;
            let plan = crate::memory::plan_with(std::slice::from_ref(&disk), None, None);
            Reply::Checked(CheckedDisk {
                disk: disk.to_string(),
                needs_formatting: disk.needs_formatting(),
                encryption_key: disk.key.map(|key| key.to_string()),
                warnings: disk.warning().into_iter().chain(plan.ok().and_then(|plan| plan.shortage())).collect(),
            })
        }
        Action::Add { path, disk: confirmed, tier } => {
            let disk = check_new(at, path.as_ref())?;
            ensure!(
                disk.to_string() == *confirmed,
                "the disk is {disk}, which is not the one that was confirmed; nothing was changed"
            );
            ensure!(*tier < types::TIERS, "there is no tier {tier}");
            // Under another name than its neighbours, the disk would count as a host of its own.
            let host = Some(request.host.clone()).filter(|host| *host != session::host_name());
            let options = AddOptions { tier: *tier, ..AddOptions::default() };
            let added = add_on_host(at, &disk, &options, host, program, &Unattended);
            added.map_or_else(|e| Reply::Failed(format!("{e:#}")), |added| Reply::Added(added.id))
        }
    })
}

fn truncate(all: Vec<UnusedDevice>) -> Vec<UnusedDevice> {
    let mut bytes = 0;
    let fits = |device: &UnusedDevice| {
        bytes += serde_json::json!(device).to_string().len() + 1;
        bytes <= LISTING_BYTES_MAX
    };
    all.into_iter().take_while(fits).collect()
}

fn check_new(at: &ClusterSpec, path: &Path) -> Result<Disk> {
    let cluster = at.name()?;
    ensure!(!session::location::is_witness(), "it is a witness, which stores no data; choose another host");
    ensure!(
        HostConfig::read()?.is_none_or(|config| config.container.is_none()),
        "it runs in a container; add the disk to the values of its Helm chart"
    );
    check_remote_use(at, path, INSTEAD)?;
    let (mut disk, mounts) = (check(cluster, &[path.into()], true)?.remove(0), MountTable::read()?);
    if let Some(content) = disk.content() {
        bail!("{disk} is not empty ({content}), and is never wiped from another host; {INSTEAD}");
    }
    ensure!(
        disk.device.iter().all(|device| device.is_storage(&mounts)),
        "{disk} may be memory or a mapped volume; if it is a disk, {INSTEAD}"
    );
    if unencrypted::is_plain_on_encrypted_host(cluster, &disk) {
        let own = daemon::disk_registry::read()?.into_iter().filter(|entry| entry.cluster == cluster);
        let Some(luks) = own.rev().find_map(|entry| entry.luks) else {
            bail!("this host has encrypted disks, but {disk} would hold plain text; {INSTEAD}, with --encrypt");
        };
        encrypt(std::slice::from_mut(&mut disk), luks.key.parse()?)?;
    }
    Ok(disk)
}
