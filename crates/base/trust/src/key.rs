//! A host's key: its private key, its certificate and the authority's certificate. See
//! `docs/internals/formats/key-file.md`.

use crate::admission::Refusal;
use crate::identity::{Identity, Role};
use data_encoding::HEXLOWER;
use rcgen::{KeyPair, PKCS_ED25519, PublicKeyData};
use rustls::pki_types::{CertificateDer, UnixTime};
use std::fmt;
use std::io::{self, Read, Write as _};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

/// The header line of a key file, which includes the format version.
const HEADER_LINE: &str = "pstorage-key 1";
/// The maximum number of bytes read from a key file.
const FILE_MAX: u64 = 64 << 10;

/// A host's credentials. `Debug` never prints the private key.
#[derive(Clone, PartialEq, Eq)]
pub struct Key {
    private: Vec<u8>,
    /// The host's certificate, DER-encoded.
    pub certificate: Vec<u8>,
    /// The certificate of the issuing authority, DER-encoded.
    pub authority: Vec<u8>,
    /// The identity in the certificate.
    pub facts: Identity,
}
impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key of {:?}", self.facts)
    }
}

/// Why a key could not be loaded. Callers prefix the message with the file name.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("{0}")]
    Io(io::Error),
    /// The file is accessible to users other than its owner. The value is its mode.
    #[error(
        "key file is readable by other users (mode {0:o}), who could impersonate this host; run `chmod 600` on it, \
         and run `auth login` again if it may have been exposed"
    )]
    Permissions(u32),
    /// The file has an unknown format version.
    #[error("unsupported key file format; use the pstorage version that wrote it, or run `auth login` again")]
    Version,
    /// The named part is invalid.
    #[error("invalid key ({0}); run `auth login` again")]
    Corrupt(&'static str),
}
impl From<io::Error> for KeyError {
    fn from(e: io::Error) -> Self {
        KeyError::Io(e)
    }
}

/// A key pair that has no certificate yet.
pub struct NewKey(KeyPair);
impl NewKey {
    /// Generates a random key pair.
    pub fn generate() -> NewKey {
        NewKey(KeyPair::generate_for(&PKCS_ED25519).expect("failed to get random bytes from the system"))
    }
    /// Parses the output of [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Result<NewKey, KeyError> {
        let pair = KeyPair::from_pkcs8_der_and_sign_algo(&bytes.into(), &PKCS_ED25519);
        pair.map(NewKey).map_err(|_| KeyError::Corrupt("private key"))
    }
    /// The private key in PKCS #8 format.
    pub fn encode(&self) -> Vec<u8> {
        self.0.serialize_der()
    }
    /// The 32-byte public key.
    pub fn public(&self) -> &[u8] {
        self.0.public_key_raw()
    }
    /// Combines the key pair with its certificate and the authority's.
    pub fn with_certificate(self, certificate: Vec<u8>, authority: Vec<u8>) -> Result<Key, KeyError> {
        Key::new(self.0.serialize_der(), certificate, authority)
    }
}

impl Key {
    /// Checks that the private key, the certificate and the authority belong together.
    fn new(private: Vec<u8>, certificate: Vec<u8>, authority: Vec<u8>) -> Result<Key, KeyError> {
        let corrupt = KeyError::Corrupt;
        let pair = KeyPair::from_pkcs8_der_and_sign_algo(&private.as_slice().into(), &PKCS_ED25519);
        let pair = pair.map_err(|_| corrupt("private key"))?;
        let facts = Identity::from_certificate(&certificate).map_err(|_| corrupt("certificate"))?;
        let der = CertificateDer::from(certificate.as_slice());
        let end = webpki::EndEntityCert::try_from(&der).map_err(|_| corrupt("certificate"))?;
        if end.subject_public_key_info().as_ref() != pair.subject_public_key_info() {
            return Err(corrupt("the certificate does not match the private key"));
        }
        let root = CertificateDer::from(authority.as_slice());
        let root = webpki::anchor_from_trusted_cert(&root).map_err(|_| corrupt("authority"))?;
        // Verify at a time within the validity period, because expiry is checked separately.
        let then = UnixTime::since_unix_epoch(Duration::from_secs(facts.until.saturating_sub(1)));
        let usage = webpki::KeyUsage::client_auth();
        end.verify_for_usage(&[webpki::ring::ED25519], &[root], &[], then, usage, None, None)
            .map_err(|_| corrupt("the certificate was signed by another authority"))?;
        Ok(Key { private, certificate, authority, facts })
    }
    /// The private key in PKCS #8 format.
    pub(crate) fn private(&self) -> &[u8] {
        &self.private
    }

