//! What the cluster stores about a share. See `docs/internals/formats/shares.md`.

use crate::{Network, Options, options};
use anyhow::Result;
use md4::{Digest, Md4};
use serde::{Deserialize, Serialize};
use session::ensure_as;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use wire::file_shares::SHARE_NAME_MAX;

/// Twice the longest lease, which is the server's grace period, must fit into the cluster's.
pub const LEASE_SECONDS: RangeInclusive<u32> = 5..=45;
/// Linux renews a lease after two thirds of it, but never sooner than after 5 s. NFS-Ganesha counts whole seconds, and allows no
/// delay. The locks of an idle client would not outlast a shorter lease.
pub const LINUX_LEASE_SECONDS: u32 = 8;
/// The feature level from which a definition can have options, a profile and attached shares. Earlier releases do not serve it.
pub const SETTINGS_LEVEL: u16 = 18;
/// The most shares that are attached to one server. Each has a mount process.
const ATTACHED_MAX: usize = 63;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protocol {
    Nfs,
    Smb,
}

impl Protocol {
    pub const ALL: [Protocol; 2] = [Protocol::Nfs, Protocol::Smb];

    pub fn name(self) -> &'static str {
        match self {
            Protocol::Nfs => "nfs",
            Protocol::Smb => "smb",
        }
    }

    pub fn default_port(self) -> u16 {
        match self {
            Protocol::Nfs => 2049,
            Protocol::Smb => 445,
        }
    }
}

/// An unknown field may restrict access, so it makes the definition unreadable.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Share {
    pub name: String,
    pub path: String,
    pub address: SocketAddr,
    /// Random. It makes the identity of the server, which must be the same on every node.
    pub id: u64,
    /// The clients that may connect. For SMB, an empty list stands for all.
    pub networks: Vec<Network>,
    pub server: Server,
    /// What an administrator has added to the server's configuration.
    #[serde(default, skip_serializing_if = "is_default")]
    pub options: Options,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Server {
    Nfs(Nfs),
    Smb(Smb),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Nfs {
    pub read_only_networks: Vec<Network>,
    pub root_squash: bool,
    /// Clients may connect from ports above 1023.
    pub insecure_ports: bool,
    pub lease_seconds: u32,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Smb {
    pub users: BTreeMap<String, User>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub profile: Profile,
    /// Samba lists a directory to find a name in another case. The faster search allows only names of up to 227 bytes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub long_names: bool,
    /// The paths of the other shares of this server, by name. They have its address, users and settings.
    #[serde(default, skip_serializing_if = "is_default")]
    pub attached: BTreeMap<String, String>,
}

/// A set of Samba's modules and settings.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Profile {
    /// Plain files, as in release 0.4.
    #[default]
    Basic,
    /// What Windows and macOS expect, such as alternate data streams and programs that can be run.
    Desktop,
}

impl Profile {
    pub fn name(self) -> &'static str {
        match self {
            Profile::Basic => "basic",
            Profile::Desktop => "desktop",
        }
    }
}

