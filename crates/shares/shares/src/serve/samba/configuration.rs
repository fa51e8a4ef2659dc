//! Generates the content of Samba's files.

use crate::options::SAMBA_MODULES;
use crate::serve::probe::{PROBE_UID, PROBE_USER};
use crate::serve::sandbox::{FILES, ROOT};
use crate::{Network, Profile, Share, Smb, User};
use std::collections::BTreeMap;

pub const PASSWORDS: &str = "/run/pstorage-share/private/smbpasswd";
/// The module through which Samba asks the mount for the spelling of a name, instead of listing its directory.
pub const NAME_SEARCH_MODULE: &str = "glusterfs_fuse";

/// An administrator's options can override these. Mac resource forks stay in `._` files, because an extended attribute has at
/// most 64 KiB. Windows opens a program with the right to execute, which a file from a mount may lack. Samba gives an owner
/// full control only with the mode `rwx`, and sets the `x` of a new file for its archive attribute.
const DESKTOP: &str = "\
acl allow execute always = yes
map archive = yes
create mask = 0774
fruit:metadata = stream
fruit:resource = file
fruit:nfs_aces = no
fruit:veto_appledouble = no
fruit:wipe_intentionally_left_blank_rfork = yes
fruit:delete_empty_adfiles = yes
";

/// What the configuration needs to know about this node.
pub struct Node<'a> {
    /// Starts the command line of [`super::passwords::run_hook`].
    pub password_hook: &'a str,
    pub has_name_search: bool,
}

/// Returns where the directory of one of the server's shares is mounted.
pub fn mount_point(server: &Share, name: &str) -> String {
    if name == server.name { FILES.into() } else { format!("{FILES}-{name}") }
}

/// Names users by their SIDs. Samba would take a name such as `none` or `s-1-1-0` for a group.
fn sids(uids: impl Iterator<Item = u32>) -> String {
    Vec::from_iter(uids.map(|uid| format!("S-1-22-1-{uid}"))).join(" ")
}

fn modules(share: &Share, smb: &Smb, node: &Node) -> String {
    let is_desktop = smb.profile == Profile::Desktop;
    let modules = [
        share.options.get(SAMBA_MODULES).map(String::as_str),
        is_desktop.then_some("fruit streams_xattr"),
        Some("shadow_copy2"),
        (is_desktop && !smb.long_names && node.has_name_search).then_some(NAME_SEARCH_MODULE),
    ];
    Vec::from_iter(modules.into_iter().flatten()).join(" ")
}

/// The settings that no option may change. In `[global]`, those of a share are the default of all shares.
fn fixed_settings(share: &Share, node: &Node) -> String {
    let (ip, port) = (share.address.ip(), share.address.port());
    let server = format!("PS{:012X}", share.id >> 16);
    let networks = share.networks.iter().flat_map(|network| network.with_nonzero_prefixes());
    let networks = Vec::from_iter(networks.map(Network::for_samba)).join(" ");
    let hook = node.password_hook;
    // Other hosts change the files too, and cannot break an oplock.
    format!(
        "server role = standalone server
netbios name = {server}
interfaces = {ip}
bind interfaces only = yes
smb ports = {port}
disable netbios = yes
server multi channel support = no
hosts allow = {networks}
passdb backend = smbpasswd:{PASSWORDS}
check password script = {hook} %d
unix password sync = yes
passwd program = {hook} %d %u
passwd chat = *stored*
passwd chat timeout = 15
map to guest = never
restrict anonymous = 2
load printers = no
disable spoolss = yes
printcap name = /dev/null
usershare path =
private dir = {ROOT}/private
binddns dir = {ROOT}/private
lock directory = {ROOT}/lock
state directory = {ROOT}/state
cache directory = {ROOT}/cache
pid directory = {ROOT}/lock
ncalrpc dir = {ROOT}/ncalrpc
smb2 leases = no
oplocks = no
level2 oplocks = no
durable handles = no
strict sync = yes
shadow:snapdir = .snapshots
shadow:snapdirseverywhere = yes
shadow:sort = desc
"
    )
}

