//! Recognises what an earlier attempt of a request has created.
//!
//! A hash of the request and its `Idempotency-Key` is stored in the commit that creates the object. So a retry may go to any
//! server at any time, and no list of keys has to be kept.

use data_encoding::HEXLOWER;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fingerprint(Vec<u8>);

impl Fingerprint {
    /// `request` must be the same text in every attempt.
    pub fn new(key: &str, request: &str) -> Fingerprint {
        Fingerprint(trust::digest(format!("{key}\n{request}").as_bytes()))
    }

    /// The label of a volume.
    pub fn label(&self) -> String {
        format!("rest-api={}", HEXLOWER.encode(&self.0))
    }

    /// Returns a snapshot's UUID. Its upper half stays random, because a snapshot that is deleted and taken again must not
    /// pass for the old one.
    pub fn uuid(&self, random: u128) -> u128 {
        let upper = (random >> 64) as u64;
        let hash = trust::digest(&[&self.0[..], &upper.to_be_bytes()].concat());
        hash.iter().take(8).fold(upper.into(), |uuid: u128, byte| uuid << 8 | u128::from(*byte))
    }

    pub fn has_made(&self, uuid: u128) -> bool {
        self.uuid(uuid) == uuid
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_key_and_request_recognise_a_snapshot() {
        let (own, random) = (Fingerprint::new("a", "POST /x"), 7 << 100);
        let uuid = own.uuid(random);
        assert!(own.has_made(uuid) && !own.has_made(random) && uuid != own.uuid(8 << 100));
        assert!(!Fingerprint::new("b", "POST /x").has_made(uuid) && !Fingerprint::new("a", "POST /y").has_made(uuid));
    }

    #[test]
    fn the_stored_forms_do_not_change() {
        let fingerprint = Fingerprint::new("a", "b");
        assert_eq!(fingerprint.label(), "rest-api=7e18f737311b2dc3b2f269dd78396b0351f14fb66efa879f768cb23181883c78");
        assert_eq!(fingerprint.uuid(1 << 64), 0x1c7d0996ade845600);
    }
}