impl Nfs {
    /// The lease that the server grants. Release 0.4 has stored shorter ones.
    pub fn effective_lease_seconds(&self) -> u32 {
        self.lease_seconds.max(LINUX_LEASE_SECONDS)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct User {
    pub uid: u32,
    pub gid: u32,
    /// The supplementary groups.
    pub groups: Vec<u32>,
    pub read_only: bool,
    /// See [`nt_hash`]. It is as good as the password.
    pub nt_hash: [u8; 16],
}

/// Returns the form of a password that SMB authenticates with.
pub fn nt_hash(password: &str) -> [u8; 16] {
    Md4::digest(Vec::from_iter(password.encode_utf16().flat_map(u16::to_le_bytes))).into()
}

/// Such a word needs no quoting in any of the servers' files.
fn is_word(text: &str, longest: usize) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.len() <= longest
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

pub fn check_name(name: &str) -> Result<()> {
    ensure_as!(
        InvalidInput,
        is_word(name, SHARE_NAME_MAX),
        "`{name}` cannot be the name of a share; choose up to {SHARE_NAME_MAX} letters, digits, `-`, `_` and `.`, starting \
         with a letter, with --name"
    );
    let is_special = ["global", "globals", "homes", "printers"].iter().any(|word| name.eq_ignore_ascii_case(word));
    ensure_as!(InvalidInput, !is_special, "Samba reserves the name `{name}`; choose another with --name");
    Ok(())
}

fn check_path(path: &str) -> Result<()> {
    let first = transfer::path::components(path)?.first().copied();
    ensure_as!(
        InvalidInput,
        first.is_some_and(|name| !name.starts_with(b".")),
        "`{path}` cannot be shared, because the root and its hidden directories hold the volumes and the cluster's own \
         records; share another directory"
    );
    Ok(())
}

pub fn check_user_name(name: &str) -> Result<()> {
    ensure_as!(
        InvalidInput,
        is_word(name, 32) && !name.contains(|c: char| c.is_ascii_uppercase()),
        "`{name}` cannot be the name of a user; choose up to 32 lower-case letters, digits, `-`, `_` and `.`, starting with \
         a letter"
    );
    ensure_as!(InvalidInput, !["root", "nobody"].contains(&name), "the user name `{name}` is reserved; choose another");
    Ok(())
}

impl Share {
    pub fn protocol(&self) -> Protocol {
        match self.server {
            Server::Nfs(_) => Protocol::Nfs,
            Server::Smb(_) => Protocol::Smb,
        }
    }

    pub fn smb(&self) -> Option<&Smb> {
        if let Server::Smb(smb) = &self.server { Some(smb) } else { None }
    }

    /// Returns the name and the path of this share, and of each that is attached to its server.
    pub fn paths(&self) -> impl Iterator<Item = (&str, &str)> {
        let attached = self.smb().into_iter().flat_map(|smb| &smb.attached);
        [(&self.name, &self.path)].into_iter().chain(attached).map(|(name, path)| (name.as_str(), path.as_str()))
    }

    /// Returns one of the shares of this server, as if it had the server to itself.
    pub fn select(&self, name: &str) -> Option<Share> {
        let (name, path) = self.paths().find(|(own, _)| *own == name)?;
        let mut share = Share { name: name.into(), path: path.into(), ..self.clone() };
        if let Server::Smb(smb) = &mut share.server {
            smb.attached.clear();
        }
        Some(share)
    }

    /// Whether the definition needs [`SETTINGS_LEVEL`].
    pub fn has_later_settings(&self) -> bool {
        let has_any = |smb: &Smb| smb.profile != Profile::Basic || smb.long_names || !smb.attached.is_empty();
        !self.options.is_empty() || self.smb().is_some_and(has_any)
    }

    /// Returns what a client mounts.
    pub fn location(&self) -> String {
        let (ip, name) = (self.address.ip(), &self.name);
        match self.protocol() {
            Protocol::Nfs if ip.is_ipv6() => format!("[{ip}]:/{name}"),
            Protocol::Nfs => format!("{ip}:/{name}"),
            Protocol::Smb => format!("//{ip}/{name}"),
        }
    }

    /// Runs before a definition is stored, and before one is used.
    pub fn check(&self) -> Result<()> {
        let mut names = BTreeSet::new();
        for (name, path) in self.paths() {
            check_name(name)?;
            check_path(path)?;
            let is_new = names.insert(name.to_ascii_lowercase());
            ensure_as!(
                Exists,
                is_new,
                "SMB ignores case, so the server already has `{name}`; choose another with --name"
            );
        }
        self.options.iter().try_for_each(|(name, value)| options::check(self.protocol(), name, value))?;
        match &self.server {
            Server::Nfs(nfs) => self.check_nfs(nfs),
            Server::Smb(smb) => smb.check(),
        }
    }

    fn check_nfs(&self, nfs: &Nfs) -> Result<()> {
        let (shortest, longest) = LEASE_SECONDS.into_inner();
        let is_valid = LEASE_SECONDS.contains(&nfs.lease_seconds);
        ensure_as!(InvalidInput, is_valid, "the lease must be from {shortest} to {longest} seconds");
        for network in self.networks.iter().chain(&nfs.read_only_networks) {
            ensure_as!(
                InvalidInput,
                !(100..128).contains(&network.prefix()),
                "NFS-Ganesha accepts no prefix from 100 to 127, as in {network}; list the hosts, or a larger network"
            );
        }
        for network in &nfs.read_only_networks {
            let is_twice = self.networks.contains(network);
            ensure_as!(InvalidInput, !is_twice, "{network} is in both --allow and --allow-read; remove it from one");
        }
        Ok(())
    }
}

impl Smb {
    fn check(&self) -> Result<()> {
        let has_space = self.attached.len() <= ATTACHED_MAX;
        ensure_as!(NoSpace, has_space, "a server can have {ATTACHED_MAX} further shares; add one with its own address");
        let mut uids = BTreeSet::new();
        for (name, user) in &self.users {
            check_user_name(name)?;
            // Samba derives a 32-bit RID from twice the id.
            let is_valid = |id: &u32| (1..=2_000_000_000).contains(id);
            ensure_as!(
                InvalidInput,
                [user.uid, user.gid].iter().chain(&user.groups).all(is_valid) && user.uid != 65534,
                "the ids of `{name}` must be from 1 to 2000000000, and the uid must not be that of nobody"
            );
            ensure_as!(Exists, uids.insert(user.uid), "two users would have the uid {}; choose another", user.uid);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: [&str; 3] = [
        concat!(
            r#"{"name":"data","path":"/data","address":"192.0.2.50:2049","id":7,"networks":["192.0.2.0/24"],"server":"#,
            r#"{"nfs":{"read_only_networks":["::/0"],"root_squash":true,"insecure_ports":false,"lease_seconds":10}}}"#
        ),
        concat!(
            r#"{"name":"docs","path":"/a b","address":"[2001:db8::5]:445","id":8,"networks":[],"server":{"smb":{"users":"#,
            r#"{"web":{"uid":1000,"gid":100,"groups":[5],"read_only":false,"nt_hash":[0,0,0,0,0,0,0,0,0,0,0,0,0,0,0,1]}}}}}"#
        ),
        concat!(
            r#"{"name":"docs","path":"/docs","address":"192.0.2.51:445","id":9,"networks":[],"server":{"smb":{"users":{},"#,
            r#""profile":"desktop","long_names":true,"attached":{"sales":"/sales"}}},"options":{"veto files":"/*.tmp/"}}"#
        ),
    ];

    #[test]
    fn stored_definitions_stay_readable_and_unknown_fields_are_refused() {
        for text in STORED {
            let share: Share = serde_json::from_str(text).unwrap();
            share.check().unwrap();
            assert_eq!(serde_json::to_string(&share).unwrap(), text);
            assert!(serde_json::from_str::<Share>(&text.replace(r#""id""#, r#""kerberos":true,"id""#)).is_err());
        }
    }

    #[test]
    fn only_a_definition_that_0_4_cannot_read_needs_the_later_level() {
        for (index, text) in STORED.into_iter().enumerate() {
            assert_eq!(serde_json::from_str::<Share>(text).unwrap().has_later_settings(), index == 2);
        }
    }

    #[test]
    fn the_clusters_records_and_text_with_a_meaning_for_a_server_are_refused() {
        let share: Share = serde_json::from_str(STORED[0]).unwrap();
        for path in ["/", "/./", "/.shares", "//.volumes/x", "/data/..", "data"] {
            assert!(Share { path: path.into(), ..share.clone() }.check().is_err(), "{path}");
        }
        for name in ["", "Global", "a]\n[b", "a;b", "%u", "a\"", &"a".repeat(49)] {
            assert!(check_name(name).is_err(), "{name}");
        }
        for name in ["root", "Web", "a:0", "@staff", "a b"] {
            assert!(check_user_name(name).is_err(), "{name}");
        }
    }

    #[test]
    fn the_hash_is_that_of_ntlm() {
        assert_eq!(u128::from_be_bytes(nt_hash("password")), 0x8846_f7ea_ee8f_b117_ad06_bdd8_30b7_586c);
    }
}
