//! JSON with Go's conventions for byte strings, times and empty lists.

use crate::Corruption;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

pub fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("the documents have only string keys")
}

/// Discards the parser's message, because it may quote key material.
pub fn decode<T: de::DeserializeOwned>(json: &[u8]) -> Result<T, Corruption> {
    serde_json::from_slice(json).map_err(|_| Corruption::Malformed)
}

pub fn null_as_empty<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Vec<T>, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

pub mod base64 {
    use super::*;
    use data_encoding::BASE64;
    use zeroize::Zeroizing;

    pub fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&Zeroizing::new(BASE64.encode(bytes)))
    }

    pub fn deserialize<'de, D: Deserializer<'de>, T: for<'a> TryFrom<&'a [u8]>>(
        deserializer: D,
    ) -> Result<T, D::Error> {
        let text = Zeroizing::new(String::deserialize(deserializer)?);
        let bytes = Zeroizing::new(BASE64.decode(text.as_bytes()).map_err(de::Error::custom)?);
        T::try_from(&bytes).map_err(|_| de::Error::custom("wrong length"))
    }
}

pub mod time {
    use super::*;
    use jiff::Timestamp;

    pub fn serialize<S: Serializer>(time: &Timestamp, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(time)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Timestamp, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}
