//! Turns what an administrator asks for into the definition of a share.

use super::{Network, Nfs, Protocol, Server, Share, Smb};
use crate::files::normalize_path;
use anyhow::{Context, Result};
use session::ensure_as;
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

    pub(super) fn apply(&self, share: &mut Share) -> Result<()> {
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
    pub(super) fn describe(&self) -> String {
        let list = |networks: &Vec<Network>| match networks.is_empty() {
            true => "(empty)".into(),
            false => Vec::from_iter(networks.iter().map(Network::to_string)).join(","),
        };
        let word = |is_on| String::from(if is_on { "yes" } else { "no" });
        let options = [
            ("allow", self.allow.as_ref().map(list)),
            ("allow-read", self.allow_read.as_ref().map(list)),
            ("root-squash", self.root_squash.map(word)),
            ("insecure-ports", self.insecure_ports.map(word)),
        ];
        Vec::from_iter(options.into_iter().filter_map(|(name, value)| Some(format!("--{name} {}", value?)))).join(" ")
    }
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
}

impl NewShare {
    pub(super) fn definition(&self) -> crate::Result<Share> {
        self.check_address()?;
        let path = normalize_path(&self.path)?;
        let directory = path.rsplit('/').next().filter(|name| !name.is_empty());
        let mut share = Share {
            name: self.name.as_deref().or(directory).unwrap_or("root").into(),
            address: SocketAddr::new(self.address, self.port.unwrap_or(self.protocol.default_port())),
            id: host::random::nonzero_u64().context("failed to get random bytes")?,
            networks: Vec::new(),
            server: self.server()?,
            path,
        };
        self.access.apply(&mut share)?;
        share.check()?;
        Ok(share)
    }

    fn server(&self) -> Result<Server> {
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
        let lease_seconds = self.lease_seconds.unwrap_or(DEFAULT_LEASE_SECONDS);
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
