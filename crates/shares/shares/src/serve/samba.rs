//! Runs Samba. Its users, their accounts and its SID come from the share's definition, so they are the same on every node.

use super::sandbox::{self, FILES, ROOT};
use super::{Process, REFRESH_INTERVAL, Service};
use crate::{Network, Server, Share, Smb};
use anyhow::{Context, Result, bail, ensure};
use rustix::process::Signal;
use session::cluster::ClusterSpec;
use session::link::Link;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

const CONFIGURATION: &str = "/run/pstorage-share/smb.conf";
const PASSWORDS: &str = "/run/pstorage-share/private/smbpasswd";
/// The share's own account files, each with the file of the host that it replaces.
const ACCOUNTS: [(&str, &str); 2] =
    [("/run/pstorage-share/passwd", "/etc/passwd"), ("/run/pstorage-share/group", "/etc/group")];

pub struct Samba {
    share: Share,
    next_check: Instant,
    server: Process,
    files: Process,
}

fn smb_of(share: &Share) -> Result<&Smb> {
    let Server::Smb(smb) = &share.server else { bail!("the share's protocol has changed") };
    Ok(smb)
}

fn configuration(share: &Share, smb: &Smb) -> String {
    let (name, ip, port) = (&share.name, share.address.ip(), share.address.port());
    let server = format!("PS{:012X}", share.id >> 16);
    let networks = share.networks.iter().flat_map(|network| network.with_nonzero_prefixes());
    let networks = Vec::from_iter(networks.map(Network::for_samba)).join(" ");
    let readers = smb.users.iter().filter(|(_, user)| user.read_only).map(|(name, _)| name.as_str());
    let readers = Vec::from_iter(readers).join(" ");
    // Other hosts change the files too, and cannot break an oplock.
    // Samba's password file is a copy of the definition. The failing `passwd program` refuses a change that would not last.
    format!(
        "[global]
server role = standalone server
netbios name = {server}
server string = pstorage
interfaces = {ip}
bind interfaces only = yes
smb ports = {port}
disable netbios = yes
server min protocol = SMB2_10
server multi channel support = no
hosts allow = {networks}
passdb backend = smbpasswd:{PASSWORDS}
unix password sync = yes
passwd program = /bin/false %u
map to guest = never
restrict anonymous = 2
load printers = no
disable spoolss = yes
printcap name = /dev/null
usershare path =
smb2 leases = no
private dir = {ROOT}/private
binddns dir = {ROOT}/private
lock directory = {ROOT}/lock
state directory = {ROOT}/state
cache directory = {ROOT}/cache
pid directory = {ROOT}/lock
ncalrpc dir = {ROOT}/ncalrpc
log file = {ROOT}/log
max log size = 1000

[{name}]
path = {FILES}
read only = no
read list = {readers}
oplocks = no
level2 oplocks = no
durable handles = no
strict sync = yes
map archive = no
create mask = 0664
directory mask = 0775
vfs objects = shadow_copy2
shadow:snapdir = .snapshots
shadow:snapdirseverywhere = yes
shadow:sort = desc
"
    )
}

/// Returns the content of the files in [`ACCOUNTS`].
fn accounts(smb: &Smb) -> [String; 2] {
    let mut passwd = "root:x:0:0::/root:/bin/false\nnobody:x:65534:65534::/nonexistent:/bin/false\n".to_owned();
    let mut members: BTreeMap<u32, Vec<&str>> = [(0, vec![]), (65534, vec![])].into();
    for (name, user) in &smb.users {
        passwd += &format!("{name}:x:{}:{}::/nonexistent:/bin/false\n", user.uid, user.gid);
        [user.gid].iter().chain(&user.groups).for_each(|gid| members.entry(*gid).or_default().push(name));
    }
    // No user's name has a capital letter.
    [passwd, members.iter().map(|(gid, names)| format!("Group{gid}:x:{gid}:{}\n", names.join(","))).collect()]
}

