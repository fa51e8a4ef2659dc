//! Runs NFS-Ganesha, and keeps the cluster's grace period in step with the server's.

use super::probe::{self, Probe};
use super::sandbox::{self, FILES, ROOT};
use super::target::Target;
use super::{Process, Reconfigured, Repeated, Service};
use crate::options::GANESHA_BLOCKS;
use crate::{Network, Server, Share};
use anyhow::{Context, Result, bail, ensure};
use rustix::process::Signal;
use session::link::Link;
use std::cmp::Reverse;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use types::SessionId;
use wire::file_shares::{Grace, SHARES_DIRECTORY, ShareOp, ShareStatus};
use wire::names::MetaOutcome;

const CONFIGURATION: &str = "/run/pstorage-share/ganesha.conf";
/// Where the share's own directory in the cluster is mounted.
const STATE: &str = "/run/pstorage-share/state";
/// Ganesha keeps a directory here for each client that has state.
const CLIENTS: &str = "/run/pstorage-share/state/v4recov";
/// It moves those directories here at its start, and deletes them when its grace period ends.
const RECLAIMING_CLIENTS: &str = "/run/pstorage-share/state/v4old";
/// Shorter than the time for which the mount keeps the locks of a server that has crashed.
const BEGIN_GRACE_TIMEOUT: Duration = Duration::from_secs(3);

pub struct Ganesha {
    name: String,
    target: Target,
    /// That of `files`.
    session: SessionId,
    /// The server has started without any record of a client.
    refuses_reclaims: bool,
    has_left_grace: Option<Arc<AtomicBool>>,
    grace: Grace,
    status: Repeated,
    /// Dropped first, so that the server cannot release a lock.
    files: Process,
    state: Process,
    server: Process,
    /// That of `files`. It is closed only after the server has been killed, which would pass the errors of a dead mount on to its
    /// clients. That of `state` must not be kept, because a thread of this process may be waiting for that mount.
    device: Option<OwnedFd>,
}

fn configuration(share: &Share) -> Result<String> {
    let Server::Nfs(nfs) = &share.server else { bail!("the share's protocol has changed") };
    let with_access = |networks: &[Network], access| Vec::from_iter(networks.iter().map(|network| (*network, access)));
    let mut networks = [with_access(&share.networks, "RW"), with_access(&nfs.read_only_networks, "RO")].concat();
    // The first match decides.
    networks.sort_by_key(|(network, _)| Reverse(network.prefix()));
    let mut clients = String::new();
    for (network, access) in networks {
        for part in network.with_nonzero_prefixes() {
            clients += &format!("  CLIENT {{ Clients = {part}; Access_Type = {access}; Protocols = 4; }}\n");
        }
    }
    let (name, id, ip, port) = (&share.name, share.id, share.address.ip(), share.address.port());
    // The probe reads no data, and only root on this node can connect as it does.
    let monitor = probe::loopback(ip);
    clients += &format!(
        "  CLIENT {{ Clients = {monitor}; Access_Type = MDONLY_RO; Protocols = 4; PrivilegedPort = true; Squash = all; }}\n"
    );
    let [export, core, version_4, cache, log] = GANESHA_BLOCKS.map(|block| {
        let line =
            |(name, value): (&String, _)| Some(format!(" {} = {value};", name.strip_prefix(block)?.strip_prefix('.')?));
        String::from_iter(share.options.iter().filter_map(line))
    });
    let lease = nfs.effective_lease_seconds();
    let (grace, fsid) = (2 * lease, id >> 1);
    let (squash, is_secure) = (if nfs.root_squash { "root_squash" } else { "no_root_squash" }, !nfs.insecure_ports);
    // A handle contains the mount's device number, which differs between nodes. `Major64` drops the minor number, and the major
    // number of a FUSE mount is always zero. Other hosts change the files too, so Ganesha must cache no attribute or name.
    // Release 6 would exit without CAP_SYS_RESOURCE, which containers lack. Release 4 ignores the option that allows that.
    Ok(format!(
        r#"NFS_CORE_PARAM {{
  Bind_addr = {ip}; NFS_Port = {port}; Protocols = 4;
  Enable_UDP = false; Enable_NLM = false; Enable_RQUOTA = false; Clustered = false;
  Allow_Set_Io_Flusher_Fail = true;{core}
}}
NFS_KRB5 {{ Active_krb5 = false; }}
NFSv4 {{
  Lease_Lifetime = {lease}; Grace_Period = {grace};
  RecoveryBackend = fs; RecoveryRoot = "{STATE}";
  Server_Owner = "pstorage-{id:016x}"; Server_Scope = "pstorage-{id:016x}";
  Only_Numeric_Owners = true; Delegations = false;{version_4}
}}
MDCACHE {{ Dir_Chunk = 0;{cache} }}
LOG {{{log} }}
EXPORT {{
  Export_Id = 1; Path = "{FILES}"; Pseudo = "/{name}"; Filesystem_Id = {fsid}.1;
  Protocols = 4; Transports = TCP; SecType = sys; Attr_Expiration_Time = 0;
  Access_Type = None; PrivilegedPort = {is_secure};
  Squash = {squash}; Anonymous_Uid = 65534; Anonymous_Gid = 65534;{export}
  FSAL {{ Name = VFS; fsid_type = Major64; }}
{clients}}}
"#
    ))
}

