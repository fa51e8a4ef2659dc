//! The handshake that starts a connection: TLS 1.3 (RFC 8446) with mutual certificate authentication, without socket
//! I/O. TLS is used only for the handshake; its exporter provides the secrets for the sealed frames that follow.

use crate::admission::Refusal;
use crate::authority::Authority;
use crate::identity::{Identity, server_name};
use crate::key::{Key, KeyError};
use rustls::client::{ClientConfig, ClientConnection, Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use rustls::server::{ServerConfig, ServerConnection, WebPkiClientVerifier};
use rustls::{AlertDescription, CertificateError, Connection, NamedGroup, RootCertStore};
use std::sync::Arc;

/// The first byte of a handshake (RFC 8446, section 5.1: content type `handshake`).
pub const FIRST_BYTE: u8 = 22;
/// Label of the exporter (RFC 8446, section 7.5).
const LABEL: &[u8] = b"EXPORTER-pstorage-sealed-1";
/// The maximum size of a TLS record, including its header.
const RECORD_MAX: usize = 5 + (1 << 14) + 256;
/// The maximum number of handshake bytes accepted from a peer. A normal handshake takes about 2 KiB.
const BYTES_MAX: usize = 32 << 10;

/// The TLS client and server configurations for one host key.
pub struct TlsConfig {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    name: ServerName<'static>,
}
impl TlsConfig {
    /// Builds the configurations. Session tickets and early data are disabled, so no part of a handshake can be
    /// replayed.
    ///
    /// `before` is the previous authority during a password change. Its certificates are accepted too, and it
    /// cross-signs the key's authority for peers that do not know the new one yet.
    pub fn new(key: &Key, before: Option<&Authority>) -> Result<TlsConfig, KeyError> {
        let bad = |_| KeyError::Corrupt("rejected by the TLS library");
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from(key.authority.clone())).map_err(bad)?;
        let mut shown = vec![CertificateDer::from(key.certificate.clone())];
        if let Some(before) = before {
            roots.add(CertificateDer::from(before.certificate().to_vec())).map_err(bad)?;
            let vouched = before.cross_sign(&key.authority).map_err(|_| KeyError::Corrupt("authority"))?;
            shown.push(CertificateDer::from(vouched));
        }
        let roots = Arc::new(roots);
        let provider = Arc::new(crypto_provider());
        let private = || PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key.private().to_vec()));
        let verifier = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
        let verifier = verifier.map_err(|_| KeyError::Corrupt("authority"))?;
        let mut client = ClientConfig::builder_with_provider(Arc::new(dialling_provider()))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(bad)?
            .with_webpki_verifier(verifier)
            .with_client_auth_cert(shown.clone(), private())
            .map_err(bad)?;
        client.resumption = Resumption::disabled();
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider.clone()).build();
        let verifier = verifier.map_err(|_| KeyError::Corrupt("authority"))?;
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(bad)?
            .with_client_cert_verifier(verifier)
            .with_single_cert(shown, private())
            .map_err(bad)?;
        server.send_tls13_tickets = 0;
        let name = server_name(key.facts.cluster).try_into().map_err(|_| KeyError::Corrupt("cluster name"))?;
        Ok(TlsConfig { client: Arc::new(client), server: Arc::new(server), name })
    }
    /// Starts the handshake for an outgoing connection.
    pub fn dial(&self) -> Result<Handshake, Refusal> {
        let conn = ClientConnection::new(self.client.clone(), self.name.clone()).map_err(refusal)?;
        Ok(Handshake::new(conn.into()))
    }
    /// Starts the handshake for an incoming connection.
    pub fn accept(&self) -> Result<Handshake, Refusal> {
        Ok(Handshake::new(ServerConnection::new(self.server.clone()).map_err(refusal)?.into()))
    }
}

/// Returns the algorithms that are accepted from a peer.
fn crypto_provider() -> CryptoProvider {
    #[expect(
        deprecated,
        reason = "this provider has no post-quantum key exchange; see docs/internals/decisions/0020-trust.md \
             for why it is used"
    )]
    rustls::crypto::ring::default_provider()
}

/// Offers only X25519. A server chooses P-384 whenever that is offered, in whatever order. It takes many times longer, and adds no
/// security to Ed25519 certificates.
fn dialling_provider() -> CryptoProvider {
    let mut provider = crypto_provider();
    provider.kx_groups.retain(|group| group.name() == NamedGroup::X25519);
    provider
}

/// The progress of a handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// More input from the peer is needed.
    More,
    /// The handshake succeeded. Sealed frames follow.
    Done,
}

/// Secrets for [`crate::sealed`].
pub struct Secret {
    /// The secret for outgoing frames.
    pub send: [u8; 32],
    /// The secret for incoming frames.
    pub receive: [u8; 32],
}

