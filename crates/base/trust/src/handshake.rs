//! The handshake at the beginning of a connection: TLS 1.3 (RFC 8446) with certificates on both sides, without sockets. What
//! follows is not TLS: the handshake's exporter gives the secrets for sealed frames.

use crate::admission::Refusal;
use crate::authority::Authority;
use crate::facts::{Facts, server_name};
use crate::key::{Key, KeyError};
use rustls::client::{ClientConfig, ClientConnection, Resumption, WebPkiServerVerifier};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use rustls::server::{ServerConfig, ServerConnection, WebPkiClientVerifier};
use rustls::{AlertDescription, CertificateError, Connection, RootCertStore};
use std::sync::Arc;

/// First byte of a handshake (RFC 8446, section 5.1: type `handshake`).
pub const FIRST_BYTE: u8 = 22;
/// Label of the exporter (RFC 8446, section 7.5).
const LABEL: &[u8] = b"EXPORTER-pstorage-sealed-1";
/// Longest record that TLS allows, header included.
const RECORD_MAX: usize = 5 + (1 << 14) + 256;
/// Bytes of one side's handshake; ours take about 2 KiB.
const BYTES_MAX: usize = 32 << 10;

/// Both ends of handshakes with one key.
pub struct Ends {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    name: ServerName<'static>,
}
impl Ends {
    /// Neither tickets nor early data: nothing of a handshake can be used twice. `before` is an authority besides the key's own
    /// whose certificates are taken too; and it vouches for this key towards those who know nothing else yet.
    pub fn of(key: &Key, before: Option<&Authority>) -> Result<Ends, KeyError> {
        let bad = |_| KeyError::Damaged("TLS takes it for no key");
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from(key.authority.clone())).map_err(bad)?;
        let mut shown = vec![CertificateDer::from(key.certificate.clone())];
        if let Some(before) = before {
            roots.add(CertificateDer::from(before.certificate().to_vec())).map_err(bad)?;
            let vouched = before.vouch_for(&key.authority).map_err(|_| KeyError::Damaged("authority"))?;
            shown.push(CertificateDer::from(vouched));
        }
        let roots = Arc::new(roots);
        #[expect(
            deprecated,
            reason = "it has no post-quantum key exchange; docs/internals/decisions/0020-trust.md says why it is taken"
        )]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let private = || PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key.private().to_vec()));
        let verifier = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
        let verifier = verifier.map_err(|_| KeyError::Damaged("authority"))?;
        let mut client = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(bad)?
            .with_webpki_verifier(verifier)
            .with_client_auth_cert(shown.clone(), private())
            .map_err(bad)?;
        client.resumption = Resumption::disabled();
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider.clone()).build();
        let verifier = verifier.map_err(|_| KeyError::Damaged("authority"))?;
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(bad)?
            .with_client_cert_verifier(verifier)
            .with_single_cert(shown, private())
            .map_err(bad)?;
        server.send_tls13_tickets = 0;
        let name = server_name(key.facts.cluster).try_into().map_err(|_| KeyError::Damaged("name of the cluster"))?;
        Ok(Ends { client: Arc::new(client), server: Arc::new(server), name })
    }
    /// Begins the handshake of a connection that this side has made.
    pub fn dial(&self) -> Result<Handshake, Refusal> {
        let conn = ClientConnection::new(self.client.clone(), self.name.clone()).map_err(refusal)?;
        Ok(Handshake::new(conn.into()))
    }
    /// Begins the handshake of a connection that came.
    pub fn accept(&self) -> Result<Handshake, Refusal> {
        Ok(Handshake::new(ServerConnection::new(self.server.clone()).map_err(refusal)?.into()))
    }
}

/// How far a handshake is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// It waits for the other side.
    More,
    /// It has ended well. Sealed frames follow.
    Done,
}

/// Secrets for [`crate::sealed`].
pub struct Secret {
    /// For what this side sends.
    pub send: [u8; 32],
    /// For what it receives.
    pub receive: [u8; 32],
}

