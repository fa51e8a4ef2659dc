//! Brings a gateway back once its node has rejoined, without the guests that could overwrite newer data.

use crate::last_session::LastSession;
use crate::process::{Options, is_stopping, stop_flag};
use agentd::rejoin;
use anyhow::{Context, Result};
use gateway::{Cutoff, KeptVolumes, Listener};
use lifecycle::notify;
use serde::{Deserialize, Serialize};
use session::cluster::ClusterSpec;
use session::leader::Leader;
use session::link::Link;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use terminal::exit::Fenced;
use volume_admin::volumes::{self, attachment};
use wire::volume::VolumeEvent;
use wire::volume::attachment::WriterId;

/// Holds the [`Predecessor`] as JSON.
const VARIABLE: &str = "PSTORAGE_GATEWAY_AFTER_FENCE";
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// What a gateway passes on to the process that replaces it. Its Unix socket becomes that one's standard input.
#[derive(Serialize, Deserialize)]
struct Predecessor {
    cutoff: Duration,
    /// Each address that was asked for, with the actual port.
    addresses: BTreeMap<SocketAddr, SocketAddr>,
    has_socket: bool,
}

/// A gateway's latest fence. It is stored, so that a restart does not admit the old guests either.
#[derive(Serialize, Deserialize)]
struct Record {
    gateway: String,
    boot: String,
    /// When the gateway had closed its connections, on the boot clock.
    cutoff: Duration,
}

fn predecessor() -> Option<Predecessor> {
    serde_json::from_str(&std::env::var(VARIABLE).ok()?).ok()
}

pub(crate) fn is_returning() -> bool {
    std::env::var_os(VARIABLE).is_some()
}

fn boot_id() -> String {
    fs::read_to_string(BOOT_ID).unwrap_or_default().trim().into()
}

/// A writer that loses its volume later is fenced by the cluster, so the result may be kept.
fn find_kept_volumes(link: &mut Link, is_served: impl Fn(&str) -> bool) -> Result<KeptVolumes> {
    let (own, mut kept) = (attachment::identity(link), KeptVolumes::new());
    for volume in volumes::all_volumes(&mut Leader::of(link)?)? {
        let Some(name) = String::from_utf8(volume.name).ok().filter(|name| is_served(name)) else { continue };
        for writer in volume.attachment.writers().filter(|writer| writer.host == own.host) {
            if let WriterId::Process { boot, namespace, pid, start, .. } = writer.id
                && (boot, namespace) == (own.boot, own.namespace)
            {
                kept.entry((pid, start)).or_default().insert(name.clone());
            }
        }
    }
    Ok(kept)
}

/// The sockets of a gateway that returns after a fence.
pub struct Return {
    at: ClusterSpec,
    name: String,
    dir: PathBuf,
    predecessor: Option<Predecessor>,
    cutoff: Arc<Cutoff>,
    /// When this program began to run, on the boot clock.
    started: Duration,
    addresses: BTreeMap<SocketAddr, SocketAddr>,
    /// The socket stays open, so that it keeps its owner and mode, and a new guest waits instead of failing.
    socket: Option<Listener>,
    has_served: bool,
}

impl Return {
    /// `name` identifies the gateway among those of its node, across restarts.
    pub fn new(at: &ClusterSpec, name: String) -> Result<Return> {
        let dir = rejoin::gateway_dir(at.name()?, &session::node::name(at)?).unwrap_or_default();
        let predecessor = predecessor();
        let path = dir.join(file_name(&name));
        let stored = fs::read(&path).ok().and_then(|text| serde_json::from_slice::<Record>(&text).ok());
        let stored = stored.filter(|record| record.gateway == name && record.boot == boot_id());
        let time = predecessor.as_ref().map(|earlier| earlier.cutoff).or(stored.map(|record| record.cutoff));
        // By a restart, the operator vouches for the clients that the gateway cannot identify.
        let cutoff = Arc::new(Cutoff::new(time, predecessor.is_some(), path));
        let started = Duration::from_nanos(host::clock::now().0);
        let addresses = BTreeMap::new();
        let has_served = false;
        Ok(Return { at: at.clone(), name, dir, predecessor, cutoff, started, addresses, socket: None, has_served })
    }

    /// Whether this process has replaced a gateway that was fenced.
    pub fn is_returning(&self) -> bool {
        self.predecessor.is_some()
    }

    /// For listeners that the caller creates itself.
    pub fn cutoff(&self) -> Option<Arc<Cutoff>> {
        Some(self.cutoff.clone())
    }

    pub fn listen_tcp(&mut self, address: SocketAddr) -> Result<Listener> {
        let earlier = self.predecessor.as_mut().and_then(|earlier| earlier.addresses.remove(&address));
        let listener = Listener::tcp(earlier.unwrap_or(address))?;
        self.addresses.extend(listener.address().map(|actual| (address, actual)));
        Ok(listener.with_cutoff(self.cutoff()))
    }

    /// A gateway has at most one Unix socket.
    pub fn listen_unix(&mut self, path: &Path) -> Result<Listener> {
        let listener = match self.predecessor.as_ref().is_some_and(|earlier| earlier.has_socket) {
            true => {
                let inherited = std::io::stdin().as_fd().try_clone_to_owned()?;
                rustix::stdio::dup2_stdin(File::open("/dev/null")?)?;
                // Its file may have been removed in the meantime.
                Listener::from_unix(inherited.into(), path).or_else(|_| Listener::unix(path))?
            }
            false => Listener::unix(path)?,
        };
        self.socket = Some(listener.try_clone()?);
        Ok(listener.with_cutoff(self.cutoff()))
    }

