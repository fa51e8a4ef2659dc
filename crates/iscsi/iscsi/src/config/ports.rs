//! The target ports: one for each gateway. Registrations name a port by its id, so a gateway keeps its id when it restarts.

use super::Error;
use serde::{Deserialize, Serialize};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

pub const PORTS_MAX: usize = 32;
pub(super) const ADDRESSES_MAX: usize = 16;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Port {
    /// The relative target port id, the target port group and the portal group tag.
    pub id: u16,
    pub node: String,
    pub portals: Vec<SocketAddr>,
    /// The node's agent runs the gateway. Otherwise this records a gateway that was started in another way.
    pub managed: bool,
}

impl Port {
    /// An address that any host can have identifies a portal only together with its node.
    pub fn has_portal(&self, node: &str, portal: SocketAddr) -> bool {
        let ip = portal.ip().to_canonical();
        self.portals.contains(&portal)
            && (self.node == node || !(ip == Ipv4Addr::LOCALHOST || ip == Ipv6Addr::LOCALHOST || ip.is_unspecified()))
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Ports {
    /// The port that was assigned last is at the end.
    all: Vec<Port>,
    /// The id that was assigned last. A new port must not inherit the registrations of a deleted one.
    #[serde(default)]
    last_id: u16,
    /// The agents run the managed ports.
    started: bool,
    /// They do so with `--insecure`.
    insecure: bool,
}

impl Ports {
    pub fn all(&self) -> &[Port] {
        &self.all
    }

    pub fn managed(&self) -> impl Iterator<Item = &Port> {
        self.all.iter().filter(|port| port.managed)
    }

    pub fn is_started(&self) -> bool {
        self.started
    }

    pub fn is_insecure(&self) -> bool {
        self.insecure
    }

    pub fn start(&mut self, insecure: bool) {
        (self.started, self.insecure) = (true, insecure);
    }

    pub fn stop(&mut self) {
        (self.started, self.insecure) = (false, false);
    }

    /// Adds a portal to the managed port of a node, and returns that port's id. `running` names the ports that have a
    /// gateway now.
    pub fn add_portal(&mut self, node: &str, portal: SocketAddr, running: &[u16]) -> Result<u16, Error> {
        if portal.port() == 0 || portal.ip().is_multicast() {
            return Err(Error::InvalidPortal(portal));
        }
        let is_in_use = |port: &&Port| port.has_portal(node, portal) && (port.managed || running.contains(&port.id));
        if let Some(port) = self.all.iter().find(is_in_use) {
            return Err(Error::PortalExists { portal, node: port.node.clone() });
        }
        let Some(port) = self.all.iter_mut().find(|port| port.managed && port.node == node) else {
            let id = self.assign(node, &[portal], running)?;
            self.all.iter_mut().for_each(|port| port.managed |= port.id == id);
            return Ok(id);
        };
        if port.portals.len() >= ADDRESSES_MAX {
            return Err(Error::TooManyPortals);
        }
        port.portals.push(portal);
        Ok(port.id)
    }

    /// Removes one portal of a node, or all. A port goes with its last portal.
    pub fn remove_portals(&mut self, node: &str, portal: Option<SocketAddr>) -> Result<(), Error> {
        let is_named = |other: &SocketAddr| portal.is_none_or(|portal| portal == *other);
        if !self.all.iter().any(|port| port.node == node && port.portals.iter().any(is_named)) {
            return Err(Error::NoSuchPortal(node.into()));
        }
        self.all.iter_mut().filter(|port| port.node == node).for_each(|port| port.portals.retain(|p| !is_named(p)));
        self.all.retain(|port| !port.portals.is_empty());
        Ok(())
    }

    /// Returns the id for a gateway: that of the port which had one of its portals, or a new one. If there are too many,
    /// the oldest port without a gateway gives way.
    pub fn assign(&mut self, node: &str, portals: &[SocketAddr], running: &[u16]) -> Result<u16, Error> {
        if portals.len() > ADDRESSES_MAX {
            return Err(Error::TooManyPortals);
        }
        let known = self.all.iter_mut().filter(|port| portals.iter().any(|portal| port.has_portal(node, *portal)));
        if let Some(port) = known.max_by_key(|port| port.managed) {
            if !port.managed {
                (port.node, port.portals) = (node.into(), portals.to_vec());
            }
            return Ok(port.id);
        }
        if self.all.len() >= PORTS_MAX {
            let unused = self.all.iter().position(|port| !port.managed && !running.contains(&port.id));
            self.all.remove(unused.ok_or(Error::TooManyPorts)?);
        }
        let mut ids = (1..=u16::MAX).map(|step| self.last_id.wrapping_add(step));
        let id = ids.find(|id| *id != 0 && self.all.iter().all(|port| port.id != *id)).ok_or(Error::TooManyPorts)?;
        self.last_id = id;
        self.all.push(Port { id, node: node.into(), portals: portals.to_vec(), managed: false });
        Ok(id)
    }

    pub(super) fn validated(self) -> Result<Ports, Error> {
        let is_valid = |(at, port): (usize, &Port)| {
            port.id != 0
                && at < PORTS_MAX
                && (1..=ADDRESSES_MAX).contains(&port.portals.len())
                && self.all[..at].iter().all(|other| other.id != port.id)
        };
        if self.all.iter().enumerate().all(is_valid) { Ok(self) } else { Err(Error::InvalidPorts) }
    }
}
