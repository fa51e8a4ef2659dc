//! `vhost-user`: serves one volume to a virtual machine through shared memory.

use crate::volumes::serve::GatewayArgs;
use anyhow::Result;
use csnap_engine::ENGINES;
use gatewayd::{MigrationMarks, Ready, Return, SHUTDOWN_TIMEOUT};
use libvirt::GatewayRecord;
use serde_json::json;
use session::cluster::ClusterSpec;
use std::path::PathBuf;
use vhost_user::{Config, VhostUserServer};
use volume_admin::snapshots::devices;
use volume_admin::volumes::attachment;

/// Serve a volume to one virtual machine as a vhost-user-blk device.
#[derive(clap::Args)]
#[command(after_help = "Example:
  pstorage -c mycl vhost-user vm1 --socket /run/pstorage-vm1.sock &
  qemu-system-x86_64 -m 1G -object memory-backend-memfd,id=mem,size=1G,share=on -machine memory-backend=mem \\
    -chardev socket,id=disk,path=/run/pstorage-vm1.sock,reconnect=1 -device vhost-user-blk-pci,chardev=disk

The gateway runs in the foreground until it receives SIGTERM or SIGINT. It can be restarted under a running guest, whose I/O
pauses in the meantime. The guest's memory must be shared. For a live migration, run a gateway with --standby on each host.")]
pub struct VhostUser {
    /// The volume.
    name: String,
    /// Listen on this Unix socket.
    #[arg(long, value_name = "PATH")]
    socket: PathBuf,
    /// Refuse all writes.
    #[arg(long)]
    read_only: bool,
    /// Start even if an exclusive volume has another owner, so that its guest can migrate here.
    #[arg(long)]
    standby: bool,
    #[command(flatten)]
    gateway: GatewayArgs,
}

pub fn vhost_user(at: &ClusterSpec, a: &VhostUser) -> Result<()> {
    Return::new(at, format!("vhost-user {}", a.name))?.run(|own| serve(at, a, own), |_| ())
}

fn serve(at: &ClusterSpec, a: &VhostUser, own: &mut Return) -> Result<()> {
    let options = a.gateway.options(true);
    let mut link = own.connect(&options, &format!("vhost-user {}", a.name))?;
    devices::get_device(ENGINES, &mut link, &a.name)?;
    own.admit_remaining_writers(&mut link, |name| name == a.name);
    let read_only =
        a.read_only || volume::split_name(&a.name).is_some() || at.name().is_ok_and(session::keys::is_read_only);
    let config = Config { name: a.name.clone(), read_only };
    // A gateway that returns after a fence waits until it owns the volume again.
    if !read_only && !a.standby && !own.is_returning() {
        options.check_owner(&mut link, &a.name)?;
    }
    let mut server = VhostUserServer::new(config, own.listen_unix(&a.socket)?)?;
    let mut marks = None;
    if !read_only {
        marks = Some(MigrationMarks::of(volume_admin::volumes::inode_of(&mut link, &a.name)?));
        server = server.with_migration_marks();
    }
    let owner = options.owner.clone().unwrap_or_else(|| attachment::identity(&link).owner);
    let record = GatewayRecord { cluster: at.name()?.into(), owner, volume: Some(a.name.clone()) };
    let _record = (!read_only).then(|| super::nbd::publish(record, &a.socket));
    let socket = a.socket.display().to_string();
    let text = format!("Serving volume `{}` over vhost-user on {socket}", a.name);
    let mut ready = Some(Ready { text, json: json!({ "volume": a.name, "socket": socket }) });
    options.serve(at, server, link, SHUTDOWN_TIMEOUT, |gateway| {
        own.tick(gateway.storage.link());
        if let Some(marks) = &mut marks {
            marks.tick(&mut gateway.server, gateway.storage.link());
        }
        Ok(ready.take_if(|_| gateway.server.info().is_some()))
    })
}
