//! The driver's name, and the names that Kubernetes derives from it.

use bpfman_csi::v1::Topology;
use sha2::{Digest, Sha256};
use std::str::FromStr;

pub const DEFAULT_NAME: &str = "csi.pstorage";
const NAME_MAX: usize = 63;

/// The name in `CSIDriver`, `StorageClass` and `PersistentVolume` objects.
#[derive(Clone, Debug)]
pub struct DriverName(String);

impl FromStr for DriverName {
    type Err = String;

    fn from_str(text: &str) -> Result<DriverName, String> {
        let is_label = |label: &str| {
            let is_allowed = |c| matches!(c, 'a'..='z' | '0'..='9' | '-');
            !label.is_empty() && label.trim_matches('-') == label && label.chars().all(is_allowed)
        };
        match text.len() <= NAME_MAX && text.split('.').all(is_label) {
            true => Ok(DriverName(text.into())),
            false => Err(format!("expected a lower-case domain name of at most {NAME_MAX} characters")),
        }
    }
}

impl DriverName {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// All nodes reach all volumes, so they share one segment. A node's site is its zone. The kubelet makes both labels of the node.
    pub fn topology(&self, site: Option<&str>) -> Topology {
        let segments = [("available", "true")].into_iter().chain(site.map(|site| ("zone", site)));
        Topology { segments: segments.map(|(key, value)| (format!("{}/{key}", self.0), value.into())).collect() }
    }

    /// The name of the VolumeAttachment, as Kubernetes' controller and the kubelet both compute it.
    pub fn attachment_name(&self, volume_id: &str, node: &str) -> String {
        format!("csi-{}", data_encoding::HEXLOWER.encode(&Sha256::digest(format!("{volume_id}{}{node}", self.0))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_must_also_be_valid_in_a_label() {
        assert!("fast-2.csi.pstorage".parse::<DriverName>().is_ok());
        for wrong in ["", "Csi", "a..b", "a-.b", "a/b", &"a".repeat(64)] {
            assert!(wrong.parse::<DriverName>().is_err(), "{wrong}");
        }
    }
}
