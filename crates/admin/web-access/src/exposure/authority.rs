//! The authority that signs the certificates of a cluster's dashboards.
//!
//! The authority of the hosts' keys cannot do that, because browsers reject Ed25519 certificates.

use crate::records::{self, HostFiles};
use crate::tokens::PasswordId;
use anyhow::{Context, Result};
use data_encoding::BASE64;
use manage::Cluster;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use serde::{Deserialize, Serialize};
use session::records::{Envelope, Record};
use std::time::Duration;
use wire::attributes::{self, Attribute};
use wire::volume::HOSTS_DIRECTORY;

/// The file among the hosts' records that has the authority.
const FILE: &str = ".web-authority";
const DAY: u64 = 86_400;
const AUTHORITY_LIFETIME: u64 = 20 * 365 * DAY;
/// Apple's systems limit the lifetime of a server's certificate, also under a private authority.
const LIFETIME: u64 = 365 * DAY;
const RENEWAL_AGE: u64 = 180 * DAY;
/// Certificates start this much earlier, for clients whose clocks are behind.
const CLOCK_TOLERANCE: u64 = DAY;
const CERTIFICATE: &str = "CERTIFICATE";
const PRIVATE_KEY: &str = "PRIVATE KEY";

/// When a host's certificate was issued, and under which cluster password.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Issued {
    time: u64,
    password: Option<PasswordId>,
}

impl Issued {
    /// That includes a certificate from the future, which a wrong clock has produced.
    pub fn needs_renewal(&self, now: u64, password: Option<&PasswordId>) -> bool {
        let fresh = self.time.saturating_sub(CLOCK_TOLERANCE)..self.time.saturating_add(RENEWAL_AGE);
        !fresh.contains(&now) || PasswordId::has_changed(self.password.as_ref(), password)
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Authority {
    password: Option<PasswordId>,
    common_name: String,
    /// In PEM format, like the key.
    pub certificate: String,
    key: String,
}

impl Record for Authority {
    type Value = Authority;
    const DIRECTORY: &str = HOSTS_DIRECTORY;
    const ATTRIBUTE: Attribute = attributes::WEB_AUTHORITY;
    const ENVELOPE: Envelope = records::ENVELOPE;
    const LEVEL: Option<u16> = Some(records::LEVEL);
    const LOCK_TIMEOUT: Duration = records::TIMEOUT;

    fn title(_: &str) -> String {
        "the dashboard's certificate authority".into()
    }
}

impl Authority {
    /// Creates it at the first use, and again after a change of the cluster password, with which its key could be read.
    pub fn of(cluster: &Cluster) -> manage::Result<Authority> {
        let name = cluster.name()?;
        let password = HostFiles::open(name)?.password;
        records::update::<Authority, _>(cluster, FILE, |stored| match stored {
            Some(own) if !PasswordId::has_changed(own.password.as_ref(), password.as_ref()) => Ok((None, own)),
            _ => Authority::generate(name, password.clone()).map(|new| (Some(new.clone()), new)),
        })
    }

    fn generate(cluster: &str, password: Option<PasswordId>) -> Result<Authority> {
        // Browsers find an issuer by its name, so each authority has another. X.509 allows 64 characters.
        let common_name = format!("pstorage {cluster:.32} dashboards {:08x}", host::random::nonzero_u64()? as u32);
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate = to_pem(CERTIFICATE, authority_parameters(&common_name)?.self_signed(&key)?.der());
        Ok(Authority { password, common_name, certificate, key: to_pem(PRIVATE_KEY, &key.serialize_der()) })
    }

    /// Returns a certificate for these DNS names and IP addresses, followed by its new key, in PEM format.
    pub fn issue(&self, names: &[String]) -> Result<(String, Issued)> {
        let own_key = from_pem(PRIVATE_KEY, &self.key)?;
        let own_key = KeyPair::from_pkcs8_der_and_sign_algo(&own_key.as_slice().into(), &PKCS_ECDSA_P256_SHA256)?;
        let issuer = Issuer::new(authority_parameters(&self.common_name)?, own_key);
        let mut host = parameters("pstorage dashboard", names, LIFETIME)?;
        host.is_ca = IsCa::ExplicitNoCa;
        host.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        host.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let pem =
            to_pem(CERTIFICATE, host.signed_by(&key, &issuer)?.der()) + &to_pem(PRIVATE_KEY, &key.serialize_der());
        Ok((pem, Issued { time: session::keys::unix_time(), password: self.password.clone() }))
    }
}

fn parameters(common_name: &str, names: &[String], lifetime: u64) -> Result<CertificateParams> {
    let mut parameters = CertificateParams::new(names)?;
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, common_name);
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let now = date_time_ymd(1970, 1, 1) + Duration::from_secs(session::keys::unix_time());
    parameters.not_before = now - Duration::from_secs(CLOCK_TOLERANCE);
    parameters.not_after = now + Duration::from_secs(lifetime);
    Ok(parameters)
}

fn authority_parameters(common_name: &str) -> Result<CertificateParams> {
    let mut authority = parameters(common_name, &[], AUTHORITY_LIFETIME)?;
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    // An authority is not renewed, so it must work even if the clock of its host was ahead.
    authority.not_before = date_time_ymd(2020, 1, 1);
    Ok(authority)
}

fn to_pem(label: &str, der: &[u8]) -> String {
    // RFC 7468 has 64 characters in a line.
    let lines = String::from_iter(der.chunks(48).map(|line| BASE64.encode(line) + "\n"));
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}

/// Decodes the first section with this label.
fn from_pem(label: &str, pem: &str) -> Result<Vec<u8>> {
    let section = pem.split_once(&format!("-----BEGIN {label}-----")).and_then(|(_, rest)| rest.split('-').next());
    let der = section.and_then(|text| BASE64.decode(String::from_iter(text.split_whitespace()).as_bytes()).ok());
    der.with_context(|| format!("there is no valid `{label}` section in PEM format"))
}

/// Returns the SHA-256 of the first certificate, as `openssl x509 -fingerprint` shows it.
pub fn fingerprint(pem: &str) -> Result<String> {
    Ok(Vec::from_iter(trust::digest(&from_pem(CERTIFICATE, pem)?).iter().map(|byte| format!("{byte:02X}"))).join(":"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_unchanged() {
        assert_eq!(FILE, ".web-authority");
        let json = r#"{"version":1,"password":{"cluster":"c1","authority":"a1","trust_version":1},"common_name":"n","certificate":"c","key":"k"}"#;
        session::records::assert_stored_form::<Authority>(
            "/.hosts/.web-authority",
            "system.pstorage.web-authority",
            json,
        );
    }
}
