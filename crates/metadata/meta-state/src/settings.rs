//! The cluster record, the feature level and named settings.

use crate::kv::Kv;
use crate::table::{self, KeyBuf, Row, RowError, SETTING, system, system_key};
use serde::{Deserialize, Serialize};
use types::{ClusterId, MdsId};
use wire::names::MetaError;

/// Maximum length of a setting's value, in bytes.
pub const SETTING_MAX: usize = 64 << 10;
/// Maximum length of a setting key, cluster name, address or host name, in bytes.
pub const TEXT_MAX: usize = 255;

/// The values with which the cluster was initialized.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Cluster {
    /// Internal cluster id.
    pub id: ClusterId,
    /// Cluster name.
    pub name: String,
    /// The initial metadata servers and their addresses.
    pub mds: Vec<(MdsId, String)>,
    /// Time of initialization, in nanoseconds since 1970.
    pub created: i64,
}
impl Row for Cluster {}

#[derive(Serialize, Deserialize)]
struct Value(String);
impl Row for Value {}

/// Returns the cluster record, or `None` before `Init`.
pub fn cluster<K: Kv>(kv: &K) -> Option<Cluster> {
    table::get(kv, &system_key(system::CLUSTER))
}

/// Returns true if the cluster has been initialized.
pub fn is_initialized<K: Kv>(kv: &K) -> bool {
    kv.get(&system_key(system::CLUSTER)).is_some()
}

/// Writes the cluster record and the first feature level. A new cluster raises the level with its next command, so that
/// every release applies `Init` alike.
pub fn init<K: Kv>(kv: &mut K, cluster: &Cluster) {
    table::put(kv, &system_key(system::CLUSTER), cluster);
    table::set_counter(kv, system::FEATURES, 1);
}

/// Raises the feature level. A lower level is ignored.
pub fn raise_level<K: Kv>(kv: &mut K, to: u16) {
    if to > table::feature_level(kv) {
        table::set_counter(kv, system::FEATURES, to.into());
    }
}

/// Sets a setting, or removes it if the value is empty. The error names the invalid argument.
pub fn set<K: Kv>(kv: &mut K, key: &str, value: &str) -> Result<(), &'static str> {
    if key.is_empty() || key.len() > TEXT_MAX {
        return Err("setting key (must be 1 to 255 bytes)");
    }
    if value.len() > SETTING_MAX {
        return Err("setting value (must be at most 64 KiB)");
    }
    let row = KeyBuf::table(SETTING).raw(key.as_bytes());
    if value.is_empty() {
        kv.delete(&row);
    } else {
        table::put(kv, &row, &Value(value.to_owned()));
    }
    Ok(())
}

/// Returns the number of setting changes that operators have made.
pub fn version<K: Kv>(kv: &K) -> u64 {
    table::counter(kv, system::SETTINGS, 0)
}

/// Applies an operator's changes atomically. If `version` is given, it must equal the current settings version.
pub fn change<K: Kv>(kv: &mut K, changes: &[(String, String)], version: Option<u64>) -> Result<(), MetaError> {
    let now = self::version(kv);
    if version.is_some_and(|v| v != now) {
        return Err(MetaError::Changed);
    }
    let fits = |(key, value): &(String, String)| (1..=TEXT_MAX).contains(&key.len()) && value.len() <= SETTING_MAX;
    if changes.is_empty() || !changes.iter().all(fits) {
        return Err(MetaError::Invalid);
    }
    for (key, value) in changes {
        set(kv, key, value).map_err(|_| MetaError::Invalid)?;
    }
    table::set_counter(kv, system::SETTINGS, now + 1);
    Ok(())
}

/// Returns the value of a setting.
pub fn get<K: Kv>(kv: &K, key: &str) -> Option<String> {
    if key.len() > TEXT_MAX {
        return None;
    }
    table::get::<Value, K>(kv, &KeyBuf::table(SETTING).raw(key.as_bytes())).map(|v| v.0)
}

/// Returns all settings in key order.
pub fn all<K: Kv>(kv: &K) -> impl Iterator<Item = (String, String)> {
    table::scan::<Value, K>(kv, &[SETTING]).map(|(k, v)| (String::from_utf8_lossy(&k[1..]).into_owned(), v.0))
}

/// Validates every row of this module.
pub fn open<K: Kv>(kv: &K) -> Result<(), RowError> {
    let key = system_key(system::CLUSTER);
    if let Some(v) = kv.get(&key) {
        table::decode::<Cluster>(&key, &v)?;
    }
    table::read_all::<Value, K>(kv, SETTING, |k, _| {
        let key = k.rest();
        (!key.is_empty() && key.len() <= TEXT_MAX && str::from_utf8(key).is_ok()).then_some(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::MemoryKv;

    #[test]
    fn settings_are_listed_in_order_and_can_be_removed() {
        let mut kv = MemoryKv::default();
        set(&mut kv, "b", "2").unwrap();
        set(&mut kv, "a", "1").unwrap();
        set(&mut kv, "b", "3").unwrap();
        assert_eq!(all(&kv).collect::<Vec<_>>(), [("a".into(), "1".into()), ("b".into(), "3".into())]);
        set(&mut kv, "a", "").unwrap();
        assert_eq!(get(&kv, "a"), None);
        assert_eq!(get(&kv, "b").as_deref(), Some("3"));
        assert!(set(&mut kv, "", "x").is_err());
        assert!(set(&mut kv, &"k".repeat(256), "x").is_err());
        assert!(set(&mut kv, "k", &"x".repeat(SETTING_MAX + 1)).is_err());
        assert_eq!(get(&kv, &"k".repeat(300)), None);
        open(&kv).unwrap();
    }

    #[test]
    fn changes_are_atomic() {
        let mut kv = MemoryKv::default();
        let list = |v: &[(&str, &str)]| v.iter().map(|(k, v)| (k.to_string(), v.to_string())).collect::<Vec<_>>();
        assert_eq!(change(&mut kv, &list(&[("a", "1"), ("b", "2")]), None), Ok(()));
        assert_eq!(change(&mut kv, &list(&[("a", "3"), ("", "4")]), Some(1)), Err(MetaError::Invalid));
        assert_eq!(change(&mut kv, &list(&[("a", "3")]), Some(0)), Err(MetaError::Changed));
        assert_eq!((version(&kv), all(&kv).collect::<Vec<_>>()), (1, list(&[("a", "1"), ("b", "2")])));
        assert_eq!(change(&mut kv, &list(&[("a", "3"), ("b", "")]), Some(1)), Ok(()));
        assert_eq!((version(&kv), all(&kv).collect::<Vec<_>>()), (2, list(&[("a", "3")])));
        assert_eq!(change(&mut kv, &[], None), Err(MetaError::Invalid));
    }

    #[test]
    fn feature_level_never_decreases() {
        let mut kv = MemoryKv::default();
        assert_eq!((table::feature_level(&kv), is_initialized(&kv)), (0, false));
        init(&mut kv, &Cluster { id: ClusterId(1), name: "c".into(), mds: vec![], created: 0 });
        assert_eq!((table::feature_level(&kv), is_initialized(&kv)), (1, true));
        raise_level(&mut kv, 7);
        raise_level(&mut kv, 3);
        assert_eq!(table::feature_level(&kv), 7);
    }
}
