//! Lets `pstorage dissolve` ask the host managers what they would destroy. See `docs/internals/protocols/dissolving.md`.

use crate::{Cluster, Result};
use anyhow::Context;
use serde::{Deserialize, Serialize};
use session::link::Link;
use session::records::{Record, Watcher};
use std::net::SocketAddr;
use wire::attributes::{self, Attribute};
use wire::volume::HOSTS_DIRECTORY;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Dissolution {
    /// A request destroys nothing. Only the command knows the secret from which this digest derives.
    Requested { digest: Vec<u8> },
    /// The host waits at this address for the command's decision.
    Prepared { address: SocketAddr, plan: HostPlan },
}

/// What dissolving would do on one host.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HostPlan {
    pub destroys: Vec<String>,
    /// What has to end first.
    pub uses: Vec<String>,
}

/// It is on the file of the host's record. Mounts refuse to get or set a name in its attribute's namespace.
impl Record for Dissolution {
    type Value = Dissolution;
    const DIRECTORY: &str = HOSTS_DIRECTORY;
    const ATTRIBUTE: Attribute = attributes::DISSOLUTION;

    fn title(name: &str) -> String {
        format!("the request to dissolve host `{name}`")
    }
}

/// A host that cannot read a request does not answer it, and so destroys nothing.
fn read(link: &mut Link, host: &str) -> anyhow::Result<Option<Dissolution>> {
    let Some(ino) = Dissolution::find(link, host)? else { return Ok(None) };
    Dissolution::read_or_warn(link, host, ino)
}

fn write(link: &mut Link, host: &str, state: Option<&Dissolution>) -> anyhow::Result<()> {
    let ino = Dissolution::find(link, host)?.with_context(|| format!("host `{host}` has no record"))?;
    let name = Dissolution::ATTRIBUTE.name.into();
    crate::requests::write(link, ino, name, state, matches!(state, Some(Dissolution::Requested { .. })))
}

/// Reads and writes the requests and their answers. It needs a session only after a change.
pub struct Dissolutions {
    cluster: Cluster,
    versions: Watcher,
    version: Option<u64>,
}

impl Dissolutions {
    pub fn new(cluster: &Cluster) -> Dissolutions {
        Dissolutions { cluster: cluster.clone(), versions: Watcher::new(&cluster.at), version: None }
    }

    /// Starts, answers or, with `None`, ends the requests for these hosts.
    pub fn set(&self, hosts: &[&str], state: Option<&Dissolution>) -> Result<()> {
        self.cluster.with_link(|link| hosts.iter().try_for_each(|host| write(link, host, state)))
    }

    /// Returns the state of those hosts that have one, or nothing if no record has changed since the last call.
    pub fn poll(&mut self, hosts: &[&str]) -> Result<Vec<(String, Dissolution)>> {
        let version = self.versions.version(HOSTS_DIRECTORY)?;
        let mut states = Vec::new();
        if version != self.version {
            self.cluster.with_link(|link| {
                for host in hosts {
                    states.extend(read(link, host)?.map(|state| (host.to_string(), state)));
                }
                Ok(())
            })?;
            self.version = version;
        }
        Ok(states)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_unchanged() {
        for json in [
            r#"{"requested":{"digest":[1,2]}}"#,
            r#"{"prepared":{"address":"127.0.0.1:2600","plan":{"destroys":["a"],"uses":["b"]}}}"#,
        ] {
            session::records::assert_stored_form::<Dissolution>("/.hosts/host1", "system.pstorage.dissolve", json);
        }
    }
}
