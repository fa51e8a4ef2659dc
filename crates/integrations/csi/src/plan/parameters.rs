//! The parameters of a StorageClass or VolumeAttributesClass, and the label in which a volume remembers its request.

use super::names::Storage;
use crate::error::Result;
use manage::backups::ScheduleName;
use manage::layout::Change;
use manage::volumes::{KeyName, Settings, parse_bandwidth};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The sidecars add parameters with this prefix.
const RESERVED: &str = "csi.storage.k8s.io/";

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Parameters(BTreeMap<String, String>);

impl Parameters {
    /// A later value replaces an earlier one.
    pub fn new<'a>(all: impl IntoIterator<Item = (&'a String, &'a String)>) -> Parameters {
        let own = all.into_iter().filter(|(name, _)| !name.starts_with(RESERVED));
        Parameters(own.fold(BTreeMap::new(), |mut map, (name, value)| {
            map.insert(name.clone(), value.clone());
            map
        }))
    }

    pub fn settings(&self) -> Result<Settings> {
        let (mut settings, mut attributes, mut allows_less_redundancy) = (Settings::default(), Vec::new(), false);
        for (name, value) in &self.0 {
            let invalid = |why: &str| error!(InvalidArgument, "invalid {name} `{value}`: {why}");
            match name.as_str() {
                "replicas" | "tier" | "durability" | "encoding" => attributes.push(format!("{name}={value}")),
                "failureDomain" => attributes.push(format!("failure-domain={value}")),
                "encodeAfter" => attributes.push(format!("encode-after={value}")),
                "allowLessRedundancy" => {
                    allows_less_redundancy = value.parse().map_err(|_| invalid("expected true or false"))?
                }
                "iops" => settings.iops = Some(value.parse().map_err(|_| invalid("expected a number"))?),
                "bandwidth" => settings.bandwidth = Some(parse_bandwidth(value).map_err(|why| invalid(&why))?),
                "encryptionKey" => {
                    settings.encryption_key = Some(value.parse::<KeyName>().map_err(|e| invalid(&e.to_string()))?)
                }
                "backupSchedule" => {
                    let schedule = ScheduleName::parse_setting(value).map_err(|e| invalid(&e.to_string()))?;
                    settings.backup_schedule = Some(schedule);
                }
                _ => {
                    return Err(error!(
                        InvalidArgument,
                        "unknown parameter `{name}`: expected replicas, tier, failureDomain, durability, encoding, encodeAfter, allowLessRedundancy, iops, bandwidth, encryptionKey, backupSchedule or {RESERVED}fstype"
                    ));
                }
            }
        }
        Ok(Settings { layout: Change { allows_less_redundancy, ..Change::parse(&attributes)? }, ..settings })
    }

    pub fn settings_for(&self, storage: Storage) -> Result<Settings> {
        let settings = self.settings()?;
        let has_limits = settings.iops.or(settings.bandwidth).is_some();
        require!(
            !has_limits || matches!(storage, Storage::Volume(_)),
            InvalidArgument,
            "a ReadWriteMany directory cannot have the parameters iops and bandwidth; use a class without them"
        );
        require!(
            settings.encryption_key.is_none() || matches!(storage, Storage::Volume(_)),
            InvalidArgument,
            "a ReadWriteMany directory cannot be encrypted; use a class without the parameter encryptionKey"
        );
        Ok(settings)
    }

    pub fn check_none_for_snapshot(&self) -> Result<()> {
        match self.0.keys().next() {
            Some(name) => Err(error!(InvalidArgument, "unknown parameter `{name}`: a snapshot has no parameters")),
            None => Ok(()),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Source {
    Snapshot(String),
    Volume(String),
}

/// Tells a repeated request from a different one with the same name.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Label {
    /// A clone gets this size in a second step.
    pub size: u64,
    pub source: Option<Source>,
    pub parameters: Parameters,
}

impl Label {
    /// A volume that an administrator has created has the default.
    pub fn decode(text: &str) -> Label {
        serde_json::from_str(text).unwrap_or_default()
    }

    pub fn encode(&self) -> String {
        serde_json::json!(self).to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parameters(text: &str) -> Parameters {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        let pairs = Vec::from_iter(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
        Parameters::new(pairs.iter().map(|(name, value)| (name, value)))
    }

    #[test]
    fn parameters_become_settings() {
        let all = parameters(
            "replicas=2 replicas=3:2 tier=1 failureDomain=rack iops=9 bandwidth=1Mi csi.storage.k8s.io/pv/name=a",
        );
        let Settings { layout, iops, bandwidth, .. } = all.settings().unwrap();
        assert_eq!(layout.to_string(), "replicas=3:2 tier=1 failure-domain=rack");
        assert_eq!((iops, bandwidth), (Some(9), Some(1 << 20)));
        assert!(all.settings_for(Storage::Directory("a")).is_err());
        let encrypted = parameters("encryptionKey=tenant-1");
        assert_eq!(encrypted.settings().unwrap().encryption_key.unwrap().as_str(), "tenant-1");
        assert!(encrypted.settings_for(Storage::Directory("a")).is_err());
        assert!(parameters("backupSchedule=hourly").settings_for(Storage::Directory("a")).is_ok());
        assert!(parameters("backupSchedule=none").settings_for(Storage::Directory("a")).is_ok());
        for wrong in [
            "backupSchedule=",
            "encryptionKey=../a",
            "encryptionKey=",
            "replica=3",
            "replicas=0",
            "tier=9",
            "encoding=4",
            "encodeAfter=soon",
            "allowLessRedundancy=maybe",
            "iops=-1",
            "bandwidth=200",
            "failureDomain=zone",
        ] {
            assert_eq!(parameters(wrong).settings().unwrap_err().code, tonic::Code::InvalidArgument, "{wrong}");
        }
        assert!(parameters("a=b").settings().unwrap_err().message.contains("expected replicas, tier"));
    }

    #[test]
    fn the_stored_label_is_stable() {
        let label = Label { size: 1, source: Some(Source::Volume("a".into())), parameters: parameters("tier=1") };
        assert_eq!(Label::decode(r#"{"size":1,"source":{"volume":"a"},"parameters":{"tier":"1"}}"#), label);
        assert_eq!(Label::decode(&label.encode()), label);
    }
}
