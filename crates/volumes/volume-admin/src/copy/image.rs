//! Converts images that are not raw with `qemu-img`, through a private NBD server for the volume.

use anyhow::{Context, Result, bail, ensure};
use block::{Backend, Event};
use gateway::{ConnectionCounts, Gateway, Listener, Server};
use nbd::{Config, NbdServer};
use session::bail_as;
use session::observer::Observer;
use std::ffi::OsStr;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use volume_stack::VolumeStack;

const SOCKET: &str = "nbd.sock";
const CLOSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the name under which [`convert`] makes a volume available.
pub fn uri(volume: &str) -> String {
    format!("nbd+unix:///{volume}?socket={SOCKET}")
}

/// Returns the options with which a QEMU block driver reaches the same socket.
pub fn file_options() -> String {
    format!("file.driver=nbd,file.server.type=unix,file.server.path={SOCKET}")
}

pub fn read_only(volume: &str) -> Config {
    Config { exports: [volume.to_owned()].into(), read_only: true, ..Config::default() }
}

struct PrivateDirectory(PathBuf);

impl Drop for PrivateDirectory {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir(&self.0);
    }
}

/// An NBD server that records a lack of space, so that the command can report it once and with its type.
struct PrivateServer {
    nbd: NbdServer,
    lacks_space: bool,
}

impl AsFd for PrivateServer {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.nbd.as_fd()
    }
}

impl Server for PrivateServer {
    fn on_event(&mut self, backend: &mut dyn Backend, mut event: Event) {
        if let Event::Completed { result: Err(error @ block::Error::NoSpace), .. } = &mut event {
            self.lacks_space = true;
            // The NBD server would log the original error for each request in flight.
            *error = block::Error::Invalid("the conversion has run out of space");
        }
        self.nbd.on_event(backend, event);
    }

    fn poll(&mut self, backend: &mut dyn Backend, now: Instant) -> std::io::Result<()> {
        self.nbd.poll(backend, now)
    }

    fn deadline(&self) -> Option<Instant> {
        self.nbd.deadline()
    }

    fn shut_down(&mut self, backend: &mut dyn Backend) {
        self.nbd.shut_down(backend);
    }

    fn is_finished(&self) -> bool {
        self.nbd.is_finished()
    }

    fn connections(&self) -> ConnectionCounts {
        self.nbd.connections()
    }
}

/// Runs `qemu-img convert` while serving the volume to it. Paths in `arguments` must be absolute.
pub fn convert(
    storage: VolumeStack,
    config: Config,
    arguments: &[&OsStr],
    observer: &dyn Observer,
) -> Result<VolumeStack> {
    let path = std::env::temp_dir().join(format!("pstorage-{:016x}", host::random::nonzero_u64()?));
    std::fs::DirBuilder::new()
        .mode(0o700)
        .create(&path)
        .with_context(|| format!("cannot create `{}`", path.display()))?;
    let directory = PrivateDirectory(path);
    let nbd = NbdServer::new(config, vec![Listener::unix(&directory.0.join(SOCKET))?])?;
    let mut gateway = Gateway::new(PrivateServer { nbd, lacks_space: false }, storage)?;
    let shows_progress = observer.start_conversion();
    let mut command = Command::new("qemu-img");
    command.arg("convert").args(shows_progress.then_some("-p")).args(arguments);
    command.current_dir(&directory.0).stdin(Stdio::null()).stderr(Stdio::piped());
    command.stdout(if shows_progress { std::io::stderr().into() } else { Stdio::null() });
    let mut child = command.spawn().map_err(disk_image::Error::NoQemu)?;
    let errors = child.stderr.take().map(|pipe| std::thread::spawn(move || std::io::read_to_string(pipe)));
    let status = loop {
        let turn = gateway.turn(Duration::from_millis(50));
        if turn.is_err() || observer.is_cancelled() {
            child.kill().and_then(|()| child.wait())?;
            turn?;
            bail_as!(Cancelled, "interrupted");
        }
        if let Some(status) = child.try_wait()? {
            break status;
        }
    };
    ensure!(gateway.shut_down(CLOSE_TIMEOUT)?, "the cluster is not responding; see `pstorage status`");
    ensure!(!gateway.server.lacks_space, block::Error::NoSpace);
    if status.success() {
        return Ok(gateway.storage);
    }
    observer.check_cancelled()?;
    let errors = errors.and_then(|thread| thread.join().ok()?.ok()).unwrap_or_default();
    bail!("`qemu-img convert` failed ({status}): {}", errors.lines().take(3).collect::<Vec<_>>().join("; "))
}
