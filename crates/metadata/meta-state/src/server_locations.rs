//! The location and the tier of each chunk server. They are replicated because a leader that is elected while a rack is down never
//! hears from the servers there, and still has to count the rack as a failure domain.

use crate::kv::Kv;
use crate::settings::TEXT_MAX;
use crate::table::{self, KeyBuf, Row, RowError, SERVER_LOCATION};
use types::{CsId, TIERS};
use wire::server::Site;

impl Row for Site {}

fn key(cs: CsId) -> KeyBuf {
    KeyBuf::table(SERVER_LOCATION).u32(cs.0)
}

/// Returns true if the location can be stored.
pub fn is_storable_location(site: &Site) -> bool {
    site.tier < TIERS && site.location.iter().chain([&site.host_id]).all(|name| name.len() <= TEXT_MAX)
}

pub(crate) fn get<K: Kv>(kv: &K, cs: CsId) -> Option<Site> {
    table::get(kv, &key(cs))
}

/// Returns the servers that have a location.
pub(crate) fn servers<K: Kv>(kv: &K) -> impl Iterator<Item = CsId> {
    table::scan::<Site, K>(kv, &[SERVER_LOCATION]).filter_map(|(key, _)| Some(CsId(table::KeyReader::new(&key).u32()?)))
}

/// Returns `None`, and changes nothing, if the location is invalid.
pub(crate) fn set<K: Kv>(kv: &mut K, cs: CsId, site: Option<&Site>) -> Option<()> {
    match site {
        Some(site) if !is_storable_location(site) => return None,
        Some(site) => table::put(kv, &key(cs), site),
        None => _ = kv.delete(&key(cs)),
    }
    Some(())
}

/// Validates every row of this module.
pub(crate) fn open<K: Kv>(kv: &K) -> Result<(), RowError> {
    table::read_all::<Site, K>(kv, SERVER_LOCATION, |mut key, site| {
        key.u32().filter(|_| is_storable_location(&site))?;
        key.end(())
    })
}
