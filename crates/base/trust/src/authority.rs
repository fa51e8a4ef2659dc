//! The cluster's certificate authority (X.509, RFC 5280; Ed25519, RFC 8410). Its private key is stored only in the
//! replicated metadata state.

use crate::identity::{Identity, Role, server_name};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ED25519, PublicKeyData, SanType, SerialNumber, SignatureAlgorithm, date_time_ymd,
};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use types::ClusterId;

/// The format version, which is the first byte of an encoded authority.
const VERSION: u8 = 1;

/// The authority cannot be decoded, or the certificate library failed. The message never contains a secret.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("certificate authority error: {0}")]
pub struct AuthorityError(String);
impl From<rcgen::Error> for AuthorityError {
    fn from(e: rcgen::Error) -> Self {
        AuthorityError(e.to_string())
    }
}

/// The certificate authority, which signs host certificates.
pub struct Authority {
    cluster: ClusterId,
    key: KeyPair,
    certificate: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    cluster: ClusterId,
    key: Vec<u8>,
    certificate: Vec<u8>,
}

fn own_params(cluster: ClusterId) -> CertificateParams {
    let mut p = CertificateParams::default();
    p.distinguished_name = DistinguishedName::new();
    p.distinguished_name.push(DnType::CommonName, format!("pstorage cluster {:032x}", cluster.0));
    p.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    p.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    p
}

/// A host's public key.
struct PublicKey<'a>(&'a [u8]);
impl PublicKeyData for PublicKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }
    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ED25519
    }
}

impl Authority {
    /// Generates a new authority with a self-signed certificate.
    pub fn generate(cluster: ClusterId) -> Result<Authority, AuthorityError> {
        let key = KeyPair::generate_for(&PKCS_ED25519)?;
        let certificate = own_params(cluster).self_signed(&key)?.der().to_vec();
        Ok(Authority { cluster, key, certificate })
    }
    /// The authority's own certificate, DER-encoded.
    pub fn certificate(&self) -> &[u8] {
        &self.certificate
    }
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }
    /// Encodes the authority as a version byte followed by the postcard encoding of the cluster id, key (PKCS #8) and
    /// certificate.
    pub fn encode(&self) -> Vec<u8> {
        let key = self.key.serialize_der();
        let stored = Stored { cluster: self.cluster, key, certificate: self.certificate.clone() };
        let mut bytes = vec![VERSION];
        postcard::to_extend(&stored, &mut bytes).expect("ids and bytes are serializable");
        bytes
    }
    /// Decodes the output of [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Authority, AuthorityError> {
        let bad = |what: &str| AuthorityError(what.to_owned());
        let body = match bytes.split_first() {
            Some((&VERSION, body)) => body,
            Some((v, _)) => return Err(bad(&format!("unsupported version {v} (this program supports {VERSION})"))),
            None => return Err(bad("the record is empty")),
        };
        let Ok((s, [])) = postcard::take_from_bytes::<Stored>(body) else { return Err(bad("the record is malformed")) };
        let key = KeyPair::from_pkcs8_der_and_sign_algo(&s.key.as_slice().into(), &PKCS_ED25519)?;
        Ok(Authority { cluster: s.cluster, key, certificate: s.certificate })
    }

    /// Cross-signs `other`, the certificate of another authority of this cluster, so that a peer that trusts only this
    /// authority also trusts that one (RFC 4210, section 4.4, *new with old*).
    pub fn cross_sign(&self, other: &[u8]) -> Result<Vec<u8>, AuthorityError> {
        let der = other.into();
        let anchor = webpki::anchor_from_trusted_cert(&der)
            .map_err(|_| AuthorityError("the certificate to cross-sign is malformed".into()))?;
        let public = anchor.subject_public_key_info.as_ref().last_chunk::<32>();
        let public = public.ok_or_else(|| AuthorityError("the certificate to cross-sign has no public key".into()))?;
        let issuer = Issuer::new(own_params(self.cluster), &self.key);
        Ok(own_params(self.cluster).signed_by(&PublicKey(public), &issuer)?.der().to_vec())
    }

    /// Issues a certificate for the 32-byte public key `public`. Its validity starts in the distant past, so that a
    /// host whose clock is behind still accepts it.
    pub fn sign(&self, facts: &Identity, public: &[u8]) -> Result<Vec<u8>, AuthorityError> {
        if public.len() != 32 {
            return Err(AuthorityError(format!("invalid public key length of {} bytes (expected 32)", public.len())));
        }
        let mut p = CertificateParams::default();
        p.distinguished_name = DistinguishedName::new();
        p.distinguished_name.push(DnType::CommonName, facts.host.as_str());
        let mut serial = crate::random::<16>();
        serial[0] = serial[0] & 0x7f | 0x40; // make it positive and of fixed length
        p.serial_number = Some(SerialNumber::from_slice(&serial));
        p.not_before = date_time_ymd(1975, 1, 1);
        p.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(facts.until);
        p.subject_alt_names =
            vec![SanType::DnsName(server_name(facts.cluster).try_into()?), SanType::URI(facts.uri().try_into()?)];
        p.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        p.extended_key_usages = match facts.role {
            Role::Server => vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
            // Without ServerAuth, no dialling peer accepts this host as a server, whatever id it claims.
            Role::Client | Role::Scoped(_) => vec![ExtendedKeyUsagePurpose::ClientAuth],
        };
        let issuer = Issuer::new(own_params(self.cluster), &self.key);
        Ok(p.signed_by(&PublicKey(public), &issuer)?.der().to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn authority_round_trips_and_signs_the_given_identity() {
        let a = Authority::generate(ClusterId(5)).unwrap();
        let b = Authority::decode(&a.encode()).unwrap();
        assert_eq!(b.certificate(), a.certificate());
        let facts =
            Identity { cluster: ClusterId(5), host: "h".into(), role: Role::Server, number: 2, until: 4_000_000_000 };
        let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let cert = b.sign(&facts, key.public_key_raw()).unwrap();
        assert_eq!(Identity::from_certificate(&cert), Ok(facts.clone()));
        assert!(b.sign(&facts, &[1; 31]).is_err());
        assert!(
            Identity::from_certificate(a.certificate()).is_err(),
            "the authority's certificate must not be a host identity"
        );
        let good = a.encode();
        assert!((0..good.len()).all(|n| Authority::decode(&good[..n]).is_err()));
    }
}