/// A handshake in progress.
pub struct Handshake {
    conn: Connection,
    /// The partly received TLS record.
    record: Vec<u8>,
    received: usize,
}
impl Handshake {
    fn new(conn: Connection) -> Handshake {
        Handshake { conn, record: Vec::new(), received: 0 }
    }
    /// Consumes `bytes`, stopping at the end of the handshake. Afterwards [`Self::output`] may have data to send, even
    /// if this fails.
    pub fn feed(&mut self, bytes: &mut &[u8]) -> Result<Step, Refusal> {
        while !bytes.is_empty() {
            if self.received == 0 && bytes[0] == crate::sealed::FIRST_BYTE {
                return Err(Refusal::Unencrypted); // a plain Hello starts with the same byte as a sealed frame
            }
            // Feed one record at a time, because the bytes after the last record are not TLS.
            let want = match self.record.get(3..5) {
                Some(len) => 5 + usize::from(u16::from_be_bytes([len[0], len[1]])),
                None => 5,
            };
            if want > RECORD_MAX {
                return Err(Refusal::Handshake("the peer sent data that is not TLS".into()));
            }
            let n = (want - self.record.len()).min(bytes.len());
            self.record.extend_from_slice(&bytes[..n]);
            *bytes = &bytes[n..];
            self.received += n;
            if self.received > BYTES_MAX {
                return Err(Refusal::Handshake("the peer's TLS handshake is too long".into()));
            }
            if self.record.len() < want || want == 5 && self.record[3..5] != [0, 0] {
                continue;
            }
            let mut record = &std::mem::take(&mut self.record)[..];
            while !record.is_empty() {
                match self.conn.read_tls(&mut record) {
                    Ok(n) if n > 0 => {}
                    _ => return Err(Refusal::Handshake("the peer's TLS handshake is too long".into())),
                }
                self.conn.process_new_packets().map_err(refusal)?;
            }
            if !self.conn.is_handshaking() {
                return Ok(Step::Done);
            }
        }
        Ok(if self.conn.is_handshaking() { Step::More } else { Step::Done })
    }
    /// Returns the bytes to send to the peer now.
    pub fn output(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        while self.conn.wants_write() {
            if self.conn.write_tls(&mut out).is_err() {
                break;
            }
        }
        out
    }
    /// Returns the peer's identity and the session secrets. Call it after [`Step::Done`].
    ///
    /// The dialling side does not know yet whether the peer has accepted it. The first sealed frame confirms that.
    pub fn finish(&self) -> Result<(Identity, Secret), Refusal> {
        let certificate = self.conn.peer_certificates().and_then(|c| c.first()).ok_or(Refusal::Certificate)?;
        let facts = Identity::from_certificate(certificate)?;
        let both = self.conn.export_keying_material([0u8; 64], LABEL, None).map_err(refusal)?;
        let (mut dialler, mut other) = ([0; 32], [0; 32]);
        dialler.copy_from_slice(&both[..32]);
        other.copy_from_slice(&both[32..]);
        let secret = match self.conn {
            Connection::Client(_) => Secret { send: dialler, receive: other },
            Connection::Server(_) => Secret { send: other, receive: dialler },
        };
        Ok((facts, secret))
    }
}

const UNKNOWN_AUTHORITY_HINT: &str = "the password has changed since one of the two hosts got its key, or they belong to different clusters \
     with the same name; run `auth login` to get a new key";

fn refusal(e: rustls::Error) -> Refusal {
    use AlertDescription as A;
    use CertificateError as C;
    use rustls::Error as E;
    Refusal::Handshake(match e {
        E::InvalidCertificate(C::UnknownIssuer | C::BadSignature) => {
            format!("the peer's certificate was signed by another authority: {UNKNOWN_AUTHORITY_HINT}")
        }
        E::InvalidCertificate(C::Expired | C::ExpiredContext { .. }) => {
            "the peer's certificate has expired by this host's clock; if that clock is correct, run `auth login` on the \
             peer to get a new one"
                .into()
        }
        // Certificates are valid from 1975.
        E::InvalidCertificate(C::NotValidYet | C::NotValidYetContext { .. }) => {
            "this host's clock is decades behind, so no certificate is valid yet; set the clock".into()
        }
        E::InvalidCertificate(C::InvalidPurpose | C::InvalidPurposeContext { .. }) => {
            "the peer acts as a server, but its key is for clients only".into()
        }
        E::AlertReceived(A::UnknownCA | A::DecryptError) => {
            format!(
                "the peer does not trust the authority that signed this host's certificate: {UNKNOWN_AUTHORITY_HINT}"
            )
        }
        E::AlertReceived(A::CertificateExpired) => {
            "this host's certificate has expired; run `auth login` to get a new one".into()
        }
        E::NoCertificatesPresented => "the peer presented no certificate".into(),
        E::PeerIncompatible(_) | E::AlertReceived(A::ProtocolVersion) => {
            "the peer does not support a compatible TLS 1.3 configuration".into()
        }
        E::InvalidMessage(_) => "the peer sent data that is not TLS".into(),
        e => format!("TLS handshake failed: {e}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::tests::key;
    use types::ClusterId;

    #[test]
    fn two_hosts_agree_on_x25519_in_one_round_trip() {
        let authority = Authority::generate(ClusterId(1)).unwrap();
        let config = TlsConfig::new(&key(&authority, "a", 1), None).unwrap();
        let mut client = config.dial().unwrap();
        let mut server = config.accept().unwrap();
        assert_eq!(server.feed(&mut &client.output()[..]).unwrap(), Step::More);
        assert_eq!(client.feed(&mut &server.output()[..]).unwrap(), Step::Done);
        assert_eq!(server.feed(&mut &client.output()[..]).unwrap(), Step::Done);
        assert_eq!(server.conn.negotiated_key_exchange_group().unwrap().name(), NamedGroup::X25519);
    }

    #[test]
    fn the_choice_of_earlier_releases_is_accepted() {
        assert!(crypto_provider().kx_groups.iter().any(|group| group.name() == NamedGroup::secp384r1));
    }
}
