//! Turns what an administrator asks for into the definition of a share.

use super::{Network, Nfs, Options, Profile, Protocol, Server, Share, Smb};
use crate::files::normalize_path;
use ::shares::{LEASE_SECONDS, LINUX_LEASE_SECONDS, check_with_samba, normalize_option};
use anyhow::{Context, Result};
use session::observer::Observer;
use session::{bail_as, ensure_as};
use std::net::{IpAddr, SocketAddr};

const DEFAULT_LEASE_SECONDS: u32 = 10;

/// Changes which clients may use a share. What is `None` stays as it is.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AccessChange {
    pub allow: Option<Vec<Network>>,
    pub allow_read: Option<Vec<Network>>,
    pub root_squash: Option<bool>,
    pub insecure_ports: Option<bool>,
}

impl AccessChange {
    pub fn is_empty(&self) -> bool {
        *self == AccessChange::default()
    }

    fn apply(&self, share: &mut Share) -> Result<()> {
        if let Some(networks) = &self.allow {
            share.networks.clone_from(networks);
        }
        let Server::Nfs(nfs) = &mut share.server else {
            ensure_as!(
                InvalidInput,
                AccessChange { allow: None, ..self.clone() }.is_empty(),
                "of the access options, an SMB share takes only --allow; see `pstorage share user --help`"
            );
            ensure_as!(
                InvalidInput,
                self.allow.as_ref().is_none_or(|networks| !networks.is_empty()),
                "--allow needs a list of networks; write 0.0.0.0/0,::/0 to admit all"
            );
            return Ok(());
        };
        if let Some(networks) = &self.allow_read {
            nfs.read_only_networks.clone_from(networks);
        }
        nfs.root_squash = self.root_squash.unwrap_or(nfs.root_squash);
        nfs.insecure_ports = self.insecure_ports.unwrap_or(nfs.insecure_ports);
        Ok(())
    }

    /// Returns the options of `share set` that make this change.
    fn describe(&self) -> Vec<String> {
        let list = |networks: &Vec<Network>| match networks.is_empty() {
            true => "(empty)".into(),
            false => Vec::from_iter(networks.iter().map(Network::to_string)).join(","),
        };
        let options = [
            ("allow", self.allow.as_ref().map(list)),
            ("allow-read", self.allow_read.as_ref().map(list)),
            ("root-squash", self.root_squash.map(word)),
            ("insecure-ports", self.insecure_ports.map(word)),
        ];
        describe_options(options).collect()
    }
}

pub(super) fn word(is_on: bool) -> String {
    String::from(if is_on { "yes" } else { "no" })
}

/// Returns the command-line form of those options that have a value.
pub(super) fn describe_options<const N: usize>(options: [(&str, Option<String>); N]) -> impl Iterator<Item = String> {
    options.into_iter().filter_map(|(name, value)| Some(format!("--{name} {}", value?)))
}

/// Changes the options that an administrator has added to the configuration of Samba or NFS-Ganesha.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct OptionChange {
    /// Each is `NAME=VALUE`.
    pub set: Vec<String>,
    pub unset: Vec<String>,
}

impl OptionChange {
    fn apply(&self, share: &mut Share) -> Result<()> {
        let protocol = share.protocol();
        for name in &self.unset {
            let existed = share.options.remove(&normalize_option(protocol, name)).is_some();
            ensure_as!(NotFound, existed, "share `{}` has no option `{}`", share.name, name.escape_debug());
        }
        for setting in &self.set {
            let Some((name, value)) = setting.split_once('=') else {
                bail_as!(InvalidInput, "`{}` has no value; write NAME=VALUE", setting.escape_debug());
            };
            let (name, value) = (normalize_option(protocol, name), value.trim());
            share.options.insert(name.clone(), value.into());
            share.check()?;
            if protocol == Protocol::Smb {
                check_with_samba(&name, value)?;
            }
        }
        Ok(())
    }
}

/// What is `None` stays as it is.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ShareChange {
    pub path: Option<String>,
    pub access: AccessChange,
    pub profile: Option<Profile>,
    pub long_names: Option<bool>,
    pub options: OptionChange,
}

impl ShareChange {
    pub fn is_empty(&self) -> bool {
        *self == ShareChange::default()
    }

