//! Runs Samba. Its users, their accounts and its SID come from the share's definition, so they are the same on every node.

mod configuration;
pub mod passwords;

use super::connections::protect_new_connections;
use super::probe::Probe;
use super::sandbox::{self, ROOT};
use super::target::{Directory, Target};
use super::{Process, REFRESH_INTERVAL, Reconfigured, Service};
use crate::packages::has_samba_module;
use crate::{Profile, Server, Share, Smb};
use anyhow::{Context, Result, bail, ensure};
use configuration::{NAME_SEARCH_MODULE, Node, PASSWORDS, mount_point};
use passwords::PasswordChanges;
use rustix::process::Signal;
use session::cluster::ClusterSpec;
use session::link::Link;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

const CONFIGURATION: &str = "/run/pstorage-share/smb.conf";
/// The share's own account files, each with the file of the host that it replaces.
const ACCOUNTS: [(&str, &str); 2] =
    [("/run/pstorage-share/passwd", "/etc/passwd"), ("/run/pstorage-share/group", "/etc/group")];

pub struct Samba {
    server: Process,
    files: Files,
    next_check: Instant,
    has_listened: bool,
}

/// All that the server uses: its mounts, its configuration and its accounts.
struct Files {
    at: ClusterSpec,
    share: Share,
    /// By the name of the share.
    mounts: BTreeMap<String, (Directory, Process)>,
    /// Random, and valid only for this run.
    probe_hash: [u8; 16],
    password_changes: PasswordChanges,
}

fn smb_of(share: &Share) -> Result<&Smb> {
    let Server::Smb(smb) = &share.server else { bail!("the share's protocol has changed") };
    Ok(smb)
}

fn hashes(smb: &Smb) -> BTreeMap<String, [u8; 16]> {
    smb.users.iter().map(|(name, user)| (name.clone(), user.nt_hash)).collect()
}

fn run_tool(program: &str, arguments: &[&str]) -> Result<String> {
    let output = Command::new(program).args(["-s", CONFIGURATION]).args(arguments).stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("cannot run Samba's `{program}`"))?;
    let message = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "Samba's `{program}` has failed: {}", message.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into())
}

/// Whether a running server can change from one definition to the other. Samba checks a client's address only when it connects.
fn can_reload(old: &Share, new: &Share) -> Result<bool> {
    let (old_smb, new_smb) = (smb_of(old)?, smb_of(new)?);
    Ok(old.networks == new.networks
        && old.options == new.options
        && old_smb.profile == new_smb.profile
        && old_smb.long_names == new_smb.long_names)
}

impl Files {
    /// Starts the mounts that are missing, and returns their names.
    fn start_mounts(&mut self, directories: &BTreeMap<String, Directory>) -> Result<Vec<String>> {
        let mut arguments = vec!["-o", "snapshot-names=gmt"];
        arguments.extend((smb_of(&self.share)?.profile == Profile::Desktop).then_some("--smb-share"));
        let names = Vec::from_iter(directories.keys().filter(|name| !self.mounts.contains_key(*name)).cloned());
        for name in &names {
            let directory = directories[name].clone();
            let mount = Process::mount(&self.at, &directory.path, &mount_point(&self.share, name), &arguments)?;
            self.mounts.insert(name.clone(), (directory, mount));
        }
        Ok(names)
    }

    fn wait_until_mounted(&mut self, names: &[String]) -> Result<()> {
        let mut started = self.mounts.iter_mut().filter(|(name, _)| names.contains(name));
        started.try_for_each(|(_, (_, mount))| mount.wait_until_mounted())
    }

    fn write(&self) -> Result<()> {
        let smb = smb_of(&self.share)?;
        let accounts = configuration::all_accounts(smb, self.probe_hash);
        for ((own, hosts), content) in ACCOUNTS.into_iter().zip(configuration::account_files(&accounts)) {
            // The mount refers to the inode.
            sandbox::write_in_place(own, &content)?;
            sandbox::substitute(own, hosts).with_context(|| format!("cannot mount the share's accounts on {hosts}"))?;
        }
        let password_hook = &format!("/proc/{}/exe share password-hook", std::process::id());
        let node = Node { password_hook, has_name_search: has_samba_module(NAME_SEARCH_MODULE) };
        sandbox::write(CONFIGURATION, 0o644, &configuration::smb_conf(&self.share, smb, self.mounts.keys(), &node))?;
        self.write_passwords()
    }

    /// Samba writes this file too. Whatever it writes lasts only if it is in the cluster.
    fn write_passwords(&self) -> Result<()> {
        let mut accounts = configuration::all_accounts(smb_of(&self.share)?, self.probe_hash);
        for (name, user) in &mut accounts {
            user.nt_hash = self.password_changes.current(name).unwrap_or(user.nt_hash);
        }
        let content = configuration::password_file(&accounts);
        if !std::fs::read(PASSWORDS).is_ok_and(|current| current == content.as_bytes()) {
            sandbox::write(PASSWORDS, 0o600, &content)?;
        }
        Ok(())
    }
}