fn entries(directory: &str) -> io::Result<Vec<fs::DirEntry>> {
    match fs::read_dir(directory) {
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.collect(),
    }
}

/// Ganesha deletes the records that an interrupted grace period has left, before their clients have returned. They must count
/// as current ones, or this process would take their absence for the end of the next grace period.
fn prepare_client_records(refuses_reclaims: bool) -> io::Result<()> {
    for entry in entries(RECLAIMING_CLIENTS)? {
        let current = Path::new(CLIENTS).join(entry.file_name());
        if current.exists() { fs::remove_dir_all(entry.path()) } else { fs::rename(entry.path(), current) }?;
    }
    if refuses_reclaims {
        entries(CLIENTS)?.iter().try_for_each(|entry| fs::remove_dir_all(entry.path()))?;
    }
    Ok(())
}

/// Returns a flag that is set when Ganesha's grace period has ended. A thread looks, because that can wait for the cluster.
fn watch_grace_period() -> io::Result<Arc<AtomicBool>> {
    let flag = Arc::new(AtomicBool::new(false));
    let has_ended = flag.clone();
    std::thread::Builder::new().name("grace".into()).spawn(move || {
        while !fs::read_dir(RECLAIMING_CLIENTS).is_ok_and(|mut clients| clients.next().is_none()) {
            std::thread::sleep(Duration::from_millis(100));
        }
        has_ended.store(true, Ordering::Release);
    })?;
    Ok(flag)
}

