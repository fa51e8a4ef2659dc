//! The gateway and the client of each protocol.

use super::{Barrier, Batch, Fixture, Protocol, TIMEOUT};
use crate::volumes::{IQN_PREFIX, manual};
use anyhow::{Context, Result};
use guest::{Image, Machine, Options};
use nix::libc::{O_DIRECT, O_DSYNC};
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;
use std::process::Command;
use testkit::block_client::{BlockClient, IscsiClient, NbdClient, Request};
use testkit::loopback::free_port;
use testkit::process::Process;

/// The alignment of buffers for `O_DIRECT`.
const PAGE: usize = 4096;
const NODE: &str = "gateway";

/// A client that flushes only when told to.
pub(super) trait Writer {
    /// Copies a batch from the source file to the volume.
    fn write(&mut self, batch: Batch, fua: bool) -> Result<()>;
    fn flush(&mut self) -> Result<()>;
}

/// Where a gateway serves the fixture's current volume.
pub(super) enum Endpoint {
    Nbd(PathBuf),
    Iscsi(SocketAddr),
    VhostUser(PathBuf),
    Loop,
}

impl Endpoint {
    pub fn prepare(fx: &Fixture, protocol: Protocol, barrier: Barrier) -> Result<Endpoint> {
        let volume = &fx.volume;
        Ok(match protocol {
            Protocol::Nbd => Endpoint::Nbd(fx.dir.join("nbd.sock")),
            Protocol::Iscsi => {
                fx.pstorage(&format!("iscsi create -n {volume}"))?;
                let option = if barrier == Barrier::LunWithoutCache { " --durability sync" } else { "" };
                fx.pstorage(&format!("iscsi lun-add -t {volume} -l 0 --volume {volume}{option}"))?;
                Endpoint::Iscsi(free_port(Ipv4Addr::LOCALHOST)?)
            }
            Protocol::VhostUser => Endpoint::VhostUser(fx.dir.join("vhost-user.sock")),
            Protocol::Loop => Endpoint::Loop,
        })
    }

    pub fn start_gateway(&self, fx: &Fixture) -> Result<Process> {
        let volume = &fx.volume;
        let (arguments, ready) = match self {
            Endpoint::Nbd(socket) => (format!("nbd --socket {}", socket.display()), "Serving"),
            Endpoint::Iscsi(portal) => (format!("iscsi serve -t {volume} --portal {portal} --node {NODE}"), "Serving"),
            Endpoint::VhostUser(socket) => (format!("vhost-user {volume} --socket {}", socket.display()), "Serving"),
            Endpoint::Loop => (format!("map {volume} --driver loop --foreground"), "/dev/loop"),
        };
        let (mut command, log) = (fx.cluster.dev().command(), fx.dir.join("gateway.log"));
        command.args(arguments.split(' '));
        let _ = std::fs::rename(&log, log.with_extension("old"));
        let mut gateway = Process::start("gateway", command, &log)?;
        gateway.wait_for(ready, 0, TIMEOUT)?;
        Ok(gateway)
    }

    pub fn connect(&self, fx: &Fixture, gateway: &Process) -> Result<Box<dyn Writer>> {
        let source = fx.source.clone();
        Ok(match self {
            Endpoint::Nbd(socket) => Box::new(Direct { client: NbdClient::connect(socket, &fx.volume)?, source }),
            Endpoint::Iscsi(portal) => {
                let client = IscsiClient::connect(*portal, &format!("{IQN_PREFIX}{}", fx.volume), 0)?;
                Box::new(Direct { client, source })
            }
            Endpoint::VhostUser(socket) => {
                let disks = format!(
                    "-drive id=source,if=none,format=raw,readonly=on,file={} -device virtio-blk-pci,drive=source {}",
                    source.display(),
                    manual::qemu_disk_options("-chardev", socket)?
                );
                let qemu_arguments = disks.split_whitespace().map(String::from).collect();
                let options = Options { shared_memory: true, qemu_arguments, ..Options::default() };
                Box::new(Guest(Machine::start(&Image::build(&fx.dir.join("guest"), &[])?, &options)?))
            }
            Endpoint::Loop => {
                let mut unmap = fx.cluster.dev().command();
                unmap.args(["unmap", "--force", &fx.volume]);
                let (unmap, output) = (Unmap(unmap), gateway.output()?);
                let device = output
                    .split_whitespace()
                    .find(|word| word.starts_with("/dev/loop"))
                    .context("`map` printed no device")?;
                let open = |flags| File::options().write(true).custom_flags(O_DIRECT | flags).open(device);
                Box::new(Device { plain: open(0)?, synchronous: open(O_DSYNC)?, source, _unmap: unmap })
            }
        })
    }
}

