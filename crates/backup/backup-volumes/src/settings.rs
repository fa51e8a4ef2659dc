//! What a backup stores about a volume besides its content.

use anyhow::{Context, Result};
use encryption::Header;
use serde::{Deserialize, Serialize};

/// A later field may change what the content means, so a reader refuses those that it does not know.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VolumeSettings {
    /// As for `attr set`, such as `replicas=3:2`.
    pub attributes: Vec<String>,
    /// `shared` or `exclusive`.
    pub access: String,
    pub iops: Option<u64>,
    pub bandwidth: Option<u64>,
    /// The wrapped key, if the content is cipher text.
    pub(crate) encryption: Option<String>,
    #[serde(rename = "damaged")]
    pub(crate) is_damaged: bool,
}

impl VolumeSettings {
    pub(crate) fn decode(stored: &[u8]) -> Result<VolumeSettings> {
        serde_json::from_slice(stored)
            .context("cannot read the volume's settings; the backup may need a newer release of pstorage")
    }

    pub(crate) fn key(&self) -> Result<Option<Header>> {
        Ok(self.encryption.as_ref().map(|text| Header::decode(text.as_bytes())).transpose()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_unchanged() {
        let stored = r#"{"attributes":["replicas=3:2"],"access":"shared","iops":5,"bandwidth":null,"encryption":null,"damaged":true}"#;
        assert_eq!(serde_json::to_string(&VolumeSettings::decode(stored.as_bytes()).unwrap()).unwrap(), stored);
        assert!(VolumeSettings::decode(stored.replace("iops", "later").as_bytes()).is_err());
    }
}
