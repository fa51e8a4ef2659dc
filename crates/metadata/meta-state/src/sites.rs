//! The locations of the servers, the sites that are declared down, and the preferred site. They are replicated because a leader that is elected after
//! the loss of a site never hears from the servers there.

use crate::events::{self, messages};
use crate::kv::Kv;
use crate::table::{self, DOWN_SITE, KeyBuf, LOCATION, PREFERRED_SITE, Row, RowError};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::{CsId, MdsId, NodeId};
use wire::sites::{Location, SITE_NAME_MAX};

const METADATA_SERVER: u8 = 0;
const CHUNK_SERVER: u8 = 1;

/// Why a site is declared down.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DownReason {
    /// None of its chunk servers works.
    Lost,
    /// A chunk's last replica there has failed, and no other server there can take its place.
    NoReplacement,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SiteChange {
    Locate {
        server: NodeId,
        location: Option<Location>,
    },
    DeclareDown {
        site: String,
        reason: DownReason,
    },
    /// Writes need the site again. It stays behind until it has caught up.
    DeclareUp {
        site: String,
    },
    MarkCaughtUp {
        site: String,
    },
    /// Ends the declaration for a site that no longer exists.
    Forget {
        site: String,
    },
    /// Names the site that should have the leader, or none. Feature level 18.
    Prefer {
        site: Option<String>,
    },
}

impl Row for Location {}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Preferred {
    site: String,
}
impl Row for Preferred {}

/// A site that may lack acknowledged writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Behind {
    /// When it was first declared down, in nanoseconds since 1970.
    since: i64,
    is_down: bool,
}
impl Row for Behind {}

/// An index of the three tables.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Sites {
    locations: BTreeMap<NodeId, Location>,
    behind: BTreeMap<String, Behind>,
    preferred: Option<String>,
}

fn location_key(server: NodeId) -> Option<KeyBuf> {
    match server {
        NodeId::Mds(id) => Some(KeyBuf::table(LOCATION).raw(&[METADATA_SERVER]).u32(id.0)),
        NodeId::Cs(id) => Some(KeyBuf::table(LOCATION).raw(&[CHUNK_SERVER]).u32(id.0)),
        NodeId::Client(_) => None,
    }
}

fn is_valid_name(site: &str) -> bool {
    (1..=SITE_NAME_MAX).contains(&site.len())
}

fn down_key(site: &str) -> Option<KeyBuf> {
    is_valid_name(site).then(|| KeyBuf::table(DOWN_SITE).raw(site.as_bytes()))
}

impl Sites {
    pub(crate) fn open<K: Kv>(kv: &K) -> Result<Sites, RowError> {
        let mut sites = Sites::default();
        table::read_all::<Location, K>(kv, LOCATION, |mut key, location| {
            let server = match key.u8()? {
                METADATA_SERVER => NodeId::Mds(MdsId(key.u32()?)),
                CHUNK_SERVER => NodeId::Cs(CsId(key.u32()?)),
                _ => return None,
            };
            sites.locations.insert(server, Some(location).filter(Location::is_valid)?);
            key.end(())
        })?;
        table::read_all::<Behind, K>(kv, DOWN_SITE, |key, row| {
            let site = str::from_utf8(key.rest()).ok()?;
            sites.behind.insert(site.into(), row);
            down_key(site).map(drop)
        })?;
        table::read_all::<Preferred, K>(kv, PREFERRED_SITE, |key, row| {
            sites.preferred = Some(Some(row.site).filter(|site| is_valid_name(site))?);
            key.end(())
        })?;
        Ok(sites)
    }