    /// Like [`Options::connect`], but a gateway that is returning waits for the cluster as long as it takes.
    pub fn connect(&self, options: &Options, purpose: &str) -> Result<Link> {
        loop {
            match options.connect(&self.at, purpose) {
                Err(e) if self.predecessor.is_some() => {
                    tracing::warn!("the gateway cannot return yet: {e:#}");
                    std::thread::sleep(RETRY_INTERVAL);
                    if !self.await_rejoin()? {
                        return Err(Fenced(e).into());
                    }
                }
                Err(e) => return Err(e),
                Ok(mut link) => return self.check_missed_fence(&mut link).map(|()| link),
            }
        }
    }

    /// Refuses the earlier guests if the previous process of this gateway has missed a fence. [`Self::connect`] includes this.
    pub fn check_missed_fence(&self, link: &mut Link) -> Result<()> {
        let last = self.last_session();
        let was_fenced = || last.was_fenced(&self.at).context("cannot check whether this node was fenced");
        if !self.is_returning() && was_fenced()? {
            tracing::warn!("the node was fenced while this gateway was down; it refuses this host's earlier guests");
            self.cutoff.advance(self.started);
            self.store_record(self.started)?;
        }
        // A host without any configuration of the cluster is no node, and must not get a directory that suggests otherwise.
        let is_configured = self.dir.ancestors().nth(2).is_some_and(Path::exists);
        if is_configured && let Err(e) = last.store(link.event_loop().node().session()) {
            tracing::warn!("after a crash, this gateway cannot tell whether its node was fenced: {e:#}");
        }
        Ok(())
    }

    /// Lets the guests from before a fence continue on the exclusive volumes that they have kept. `is_served` selects the volumes
    /// of this gateway. Its server must serve only one, or enforce [`gateway::Stream::only_volumes`].
    pub fn admit_remaining_writers(&self, link: &mut Link, is_served: impl Fn(&str) -> bool) {
        if !self.cutoff.is_set() {
            return;
        }
        match find_kept_volumes(link, is_served) {
            Ok(volumes) => self.cutoff.set_kept_volumes(volumes),
            Err(e) => tracing::warn!("cannot tell which earlier guests may continue; restart the gateway: {e:#}"),
        }
    }

    fn last_session(&self) -> LastSession {
        LastSession::new(&self.dir, boot_id(), file_name(&self.name))
    }

    fn store_record(&self, cutoff: Duration) -> Result<()> {
        let record = Record { gateway: self.name.clone(), boot: boot_id(), cutoff };
        session::json_file::write(&self.dir, &file_name(&self.name), &record)
    }

    /// Notes that the gateway may have guests.
    pub fn note_guests(&mut self) {
        self.has_served = true;
    }

    /// It must be called in each iteration of the gateway's loop.
    pub fn tick(&mut self, link: &mut Link) {
        self.note_guests();
        for guest in self.cutoff.take_refusals() {
            link.report(VolumeEvent::GuestRefused { guest });
        }
        // A successor must be able to listen while this gateway flushes.
        self.socket.take_if(|_| is_stopping());
    }

    /// Calls `serve`, and replaces this process if that ends in a fence from which the gateway may return. `prepare` can add
    /// to the command that does so.
    pub fn run(
        mut self,
        serve: impl FnOnce(&mut Return) -> Result<()>,
        prepare: impl FnOnce(&mut Command),
    ) -> Result<()> {
        let result = serve(&mut self);
        if self.has_served && result.as_ref().is_err_and(|e| e.is::<Fenced>()) {
            self.replace_process(prepare)
                .unwrap_or_else(|e| tracing::warn!("the gateway cannot return after the fence: {e:#}"));
        }
        result
    }

    fn await_rejoin(&self) -> Result<bool> {
        let stop = stop_flag()?;
        let mut watchdog = notify::Watchdog::from_environment();
        notify::status("waiting for the node to rejoin after a fence");
        rejoin::wait(&self.at, "the gateway returns", || {
            watchdog.tick();
            stop.is_set()
        })
    }

    /// Returns without an error if the gateway has to stay away.
    fn replace_process(self, prepare: impl FnOnce(&mut Command)) -> Result<()> {
        let cutoff = Duration::from_nanos(host::clock::now().0);
        let file = file_name(&self.name);
        lifecycle::create_dirs(&self.dir)?;
        let lock = File::open(&self.dir).and_then(|dir| dir.lock_shared().map(|()| dir));
        let _lock = lock.with_context(|| format!("failed to lock `{}`", self.dir.display()))?;
        self.store_record(cutoff)?;
        // The fence was not missed, so it must not come back after an operator has removed the record.
        self.last_session().forget();
        if !self.await_rejoin()? {
            // An operator who has fenced the node also decides which guests continue.
            return if is_stopping() { Ok(()) } else { Ok(fs::remove_file(self.dir.join(file))?) };
        }
        tracing::warn!(
            "the node has rejoined after a fence; the gateway returns, and refuses this host's earlier guests"
        );
        let predecessor = Predecessor { cutoff, addresses: self.addresses, has_socket: self.socket.is_some() };
        let mut command = notify::replacement();
        rejoin::pass_on(&mut command);
        if let Some(socket) = &self.socket {
            command.stdin(socket.as_fd().try_clone_to_owned()?);
        }
        prepare(command.env(VARIABLE, serde_json::to_string(&predecessor)?));
        Err(command.exec().into())
    }
}

fn file_name(gateway: &str) -> String {
    format!("{:08x}.json", checksum::crc32c(gateway.as_bytes()))
}
