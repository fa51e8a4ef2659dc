//! Decides which initiators may have a session. The same rules apply at login and after a change of the configuration.

use crate::config::{Account, Port, Target};
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// The addresses of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Endpoints {
    /// The address that the listener is bound to, which may be a wildcard.
    pub portal: SocketAddr,
    pub local: SocketAddr,
    pub peer: SocketAddr,
}

/// The status class and detail of a failed login (RFC 7143, 11.13.5).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LoginStatus {
    InitiatorError = 0x0200,
    AuthenticationFailed = 0x0201,
    NotAuthorised = 0x0202,
    NotFound = 0x0203,
    UnsupportedVersion = 0x0205,
    MissingParameter = 0x0207,
    UnsupportedSessionType = 0x0209,
    NoSuchSession = 0x020a,
    InvalidDuringLogin = 0x020b,
    TargetError = 0x0300,
    ServiceUnavailable = 0x0301,
}

impl LoginStatus {
    pub fn because(self, reason: impl Into<String>) -> Refusal {
        Refusal { status: self, reason: reason.into() }
    }
}

#[derive(Debug)]
pub(crate) struct Refusal {
    pub status: LoginStatus,
    /// For the log. The initiator learns only the status.
    pub reason: String,
}

/// Who an initiator claims to be, and what it asks for.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    pub initiator: String,
    /// `None` for a discovery session.
    pub target: Option<String>,
    /// The account whose secret the initiator has proved to know.
    pub account: Option<Account>,
}

pub(crate) struct Policy {
    pub target: Target,
    pub portals: Vec<SocketAddr>,
    pub insecure: bool,
    /// All portals of a server form one group, whose tag is the id of its port.
    pub port: u16,
    /// The other ports that have a gateway.
    pub running: BTreeSet<u16>,
    /// Why no login is accepted now.
    pub obstacle: Option<&'static str>,
}

impl Policy {
    pub fn check_ready(&self) -> Result<(), Refusal> {
        self.obstacle.map_or(Ok(()), |obstacle| Err(LoginStatus::ServiceUnavailable.because(obstacle)))
    }

    /// The checks that do not depend on authentication.
    pub fn check_names(&self, identity: &Identity, endpoints: &Endpoints) -> Result<(), Refusal> {
        let exposure = self.target.check_portal(endpoints.portal, self.insecure);
        exposure.map_err(|error| LoginStatus::NotAuthorised.because(error.to_string()))?;
        match &identity.target {
            Some(name) if !name.eq_ignore_ascii_case(self.target.iqn()) => {
                Err(LoginStatus::NotFound
                    .because(format!("it asks for {name:?}, but the target is {}", self.target.iqn())))
            }
            Some(_) if !self.target.is_allowed_by_acl(&identity.initiator) => {
                Err(LoginStatus::NotAuthorised.because("the initiator is not in the target's ACL"))
            }
            _ => Ok(()),
        }
    }

    /// Discovery needs no authentication, because initiators have separate credentials for it and usually none.
    pub fn requires_chap(&self, identity: &Identity) -> bool {
        identity.target.is_some() && self.target.requires_chap()
    }

    pub fn admit(&self, identity: &Identity, endpoints: &Endpoints) -> Result<(), Refusal> {
        self.check_names(identity, endpoints)?;
        let reason = match &identity.account {
            Some(account) if self.target.account(&account.user) != Some(account) => {
                format!("the CHAP account {:?} has been removed or changed", account.user)
            }
            None if self.requires_chap(identity) => {
                "the target requires CHAP, and the initiator has not used it".into()
            }
            _ => return Ok(()),
        };
        Err(LoginStatus::AuthenticationFailed.because(reason))
    }

    /// The addresses to announce over a connection, each with its portal group tag. A wildcard of this gateway stands for
    /// the address that the initiator has reached, and that of another one is left out.
    pub fn addresses(&self, endpoints: &Endpoints) -> Vec<(SocketAddr, u16)> {
        let (local, ports) = (endpoints.local.ip().to_canonical(), self.target.ports());
        let is_expected = |port: &&Port| self.running.contains(&port.id) || (port.managed && ports.is_started());
        let others = ports.all().iter().filter(|port| port.id != self.port).filter(is_expected);
        let others = others.flat_map(|port| port.portals.iter().map(|portal| (portal, port.id)));
        let mut addresses = vec![(SocketAddr::new(local, endpoints.local.port()), self.port)];
        for (portal, group) in self.portals.iter().map(|portal| (portal, self.port)).chain(others) {
            let ip = match portal.ip().to_canonical() {
                ip if ip.is_unspecified() && ip.is_ipv4() == local.is_ipv4() && group == self.port => local,
                ip if ip.is_unspecified() || (ip.is_loopback() && !local.is_loopback()) => continue,
                ip => ip,
            };
            let address = SocketAddr::new(ip, portal.port());
            if addresses.iter().all(|(other, _)| *other != address) {
                addresses.push((address, group));
            }
        }
        addresses
    }
}