    /// Formats the key file. The cluster name appears only in a comment.
    pub fn to_text(&self, cluster: &str) -> String {
        let role = match self.facts.role {
            Role::Server => "servers and clients",
            Role::Client => "clients only",
            Role::Scoped(rights) if rights.contains(wire::access::Rights::DIRECTORIES) => {
                "some volumes and directories only"
            }
            Role::Scoped(_) => "some volumes only",
        };
        let mut text = format!(
            "# Key of host {} for cluster {cluster} ({role}). Keep it secret: it allows impersonating that host.\n{HEADER_LINE}\n",
            self.facts.host
        );
        for (name, bytes) in
            [("private", &self.private), ("certificate", &self.certificate), ("authority", &self.authority)]
        {
            text.push_str(name);
            text.push(' ');
            HEXLOWER.encode_append(bytes, &mut text);
            text.push('\n');
        }
        text
    }
    /// Parses the output of [`Self::to_text`]. Never panics.
    pub fn parse(text: &str) -> Result<Key, KeyError> {
        let mut lines = text.lines().filter(|l| !l.starts_with('#') && !l.trim().is_empty());
        if lines.next() != Some(HEADER_LINE) {
            return Err(KeyError::Version);
        }
        let mut part = |name: &'static str| {
            let hex = lines.next().and_then(|l| l.strip_prefix(name)?.strip_prefix(' '));
            hex.and_then(from_hex).ok_or(KeyError::Corrupt(name))
        };
        let (private, certificate, authority) = (part("private")?, part("certificate")?, part("authority")?);
        if lines.next().is_some() {
            return Err(KeyError::Corrupt("unexpected extra lines"));
        }
        Key::new(private, certificate, authority)
    }

    /// Reads a key file. Returns `None` if it does not exist.
    pub fn read(path: &Path) -> Result<Option<Key>, KeyError> {
        let file = match std::fs::File::open(path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        let mode = file.metadata()?.mode() & 0o777;
        if mode & 0o077 != 0 {
            return Err(KeyError::Permissions(mode));
        }
        let mut text = String::new();
        file.take(FILE_MAX).read_to_string(&mut text)?;
        Key::parse(&text).map(Some)
    }
    /// Replaces the key file atomically and durably. The file is never accessible to other users.
    pub fn write(&self, path: &Path, cluster: &str) -> io::Result<()> {
        write_secret(path, self.to_text(cluster).as_bytes())
    }
    /// Whether this key supersedes `other`, by policy version and then by expiry time.
    pub fn is_newer_than(&self, other: &Key) -> bool {
        (self.facts.number, self.facts.until) > (other.facts.number, other.facts.until)
    }
    /// Whether the key has expired at `wall`, in seconds since the Unix epoch.
    pub fn has_expired(&self, wall: u64) -> bool {
        wall >= self.facts.until
    }
}

/// Atomically writes a file that only its owner can read.
pub fn write_secret(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let directory = path.parent().filter(|p| !p.as_os_str().is_empty()).unwrap_or(Path::new("."));
    std::fs::create_dir_all(directory)?;
    // Use a random temporary name, because several services on a host may do this concurrently.
    let name = path.file_name().map(|n| n.to_string_lossy().into_owned()).unwrap_or_default();
    let new = directory.join(format!(".{name}.{:016x}", u64::from_le_bytes(crate::random())));
    let save = || {
        let mut file = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        std::fs::rename(&new, path)?;
        std::fs::File::open(directory)?.sync_all()
    };
    save().inspect_err(|_| {
        let _ = std::fs::remove_file(&new);
    })
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    HEXLOWER.decode(text.as_bytes()).ok()
}

impl From<KeyError> for Refusal {
    fn from(e: KeyError) -> Self {
        Refusal::Handshake(format!("failed to use this host's key: {e}"))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::authority::Authority;
    use types::ClusterId;

    pub fn key(a: &Authority, host: &str, number: u64) -> Key {
        let new = NewKey::generate();
        let facts =
            Identity { cluster: a.cluster(), host: host.into(), role: Role::Server, number, until: 4_000_000_000 };
        let cert = a.sign(&facts, new.public()).unwrap();
        new.with_certificate(cert, a.certificate().to_vec()).unwrap()
    }

    #[test]
    fn key_file_round_trips_and_must_be_private() {
        let a = Authority::generate(ClusterId(1)).unwrap();
        let directory = std::env::temp_dir().join(format!("pstorage-key-{:x}", u64::from_le_bytes(crate::random())));
        let path = directory.join("clusters/x/auth_digest.key");
        assert!(Key::read(&path).unwrap().is_none());
        let (old, new) = (key(&a, "a", 1), key(&a, "a", 2));
        old.write(&path, "x").unwrap();
        new.write(&path, "x").unwrap();
        assert_eq!(Key::read(&path).unwrap(), Some(new.clone()));
        assert!(new.is_newer_than(&old) && !old.is_newer_than(&new));
        assert_eq!(std::fs::read_dir(path.parent().unwrap()).unwrap().count(), 1, "no temporary file may remain");
        std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o640)).unwrap();
        assert!(matches!(Key::read(&path), Err(KeyError::Permissions(0o640))));
        std::fs::remove_dir_all(&directory).unwrap();
    }

    #[test]
    fn mismatched_parts_are_rejected() {
        let (a, b) = (Authority::generate(ClusterId(1)).unwrap(), Authority::generate(ClusterId(1)).unwrap());
        let (one, two) = (key(&a, "a", 1), key(&b, "a", 1));
        let mixes = [
            Key { private: two.private.clone(), ..one.clone() },
            Key { certificate: two.certificate.clone(), ..one.clone() },
            Key { authority: two.authority.clone(), ..one.clone() },
        ];
        for mixed in mixes {
            assert!(matches!(Key::parse(&mixed.to_text("x")), Err(KeyError::Corrupt(_))));
        }
        let good = one.to_text("x");
        assert_eq!(Key::parse(&good).unwrap(), one);
        assert!(matches!(Key::parse(&good.replace("-key 1", "-key 2")), Err(KeyError::Version)));
        assert!(Key::parse(&(good.clone() + "more")).is_err());
        assert!(!format!("{one:?}").contains("private"));
    }
}