impl Samba {
    pub fn start(at: &ClusterSpec, Target { share, directories }: &Target) -> Result<Samba> {
        for (name, mode) in [("private", 0o700), ("lock", 0o755), ("state", 0o755), ("cache", 0o755)] {
            sandbox::create_directory(&format!("{ROOT}/{name}"), mode)?;
        }
        let mut files = Files {
            at: at.clone(),
            share: share.clone(),
            mounts: BTreeMap::new(),
            probe_hash: host::random::nonzero_u128()?.to_be_bytes(),
            password_changes: PasswordChanges::listen(at, &share.name)?,
        };
        let started = files.start_mounts(directories)?;
        // The host's name service cache and its winbind know other users.
        for directory in ["/run/nscd", "/run/samba"].into_iter().filter(|path| Path::new(path).is_dir()) {
            sandbox::hide(directory)?;
        }
        files.password_changes.update(hashes(smb_of(share)?));
        files.write()?;
        run_tool("net", &["setlocalsid", &format!("S-1-5-21-{}-{}-1", share.id >> 32, share.id & 0xffff_ffff)])?;
        files.wait_until_mounted(&started)?;

        let mut command = Command::new("smbd");
        command.args(["--foreground", "--no-process-group", "--debug-stdout", "-s", CONFIGURATION]);
        let server = Process::start("Samba", command.stdout(std::io::stderr()))?;
        Ok(Samba { server, files, next_check: Instant::now(), has_listened: false })
    }

    /// Sends a message to the server, which passes it on to the process of each client.
    fn control(&self, message: &[&str]) -> Result<()> {
        run_tool("smbcontrol", &[&[self.server.id().to_string().as_str()], message].concat()).map(drop)
    }

    /// Disconnects the clients of the shares whose directories have changed, and of no other.
    fn end_outdated_mounts(&mut self, directories: &BTreeMap<String, Directory>) -> Result<()> {
        let outdated =
            self.files.mounts.extract_if(.., |name, (directory, _)| directories.get(name) != Some(directory));
        for (name, (_, mut mount)) in Vec::from_iter(outdated) {
            sandbox::detach(&mount_point(&self.files.share, &name));
            self.control(&["close-share", &name])?;
            mount.end(Signal::TERM);
        }
        Ok(())
    }

    /// Samba reads a user's ids and rights only at the login, so the sessions of a changed user have to end.
    /// `smbcontrol idmap kill` is meant for this, but Samba 4.17 takes a matching session for an error, and ends none.
    fn end_sessions(&self, smb: &Smb, uids: &BTreeSet<u32>) -> Result<()> {
        // A line starts with the process and the user, who appears as a number if the account has been removed.
        for line in run_tool("net", &["status", "sessions", "parseable"])?.lines() {
            let mut fields = line.split('\\');
            let (Some(Ok(process)), Some(user)) = (fields.next().map(str::parse), fields.next()) else { continue };
            let uid = smb.users.get(user).map(|user| user.uid).or_else(|| user.parse().ok());
            if uid.is_some_and(|uid| uids.contains(&uid)) {
                self.server.signal_member(process, Signal::TERM);
            }
        }
        Ok(())
    }
}

impl Service for Samba {
    fn poll(&mut self, _: &mut Link, is_listening: bool) -> Result<()> {
        if is_listening && !std::mem::replace(&mut self.has_listened, true) {
            let warn = |e| tracing::warn!("clients may wait for their own timeout if this node fails: {e:#}");
            let listener = self.server.duplicate_listener(self.files.share.address);
            listener.and_then(protect_new_connections).unwrap_or_else(warn);
        }
        self.files.password_changes.poll();
        if Instant::now() >= self.next_check {
            self.next_check = Instant::now() + REFRESH_INTERVAL;
            ACCOUNTS.into_iter().try_for_each(|(own, hosts)| sandbox::substitute(own, hosts))?;
            self.files.write_passwords()?;
        }
        self.files.mounts.values_mut().try_for_each(|(_, mount)| mount.check())?;
        self.server.check()
    }

    fn probe(&self) -> Probe {
        Probe::Smb { shares: self.files.mounts.keys().cloned().collect(), nt_hash: self.files.probe_hash }
    }

    fn reconfigure(&mut self, Target { share, directories }: &Target) -> Result<Reconfigured> {
        if !can_reload(&self.files.share, share)? {
            return Ok(Reconfigured::NeedsRestart);
        }
        let old = std::mem::replace(&mut self.files.share, share.clone());
        self.end_outdated_mounts(directories)?;
        let started = self.files.start_mounts(directories)?;
        self.files.wait_until_mounted(&started)?;

        let smb = smb_of(share)?;
        let own_changes = self.files.password_changes.update(hashes(smb));
        self.files.write()?;
        self.control(&["reload-config"])?;
        let mut changed = BTreeSet::new();
        for (name, before) in &smb_of(&old)?.users {
            let mut unchanged = before.clone();
            if own_changes.contains(name) {
                unchanged.nt_hash = smb.users[name].nt_hash;
            }
            if smb.users.get(name) != Some(&unchanged) {
                // Samba caches accounts.
                self.control(&["idmap", "delete", &format!("USER {name}")])?;
                changed.insert(before.uid);
            }
        }
        if !changed.is_empty() {
            self.end_sessions(smb, &changed)?;
        }
        Ok(Reconfigured::Done)
    }

    fn stop(self: Box<Self>, _: &mut Link) {
        let Samba { mut server, mut files, .. } = *self;
        server.end(Signal::TERM);
        drop(server);
        files.mounts.values_mut().for_each(|(_, mount)| mount.signal(Signal::TERM));
        files.mounts.values_mut().for_each(|(_, mount)| mount.wait_for_exit());
    }
}