    /// Returns `None`, and changes nothing, if the change is invalid. A repeated change has no effect.
    pub(crate) fn apply<K: Kv>(&mut self, kv: &mut K, change: &SiteChange, time: i64) -> Option<()> {
        match change {
            SiteChange::Locate { server, location: Some(location) } => {
                table::put(kv, &location_key(*server).filter(|_| location.is_valid())?, location);
                self.locations.insert(*server, location.clone());
            }
            SiteChange::Locate { server, location: None } => {
                kv.delete(&location_key(*server)?);
                self.locations.remove(server);
            }
            SiteChange::DeclareDown { site, .. } if self.is_down(site) => {}
            SiteChange::DeclareDown { site, reason } => {
                self.put(kv, site, Behind { since: self.behind_since(site).unwrap_or(time), is_down: true })?;
                let event = match reason {
                    DownReason::Lost => messages::site_lost(site),
                    DownReason::NoReplacement => messages::site_without_replacement(site),
                };
                events::record(kv, time, event);
            }
            SiteChange::DeclareUp { site } => {
                if let Some(since) = self.behind_since(site).filter(|_| self.is_down(site)) {
                    self.put(kv, site, Behind { since, is_down: false })?;
                    events::record(kv, time, messages::site_up(site));
                }
            }
            SiteChange::MarkCaughtUp { site } if self.is_down(site) => {}
            SiteChange::MarkCaughtUp { site } | SiteChange::Forget { site } => {
                kv.delete(&down_key(site)?);
                if self.behind.remove(site).is_some() && matches!(change, SiteChange::MarkCaughtUp { .. }) {
                    events::record(kv, time, messages::site_caught_up(site));
                }
            }
            SiteChange::Prefer { site } if *site == self.preferred => {}
            SiteChange::Prefer { site: Some(site) } if !is_valid_name(site) => return None,
            SiteChange::Prefer { site: Some(site) } => {
                table::put(kv, &KeyBuf::table(PREFERRED_SITE), &Preferred { site: site.clone() });
                self.preferred = Some(site.clone());
                events::record(kv, time, messages::site_preferred(site));
            }
            SiteChange::Prefer { site: None } => {
                kv.delete(&KeyBuf::table(PREFERRED_SITE));
                self.preferred = None;
                events::record(kv, time, messages::site_preference_removed());
            }
        }
        Some(())
    }

    fn put<K: Kv>(&mut self, kv: &mut K, site: &str, row: Behind) -> Option<()> {
        table::put(kv, &down_key(site)?, &row);
        self.behind.insert(site.into(), row);
        Some(())
    }

    pub fn has_locations(&self) -> bool {
        !self.locations.is_empty()
    }

    pub fn locations(&self) -> impl Iterator<Item = (NodeId, &Location)> {
        self.locations.iter().map(|(server, location)| (*server, location))
    }

    pub fn location(&self, server: NodeId) -> Option<&Location> {
        self.locations.get(&server)
    }

    pub fn site_of(&self, cs: CsId) -> Option<&str> {
        self.location(NodeId::Cs(cs))?.site()
    }

    pub fn is_witness(&self, mds: MdsId) -> bool {
        self.location(NodeId::Mds(mds)) == Some(&Location::Witness)
    }

    /// The site that the administrator has named to continue when only the link between the sites fails.
    pub fn preferred(&self) -> Option<&str> {
        self.preferred.as_deref()
    }

    pub fn is_down(&self, site: &str) -> bool {
        self.behind.get(site).is_some_and(|row| row.is_down)
    }

    pub fn has_down_site(&self) -> bool {
        self.behind.values().any(|row| row.is_down)
    }

    /// The sites that have been declared down, and have not caught up since.
    pub fn behind(&self) -> impl Iterator<Item = &str> {
        self.behind.keys().map(String::as_str)
    }

    /// In nanoseconds since 1970.
    pub fn behind_since(&self, site: &str) -> Option<i64> {
        self.behind.get(site).map(|row| row.since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::MemoryKv;
    use data_encoding::HEXLOWER;

    #[test]
    fn the_rows_keep_their_format_and_invalid_changes_are_refused() {
        let (mut kv, mut sites) = (MemoryKv::default(), Sites::default());
        let locate = |server, room| SiteChange::Locate { server, location: Location::of_room(room) };
        let down = |site: &str| SiteChange::DeclareDown { site: site.into(), reason: DownReason::Lost };
        let [mds, cs] = [NodeId::Mds(MdsId(3)), NodeId::Cs(CsId(1025))];
        for (change, time) in [locate(mds, "witness"), locate(cs, "b"), down("b"), down("b")].iter().zip(1..) {
            assert_eq!(sites.apply(&mut kv, change, time), Some(()));
        }
        for change in [down(""), down(&"b".repeat(1000)), locate(NodeId::Client(types::Incarnation(1)), "a")] {
            assert_eq!(sites.apply(&mut kv, &change, 9), None);
        }
        let hex = |key: &[u8], row: &[u8]| format!("{} {}", HEXLOWER.encode(&key[1..]), HEXLOWER.encode(row));
        let rows = Vec::from_iter(kv.range(&[LOCATION], None).map(|(key, row)| hex(&key, &row)));
        assert_eq!(rows, ["0000000003 0101", "0100000401 01000162", "62 010601"]);
        assert_eq!(Sites::open(&kv).as_ref(), Ok(&sites));

        for change in [
            locate(mds, ""),
            locate(cs, ""),
            SiteChange::DeclareUp { site: "b".into() },
            SiteChange::MarkCaughtUp { site: "b".into() },
        ] {
            sites.apply(&mut kv, &change, 10);
        }
        assert_eq!((Sites::open(&kv), sites), (Ok(Sites::default()), Sites::default()));
    }
}