fn write_files(share: &Share) -> Result<()> {
    let (smb, mut passwords) = (smb_of(share)?, String::new());
    for (name, user) in &smb.users {
        let (uid, no_lm_hash, hash) = (user.uid, "X".repeat(32), u128::from_be_bytes(user.nt_hash));
        passwords += &format!("{name}:{uid}:{no_lm_hash}:{hash:032X}:[UX         ]:LCT-00000001:\n");
    }
    for ((own, hosts), content) in ACCOUNTS.into_iter().zip(accounts(smb)) {
        // It is written in place, because the mount refers to the inode.
        std::fs::write(own, content)?;
        sandbox::substitute(own, hosts).with_context(|| format!("cannot mount the share's accounts on {hosts}"))?;
    }
    sandbox::write(CONFIGURATION, 0o644, &configuration(share, smb))?;
    Ok(sandbox::write(PASSWORDS, 0o600, &passwords)?)
}

fn set_sid(id: u64) -> Result<()> {
    let sid = format!("S-1-5-21-{}-{}-1", id >> 32, id & 0xffff_ffff);
    let output = Command::new("net").args(["-s", CONFIGURATION, "setlocalsid", &sid]).stdin(Stdio::null()).output();
    let output = output.context("cannot run Samba's `net`")?;
    ensure!(output.status.success(), "cannot set Samba's SID: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}

fn start_server() -> Result<Process> {
    let mut command = Command::new("smbd");
    command.args(["--foreground", "--no-process-group", "--debug-stdout", "-s", CONFIGURATION]);
    Process::start("Samba", command.stdout(std::io::stderr()))
}

impl Samba {
    pub fn start(at: &ClusterSpec, share: &Share) -> Result<Samba> {
        let mut files = Process::mount(at, &share.path, FILES, &["-o", "snapshot-names=gmt"])?;
        for (name, mode) in [("private", 0o700), ("lock", 0o755), ("state", 0o755), ("cache", 0o755)] {
            sandbox::create_directory(&format!("{ROOT}/{name}"), mode)?;
        }
        // The host's name service cache and its winbind know other users.
        for directory in ["/run/nscd", "/run/samba"].into_iter().filter(|path| Path::new(path).is_dir()) {
            sandbox::hide(directory)?;
        }
        write_files(share)?;
        set_sid(share.id)?;
        files.wait_until_mounted()?;
        Ok(Samba { share: share.clone(), next_check: Instant::now(), server: start_server()?, files })
    }
}

impl Service for Samba {
    fn poll(&mut self, _: &mut Link, _: bool) -> Result<()> {
        if Instant::now() >= self.next_check {
            self.next_check = Instant::now() + REFRESH_INTERVAL;
            ACCOUNTS.into_iter().try_for_each(|(own, hosts)| sandbox::substitute(own, hosts))?;
        }
        self.files.check().and_then(|()| self.server.check())
    }

    fn reconfigure(&mut self, share: &Share) -> Result<()> {
        let (old, new) = (&smb_of(&self.share)?.users, &smb_of(share)?.users);
        let keeps_all_access =
            share.networks == self.share.networks && old.iter().all(|(name, user)| new.get(name) == Some(user));
        // A connection that was open before a reload could log a new read-only user in with the old configuration.
        let adds_reader = new.iter().any(|(name, user)| user.read_only && !old.contains_key(name));
        if keeps_all_access && !adds_reader {
            write_files(share)?;
        } else {
            // Samba checks access only when a client connects.
            self.server.end(Signal::TERM);
            write_files(share)?;
            self.server = start_server()?;
        }
        self.share = share.clone();
        Ok(())
    }

    fn stop(self: Box<Self>, _: &mut Link) {
        let Samba { mut server, mut files, .. } = *self;
        server.end(Signal::TERM);
        drop(server);
        files.end(Signal::TERM);
    }
}