    /// Changes the share `name`, which is `server` or is attached to it.
    pub(super) fn apply(&self, server: &mut Share, name: &str) -> Result<()> {
        let path = self.path.as_deref().map(normalize_path).transpose()?;
        if let Server::Smb(smb) = &mut server.server
            && let Some(own) = smb.attached.get_mut(name)
        {
            ensure_as!(
                InvalidInput,
                ShareChange { path: None, ..self.clone() }.is_empty(),
                "share `{name}` has only a path of its own; its other settings are those of share `{}`",
                server.name
            );
            path.into_iter().for_each(|path| *own = path);
            return Ok(());
        }
        if let Some(path) = path {
            server.path = path;
        }
        self.access.apply(server)?;
        match &mut server.server {
            Server::Smb(smb) => {
                smb.profile = self.profile.unwrap_or(smb.profile);
                smb.long_names = self.long_names.unwrap_or(smb.long_names);
            }
            Server::Nfs(_) => {
                ensure_as!(InvalidInput, self.profile.is_none(), "--profile applies only to SMB; remove it");
                ensure_as!(InvalidInput, self.long_names.is_none(), "--long-names applies only to SMB; remove it");
            }
        }
        self.options.apply(server)
    }

    /// Returns the options of `share set` that make this change.
    pub(super) fn describe(&self) -> String {
        let mut all = self.access.describe();
        all.extend(describe_options([
            ("path", self.path.clone()),
            ("profile", self.profile.map(|profile| profile.name().into())),
            ("long-names", self.long_names.map(word)),
        ]));
        all.extend(self.options.set.iter().map(|setting| format!("--option '{setting}'")));
        all.extend(self.options.unset.iter().map(|name| format!("--unset-option '{name}'")));
        all.join(" ")
    }
}

/// Returns the name of a new share for a normalized path.
pub(super) fn name_for(path: &str, name: Option<&str>) -> String {
    let directory = path.rsplit('/').next().filter(|name| !name.is_empty());
    name.or(directory).unwrap_or("root").into()
}

/// What is `None` gets its default.
#[derive(Clone, Debug)]
pub struct NewShare {
    pub protocol: Protocol,
    pub path: String,
    pub name: Option<String>,
    pub address: IpAddr,
    /// The length of the address's network.
    pub prefix: Option<u8>,
    pub port: Option<u16>,
    pub access: AccessChange,
    pub lease_seconds: Option<u32>,
    pub profile: Option<Profile>,
}

impl NewShare {
    pub(super) fn definition(&self, observer: &dyn Observer) -> crate::Result<Share> {
        self.check_address()?;
        let path = normalize_path(&self.path)?;
        let mut share = Share {
            name: name_for(&path, self.name.as_deref()),
            address: SocketAddr::new(self.address, self.port.unwrap_or(self.protocol.default_port())),
            id: host::random::nonzero_u64().context("failed to get random bytes")?,
            networks: Vec::new(),
            server: self.server(observer)?,
            options: Options::new(),
            path,
        };
        let change = ShareChange { access: self.access.clone(), profile: self.profile, ..ShareChange::default() };
        let name = share.name.clone();
        change.apply(&mut share, &name)?;
        share.check()?;
        Ok(share)
    }

    fn server(&self, observer: &dyn Observer) -> Result<Server> {
        if self.protocol == Protocol::Smb {
            ensure_as!(InvalidInput, self.lease_seconds.is_none(), "--lease applies only to NFS; remove it");
            return Ok(Server::Smb(Smb::default()));
        }
        let lists = [&self.access.allow, &self.access.allow_read];
        ensure_as!(
            InvalidInput,
            lists.into_iter().flatten().any(|networks| !networks.is_empty()),
            "no client could use the share; name their networks with --allow or --allow-read"
        );
        let mut lease_seconds = self.lease_seconds.unwrap_or(DEFAULT_LEASE_SECONDS);
        if (*LEASE_SECONDS.start()..LINUX_LEASE_SECONDS).contains(&lease_seconds) {
            observer.warn(&format!(
                "the lease is raised to {LINUX_LEASE_SECONDS} s, because an idle Linux client would lose its locks with \
                 one of {lease_seconds} s"
            ));
            lease_seconds = LINUX_LEASE_SECONDS;
        }
        Ok(Server::Nfs(Nfs { read_only_networks: Vec::new(), root_squash: true, insecure_ports: false, lease_seconds }))
    }

    fn check_address(&self) -> Result<()> {
        let address = self.address;
        let is_host = !address.is_unspecified() && !address.is_multicast();
        ensure_as!(InvalidInput, is_host, "{address} is not the address of a host");
        let Some(prefix) = self.prefix else { return Ok(()) };
        let is_in_network = match address {
            // A larger network reserves its first and its last address.
            IpAddr::V4(ip) if (1..31).contains(&prefix) => ![0, u32::MAX << prefix].contains(&(ip.to_bits() << prefix)),
            IpAddr::V4(_) => (31..=32).contains(&prefix),
            IpAddr::V6(_) => (1..=128).contains(&prefix),
        };
        ensure_as!(InvalidInput, is_in_network, "{address}/{prefix} is not the address of a host in its network");
        Ok(())
    }
}
