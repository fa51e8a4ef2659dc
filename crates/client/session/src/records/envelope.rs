//! The ways in which a record's JSON states the version of its format.

use anyhow::Result;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The number in a variant is the only version that this release reads and writes.
#[derive(Clone, Copy, Debug)]
pub enum Envelope {
    /// The value alone.
    Bare,
    /// `{"version":N,FIELDS}`, where the value's type has the field `version`.
    Inside(u32),
    /// `{"version":N,FIELDS}`, where the envelope adds the field `version`.
    Beside(u32),
    /// `{"version":N,"value":VALUE}`.
    Wrapped(u32),
}

#[derive(Deserialize)]
struct Header {
    version: u32,
}

#[derive(Serialize, Deserialize)]
struct Beside<T> {
    version: u32,
    #[serde(flatten)]
    value: T,
}

#[derive(Serialize, Deserialize)]
struct Wrapped<T> {
    version: u32,
    value: T,
}

impl Envelope {
    pub fn encode(self, value: &impl Serialize) -> Result<Vec<u8>> {
        Ok(match self {
            Envelope::Bare | Envelope::Inside(_) => serde_json::to_vec(value)?,
            Envelope::Beside(version) => serde_json::to_vec(&Beside { version, value })?,
            Envelope::Wrapped(version) => serde_json::to_vec(&Wrapped { version, value })?,
        })
    }

    /// Returns `None` if the JSON is invalid or has another version. The parser's message is dropped, because it could
    /// quote a secret.
    pub fn decode<T: DeserializeOwned>(self, stored: &[u8]) -> Option<T> {
        if let Envelope::Inside(version) | Envelope::Beside(version) | Envelope::Wrapped(version) = self
            && serde_json::from_slice::<Header>(stored).ok()?.version != version
        {
            return None;
        }
        match self {
            Envelope::Bare | Envelope::Inside(_) => serde_json::from_slice(stored).ok(),
            Envelope::Beside(_) => Some(serde_json::from_slice::<Beside<T>>(stored).ok()?.value),
            Envelope::Wrapped(_) => Some(serde_json::from_slice::<Wrapped<T>>(stored).ok()?.value),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(PartialEq, Debug, Serialize, Deserialize)]
    struct Value {
        field: u32,
    }

    #[test]
    fn each_envelope_has_its_form() {
        for (envelope, stored) in [
            (Envelope::Bare, r#"{"field":7}"#),
            (Envelope::Beside(1), r#"{"version":1,"field":7}"#),
            (Envelope::Wrapped(1), r#"{"version":1,"value":{"field":7}}"#),
        ] {
            assert_eq!(envelope.encode(&Value { field: 7 }).unwrap(), stored.as_bytes());
            assert_eq!(envelope.decode(stored.as_bytes()), Some(Value { field: 7 }));
        }
    }

    #[test]
    fn another_version_or_none_is_refused() {
        for envelope in [Envelope::Inside(1), Envelope::Beside(1), Envelope::Wrapped(1)] {
            let decode =
                |start: &str| envelope.decode(format!(r#"{start}"field":7,"value":{{"field":7}}}}"#).as_bytes());
            assert_eq!(decode(r#"{"version":1,"#), Some(Value { field: 7 }));
            assert_eq!(decode(r#"{"version":2,"#), None);
            assert_eq!(decode("{"), None);
        }
    }
}