/// `served` has the names of the shares whose directories are mounted.
pub fn smb_conf<'a>(share: &Share, smb: &Smb, served: impl Iterator<Item = &'a String>, node: &Node) -> String {
    let mut text = format!(
        "[global]
server string = pstorage
server min protocol = SMB2_10
log file = {ROOT}/log
max log size = 1000
map archive = no
create mask = 0664
directory mask = 0775
"
    );
    if smb.profile == Profile::Desktop {
        text += DESKTOP;
    }
    // The last value of an option counts.
    for (name, value) in share.options.iter().filter(|(name, _)| *name != SAMBA_MODULES) {
        text += &format!("{name} = {value}\n");
    }
    text += &fixed_settings(share, node);
    // An empty list would admit all users, but this one always has the probe.
    let users = sids(smb.users.values().map(|user| user.uid).chain([PROBE_UID]));
    let writers = sids(smb.users.values().filter(|user| !user.read_only).map(|user| user.uid));
    let modules = modules(share, smb, node);
    for name in served {
        let path = mount_point(share, name);
        text += &format!(
            "
[{name}]
path = {path}
valid users = {users}
read only = yes
write list = {writers}
vfs objects = {modules}
"
        );
    }
    text
}

/// Returns the share's users and the account of the probe.
pub fn all_accounts(smb: &Smb, probe_hash: [u8; 16]) -> BTreeMap<String, User> {
    let probe = User { uid: PROBE_UID, gid: 65534, groups: Vec::new(), read_only: true, nt_hash: probe_hash };
    smb.users.clone().into_iter().chain([(PROBE_USER.into(), probe)]).collect()
}

/// Returns the content of `/etc/passwd` and `/etc/group`.
pub fn account_files(users: &BTreeMap<String, User>) -> [String; 2] {
    let mut passwd = "root:x:0:0::/root:/bin/false\nnobody:x:65534:65534::/nonexistent:/bin/false\n".to_owned();
    let mut members: BTreeMap<u32, Vec<&str>> = [(0, vec![]), (65534, vec![])].into();
    for (name, user) in users {
        passwd += &format!("{name}:x:{}:{}::/nonexistent:/bin/false\n", user.uid, user.gid);
        [user.gid].iter().chain(&user.groups).for_each(|gid| members.entry(*gid).or_default().push(name));
    }
    // No user's name has a capital letter.
    [passwd, members.iter().map(|(gid, names)| format!("Group{gid}:x:{gid}:{}\n", names.join(","))).collect()]
}

pub fn password_file(users: &BTreeMap<String, User>) -> String {
    let line = |(name, user): (&String, &User)| {
        let (uid, no_lm_hash, hash) = (user.uid, "X".repeat(32), u128::from_be_bytes(user.nt_hash));
        format!("{name}:{uid}:{no_lm_hash}:{hash:032X}:[UX         ]:LCT-00000001:\n")
    };
    users.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Protocol, Server, options};

    #[test]
    fn no_option_can_name_a_fixed_setting() {
        let share = Share {
            name: "docs".into(),
            path: "/docs".into(),
            address: "192.0.2.1:445".parse().unwrap(),
            id: 1,
            networks: Vec::new(),
            server: Server::Smb(Smb::default()),
            options: BTreeMap::new(),
        };
        let node = Node { password_hook: "hook", has_name_search: true };
        let text = smb_conf(&share, &Smb::default(), [&share.name].into_iter(), &node);
        let fixed = &text[text.find(&fixed_settings(&share, &node)).unwrap()..];
        for (name, _) in fixed.lines().filter_map(|line| line.split_once(" =")) {
            assert_eq!(options::check(Protocol::Smb, name, "a").is_ok(), name == SAMBA_MODULES, "{name}");
        }
    }
}
