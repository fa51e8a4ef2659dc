//! `pstorage ha add-vm`: makes a resource from the definition of a libvirt guest.

use crate::domain::{BYTES_MAX, Domain};
use crate::manage::Waiting;
use crate::{Console, edits, files};
use anyhow::{Context, Result, anyhow, bail, ensure};
use ha::builtin::{Builtin, GUEST_DESTROY_TIME, ON_MOVE_FAILURE};
use ha::status::State;
use ha_control::new_service::parse_name;
use ha_policy::model::{AttributeSet, Millis, Operation, Primitive, Resource, Task};
use session::link::Link;
use std::path::PathBuf;
use std::time::Duration;
use wire::settings::MOVE_FAILURE;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

/// Keep a libvirt guest running on one node. A planned move is a live migration.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  virsh dumpxml --inactive --security-info vm1 > vm1.xml && pstorage ha add-vm vm1.xml
  pstorage ha add-vm vm1.xml --migration-uri 'qemu+tls://%n/system'

The cluster keeps the definition, so the nodes need only libvirt and QEMU. Give the guest its volumes as NBD disks on a Unix
socket. The manager runs the gateway, and replaces the path of the socket:

  <disk type='network' device='disk'>
    <source protocol='nbd' name='VOLUME'><host transport='unix' socket='/run/pstorage/nbd/mycl.sock'/></source>
    <target dev='vda' bus='virtio'/>
  </disk>")]
pub struct AddVm {
    /// The domain XML, or - for standard input.
    #[arg(value_name = "DOMAIN.xml")]
    file: PathBuf,
    /// The name of the resource. Defaults to that of the domain.
    #[arg(long, value_parser = parse_name)]
    name: Option<String>,
    /// The libvirt daemon of the node %n, for live migrations. Defaults to qemu+ssh://%n/system.
    #[arg(long, value_name = "URI", value_parser = parse_uri)]
    migration_uri: Option<String>,
    /// Move the guest by shutting it down and starting it again.
    #[arg(long, conflicts_with = "migration_uri")]
    no_live_migration: bool,
    /// How long the guest gets to shut down before it is switched off.
    #[arg(long, value_name = "TIME", default_value = "90s", value_parser = input::duration::positive_seconds)]
    shutdown_timeout: u64,
    /// Accept other writable disks that all nodes share: `storage` for files on a mount of this cluster, or else `power`.
    #[arg(long, value_name = "METHOD", value_parser = ["storage", "power"])]
    fence_with: Option<String>,
    #[command(flatten)]
    waiting: Waiting,
}

fn parse_uri(text: &str) -> Result<String, &'static str> {
    let is_valid = text.contains("://") && text.contains("%n") && !text.contains(char::is_control);
    is_valid.then(|| text.into()).ok_or("expected a libvirt URI with %n for the node, such as qemu+tls://%n/system")
}

fn warn_of_surprises(console: &mut dyn Console, domain: &Domain) -> Result<()> {
    for part in &domain.local_parts {
        console.warn(&format!(
            "warning: {part} does not move with the guest, and may prevent a live migration; provide it on every node"
        ));
    }
    let cluster = console.cluster()?.name()?.to_owned();
    for socket in &domain.sockets {
        let owner = socket.strip_prefix("/run/pstorage/nbd/").and_then(|file| file.strip_suffix(".sock"));
        if owner.is_some_and(|owner| owner != cluster && !owner.starts_with("ha-")) {
            console
                .warn(&format!("warning: {socket} is replaced, and the guest gets the volume of cluster `{cluster}`"));
        }
    }
    Ok(())
}

impl AddVm {
    pub fn run(&self, console: &mut dyn Console) -> Result<()> {
        let domain = files::read_start(&self.file, BYTES_MAX + 1).and_then(|bytes| Domain::read(&bytes));
        let domain = domain.with_context(|| format!("cannot use {}", files::display_name(&self.file)))?;
        let from_domain = || {
            parse_name(&domain.name)
                .map_err(|rule| anyhow!("`{}` cannot name a resource: {rule}; add --name", domain.name))
        };
        let name = self.name.clone().map_or_else(from_domain, Ok)?;
        if let (Some(disk), None) = (domain.foreign_disks.first(), &self.fence_with) {
            bail!(
                "the disk {disk} is not a volume on an NBD socket; attach it as `pstorage ha add-vm --help` shows, or add \
                 --fence-with if all nodes share it"
            );
        }
        let mut store = console.store()?;
        let move_failure = Link::open_for_queries(&console.cluster()?, CONNECT_TIMEOUT)?.setting(&MOVE_FAILURE)?;
        let move_failure = (move_failure != MOVE_FAILURE.default).then(|| MOVE_FAILURE.show(move_failure));
        let primitive = self.primitive(&name, &domain, move_failure.as_deref());
        edits::volumes_of(&primitive).try_for_each(|volume| store.check_volume(volume))?;
        let resource = Resource::Primitive(primitive);
        warn_of_surprises(console, &domain)?;
        store.edit(&format!("{name} was added"), |draft| {
            for other in draft.configuration.primitives() {
                let has = |name, value| edits::has_parameter(other, name, value);
                ensure!(
                    !has("domain", &domain.name),
                    "{} already runs the domain {}; remove it first",
                    other.id,
                    domain.name
                );
                ensure!(!has("uuid", &domain.uuid), "{} has the same UUID; remove <uuid> from the file", other.id);
            }
            edits::add(&mut draft.configuration, &resource, &domain.exclusive_volumes)
        })?;
        self.waiting.report(console, &mut store, &name, Some(State::Running))
    }

    fn primitive(&self, name: &str, domain: &Domain, move_failure: Option<&str>) -> Primitive {
        let mut primitive = Primitive::new(name, Builtin::VirtualMachine.agent());
        let volumes = domain.volumes.join(" ");
        let parameters =
            [("domain", &domain.name), ("uuid", &domain.uuid), ("volumes", &volumes), ("xml", &domain.xml)];
        let parameters = parameters.into_iter().chain(self.migration_uri.as_ref().map(|uri| ("migration_uri", uri)));
        primitive.parameters.push(AttributeSet::of(parameters.map(|(name, value)| (name, value.as_str()))));
        let migrates = ("allow-migrate", if self.no_live_migration { "false" } else { "true" });
        let fence = self.fence_with.as_deref().map(|method| ("fence-with", method));
        let move_failure = move_failure.map(|response| (ON_MOVE_FAILURE, response));
        let meta = edits::FAILURE_POLICY.into_iter().chain([migrates]).chain(fence).chain(move_failure);
        primitive.meta.push(AttributeSet::of(meta));
        let shutdown = self.shutdown_timeout;
        let operations = [
            (Task::Start, 0, 120),
            (Task::Stop, 0, shutdown + GUEST_DESTROY_TIME.as_secs().min(shutdown)),
            (Task::Monitor, 10, 30),
            (Task::MigrateTo, 0, 1200),
            (Task::MigrateFrom, 0, 60),
        ];
        primitive.operations = Vec::from(operations.map(|(task, interval, timeout)| Operation {
            timeout: Some(Millis::from_secs(timeout)),
            ..Operation::new("", task, Millis::from_secs(interval))
        }));
        primitive
    }
}