/// Starts the agent that a LUN in cluster mode needs.
pub(super) fn start_agent(fx: &Fixture) -> Result<Process> {
    let mut command = fx.cluster.dev().command();
    command.args(["agent", "--simulated", "--node", NODE, "-a", "127.0.0.1"]);
    let log = fx.dir.join(format!("agent-{}.log", fx.volume));
    _ = std::fs::rename(&log, log.with_extension("old"));
    let mut agent = Process::start("agent", command, &log)?;
    agent.wait_for("has joined", 0, TIMEOUT)?;
    Ok(agent)
}

/// Calls `write` with the offset and the data of each write.
fn for_each_write(
    batch: Batch,
    source: &std::path::Path,
    mut write: impl FnMut(u64, &[u8]) -> Result<()>,
) -> Result<()> {
    for writes in batch {
        let offsets = (writes.offset..).step_by(writes.size as usize);
        offsets
            .zip(writes.read_from(source)?.chunks(writes.size as usize))
            .try_for_each(|(at, data)| write(at, data))?;
    }
    Ok(())
}

struct Direct<C> {
    client: C,
    source: PathBuf,
}

impl<C: BlockClient> Writer for Direct<C> {
    fn write(&mut self, batch: Batch, fua: bool) -> Result<()> {
        for_each_write(batch, &self.source, |offset, data| {
            self.client.run(Request::Write { offset, data, fua }).map(drop)
        })
    }
    fn flush(&mut self) -> Result<()> {
        self.client.run(Request::Flush).map(drop)
    }
}

/// A guest with the source file as `/dev/vdb` and the volume as `/dev/vdc`.
struct Guest(Machine);

impl Writer for Guest {
    fn write(&mut self, batch: Batch, fua: bool) -> Result<()> {
        let mut script = format!("echo write {} >/sys/block/vdc/cache_type", if fua { "through" } else { "back" });
        for super::Writes { offset, size, count } in batch {
            let first = offset / size;
            script +=
                &format!("\ndd if=/dev/vdb of=/dev/vdc oflag=direct bs={size} skip={first} seek={first} count={count}");
        }
        self.0.run_ok(&script, guest::TIMEOUT).map(drop)
    }
    fn flush(&mut self) -> Result<()> {
        self.0.run_ok("sync /dev/vdc", guest::TIMEOUT).map(drop)
    }
}

/// A mapped volume. The kernel sets FUA on the writes of `synchronous`.
struct Device {
    plain: File,
    synchronous: File,
    source: PathBuf,
    _unmap: Unmap,
}

impl Writer for Device {
    fn write(&mut self, batch: Batch, fua: bool) -> Result<()> {
        let file = if fua { &self.synchronous } else { &self.plain };
        for_each_write(batch, &self.source, |offset, data| {
            let mut buffer = vec![0; data.len() + PAGE];
            let start = buffer.as_ptr().align_offset(PAGE);
            let aligned = &mut buffer[start..start + data.len()];
            aligned.copy_from_slice(data);
            Ok(file.write_all_at(aligned, offset)?)
        })
    }
    fn flush(&mut self) -> Result<()> {
        Ok(self.plain.sync_data()?)
    }
}

/// Removes the machine's loop device when dropped.
struct Unmap(Command);

impl Drop for Unmap {
    fn drop(&mut self) {
        match self.0.output() {
            Ok(output) if output.status.success() => {}
            failure => eprintln!("failed to unmap the volume; see `pstorage showmapped`: {failure:?}"),
        }
    }
}