impl Ganesha {
    pub fn start(link: &mut Link, target: &Target) -> Result<Ganesha> {
        let share = &target.share;
        let name = share.name.clone();
        // Over io_uring, the kernel fails the requests that it was passing to a mount when that died.
        let mut files = Process::mount(&link.at, &share.path, FILES, &["--nfs-share", &name, "-o", "queue=device"])?;
        let mut state = Process::mount(&link.at, &format!("/{SHARES_DIRECTORY}/{name}"), STATE, &[])?;
        files.wait_until_mounted()?;
        state.wait_until_mounted()?;
        let warn = |e: &anyhow::Error| tracing::warn!("NFS clients can get errors if the mount crashes: {e}");
        let device = files.duplicate_device().inspect_err(warn).ok();
        let status = link.meta(ShareOp::Status { name: name.clone() }.into())??;
        let MetaOutcome::Share(ShareStatus { server: Some(session), grace }) = status else {
            bail!("the mount has lost its session");
        };
        let refuses_reclaims = grace == Grace::Forfeited;
        prepare_client_records(refuses_reclaims).context("cannot prepare the records of the NFS clients")?;
        sandbox::write(CONFIGURATION, 0o600, &configuration(share)?)?;

        // Clients resend their unstable writes only if the epoch has changed. The default is the time in seconds.
        let epoch = (host::random::nonzero_u64()? >> 33).to_string();
        let mut command = Command::new("ganesha.nfsd");
        command.args(["-F", "-L", "STDERR", "-f", CONFIGURATION, "-E", &epoch]);
        // It must not take the name of the host's own server on the bus.
        command.args(["-p", &format!("{ROOT}/ganesha.pid")]).env("DBUS_SYSTEM_BUS_ADDRESS", "unix:path=/dev/null");
        let server = Process::start("NFS-Ganesha", &mut command)?;
        let (status, has_left_grace) = (Repeated::new(), None);
        Ok(Ganesha {
            name,
            target: target.clone(),
            session,
            refuses_reclaims,
            has_left_grace,
            grace,
            status,
            files,
            state,
            server,
            device,
        })
    }
}

impl Service for Ganesha {
    fn poll(&mut self, link: &mut Link, is_listening: bool) -> Result<()> {
        [&mut self.files, &mut self.state, &mut self.server].into_iter().try_for_each(Process::check)?;
        // Ganesha has moved the records before it listens.
        if is_listening && self.has_left_grace.is_none() {
            self.has_left_grace = Some(watch_grace_period()?);
        }
        let has_left_grace = self.has_left_grace.as_ref().is_some_and(|flag| flag.load(Ordering::Acquire));
        let next = || match (self.name.clone(), has_left_grace && self.grace != Grace::Ended) {
            (name, true) => Some(ShareOp::EndGrace { name, server: self.session }.into()),
            (name, false) => Some(ShareOp::Status { name }.into()),
        };
        match self.status.poll(link, next) {
            None => {}
            Some(Ok(MetaOutcome::Done)) => self.grace = Grace::Ended,
            Some(Ok(MetaOutcome::Share(status))) if status.server == Some(self.session) => {
                let is_safe = status.grace != Grace::Forfeited || self.refuses_reclaims;
                ensure!(is_safe, "another host has taken a lock that an NFS client could still reclaim");
                self.grace = status.grace;
            }
            Some(_) => bail!("the mount has lost its session, and with it the locks of the NFS clients"),
        }
        Ok(())
    }

    fn probe(&self) -> Probe {
        Probe::Nfs { share: self.name.clone() }
    }

    fn reconfigure(&mut self, target: &Target) -> Result<Reconfigured> {
        // A reload applies only some options, and only logs an invalid one.
        if target.directories != self.target.directories || target.share.options != self.target.share.options {
            return Ok(Reconfigured::NeedsRestart);
        }
        sandbox::write(CONFIGURATION, 0o600, &configuration(&target.share)?)?;
        self.server.signal(Signal::HUP);
        Ok(Reconfigured::Done)
    }

    fn stop(mut self: Box<Self>, link: &mut Link) {
        let begin = ShareOp::BeginGrace { name: self.name.clone(), server: self.session };
        // Otherwise the mount is killed. It keeps its locks until its session ends, which also starts the grace period.
        if let Ok(Some(Ok(_))) = link.meta_with_timeout(BEGIN_GRACE_TIMEOUT, begin.into()) {
            // To its clients, this must be a crash. In an orderly shutdown, Ganesha would revoke their state.
            self.server.signal(Signal::KILL);
            self.device = None;
            self.server.end(Signal::KILL);
            self.state.signal(Signal::TERM);
            self.files.end(Signal::TERM);
            self.state.end(Signal::TERM);
        } else {
            [&mut self.files, &mut self.state, &mut self.server].into_iter().for_each(|p| p.signal(Signal::KILL));
            self.device = None;
            // The next server may need the port at once.
            self.server.wait_for_exit();
        }
    }
}