/// A handshake under way.
pub struct Handshake {
    conn: Connection,
    /// The record that is not complete.
    record: Vec<u8>,
    taken: usize,
}
impl Handshake {
    fn new(conn: Connection) -> Handshake {
        Handshake { conn, record: Vec::new(), taken: 0 }
    }
    /// Takes bytes off the front of `bytes`: all, or up to the end of the handshake. Whatever comes of it, [`Self::output`] may
    /// have something to send.
    pub fn take(&mut self, bytes: &mut &[u8]) -> Result<Step, Refusal> {
        while !bytes.is_empty() {
            if self.taken == 0 && bytes[0] == crate::sealed::FIRST_BYTE {
                return Err(Refusal::Plain); // a Hello begins as sealed frames do
            }
            // Record by record, because what follows the last one is not for TLS.
            let want = match self.record.get(3..5) {
                Some(len) => 5 + usize::from(u16::from_be_bytes([len[0], len[1]])),
                None => 5,
            };
            if want > RECORD_MAX {
                return Err(Refusal::Handshake("what it sends is no TLS".into()));
            }
            let n = (want - self.record.len()).min(bytes.len());
            self.record.extend_from_slice(&bytes[..n]);
            *bytes = &bytes[n..];
            self.taken += n;
            if self.taken > BYTES_MAX {
                return Err(Refusal::Handshake("its handshake has no end".into()));
            }
            if self.record.len() < want || want == 5 && self.record[3..5] != [0, 0] {
                continue;
            }
            let mut record = &std::mem::take(&mut self.record)[..];
            while !record.is_empty() {
                match self.conn.read_tls(&mut record) {
                    Ok(n) if n > 0 => {}
                    _ => return Err(Refusal::Handshake("its handshake has no end".into())),
                }
                self.conn.process_new_packets().map_err(refusal)?;
            }
            if !self.conn.is_handshaking() {
                return Ok(Step::Done);
            }
        }
        Ok(if self.conn.is_handshaking() { Step::More } else { Step::Done })
    }
    /// What is to be sent now.
    pub fn output(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        while self.conn.wants_write() {
            if self.conn.write_tls(&mut out).is_err() {
                break;
            }
        }
        out
    }
    /// After [`Step::Done`]: who the other side is, and the secrets that only it knows too. A side that has dialled cannot know
    /// yet whether it was let in: that says the first sealed frame.
    pub fn finish(&self) -> Result<(Facts, Secret), Refusal> {
        let certificate = self.conn.peer_certificates().and_then(|c| c.first()).ok_or(Refusal::Certificate)?;
        let facts = Facts::of(certificate)?;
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

const ANEW: &str = "the password was changed since one of the two hosts got its key, or these are two clusters of one name; \
                    `auth-node` gives a host a new key";

fn refusal(e: rustls::Error) -> Refusal {
    use AlertDescription as A;
    use CertificateError as C;
    use rustls::Error as E;
    Refusal::Handshake(match e {
        E::InvalidCertificate(C::UnknownIssuer | C::BadSignature) => {
            format!("its certificate was signed by another authority: {ANEW}")
        }
        E::InvalidCertificate(C::Expired | C::ExpiredContext { .. }) => {
            "its certificate has expired; `auth-node` gives that host a new one".into()
        }
        E::InvalidCertificate(C::InvalidPurpose | C::InvalidPurposeContext { .. }) => {
            "its key is for clients only, and it answers as a server".into()
        }
        E::AlertReceived(A::UnknownCA | A::DecryptError) => {
            format!("it does not know the authority that signed this host's certificate: {ANEW}")
        }
        E::AlertReceived(A::CertificateExpired) => {
            "this host's certificate has expired; `auth-node` gives it a new one".into()
        }
        E::NoCertificatesPresented => "it shows no certificate".into(),
        E::PeerIncompatible(_) | E::AlertReceived(A::ProtocolVersion) => "it does not speak TLS 1.3 as we do".into(),
        E::InvalidMessage(_) => "what it sends is no TLS".into(),
        e => format!("TLS: {e}"),
    })
}
