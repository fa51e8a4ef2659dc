//! Enrolment, by which a host gets its first key. The host logs in with the password and sends a public key, encrypted
//! with the session secret of the login. See `docs/internals/formats/enrolment.md`.

use crate::identity::{Identity, Role, is_valid_host_name};
use crate::key::{Key, KeyError, NewKey};
use crate::password::{Challenged, PasswordError, Prover, Session};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use types::ClusterId;
use wire::TrustMsg;
use wire::trust::RejectReason;

/// A host's request for a certificate.
#[derive(Serialize, Deserialize)]
pub(crate) struct KeyRequest {
    pub host: String,
    /// Requests a key that is valid only for clients.
    pub client_only: bool,
    pub public: Vec<u8>,
}
/// The certificates issued to the host.
#[derive(Serialize, Deserialize)]
pub(crate) struct KeyResponse {
    pub certificate: Vec<u8>,
    pub authority: Vec<u8>,
}

impl Session {
    /// Derives the key for one message type. A session encrypts one message of each type, so a fixed nonce is safe. The
    /// labels are part of the wire format.
    fn key(&self, what: &'static str) -> LessSafeKey {
        let prk = Salt::new(HKDF_SHA256, b"pstorage enrolment").extract(&self.0);
        let info = [what.as_bytes()];
        let key = prk.expand(&info, &AES_256_GCM).expect("32 bytes are within the HKDF output limit");
        LessSafeKey::new(UnboundKey::from(key))
    }
    pub(crate) fn seal<T: Serialize>(&self, what: &'static str, message: &T) -> Vec<u8> {
        let mut bytes = postcard::to_vec(message).expect("strings and bytes are serializable");
        let nonce = Nonce::assume_unique_for_key([0; 12]);
        self.key(what)
            .seal_in_place_append_tag(nonce, Aad::empty(), &mut bytes)
            .expect("the message is within the AES-GCM size limit");
        bytes
    }
    pub(crate) fn open<T: DeserializeOwned>(&self, what: &'static str, mut bytes: Vec<u8>) -> Option<T> {
        let nonce = Nonce::assume_unique_for_key([0; 12]);
        let plain = self.key(what).open_in_place(nonce, Aad::empty(), &mut bytes).ok()?;
        match postcard::take_from_bytes(plain) {
            Ok((message, [])) => Some(message),
            _ => None,
        }
    }
}

/// Why enrolment failed.
#[derive(Debug, thiserror::Error)]
pub enum EnrolError {
    /// The password is invalid or wrong.
    #[error("{0}")]
    Password(PasswordError),
    /// The server refused the request.
    #[error("{0}")]
    Refused(RejectReason),
    /// The issued certificates do not form a valid key.
    #[error("the server issued an unusable key: {0}")]
    Key(KeyError),
    /// The server sent an unexpected reply.
    #[error("unexpected reply from the server during enrolment")]
    Unexpected,
}
impl From<PasswordError> for EnrolError {
    fn from(e: PasswordError) -> Self {
        EnrolError::Password(e)
    }
}

/// Logs in with `password` and obtains a key for `host`. `exchange` sends a message to a metadata server and returns
/// its reply.
pub fn enrol<E: From<EnrolError>>(
    cluster: ClusterId,
    password: &[u8],
    host: &str,
    role: Role,
    mut exchange: impl FnMut(TrustMsg) -> Result<TrustMsg, E>,
) -> Result<Key, E> {
    if !is_valid_host_name(host) {
        return Err(EnrolError::Refused(RejectReason::HostName).into());
    }
    let (prover, first) = Prover::begin(password).map_err(EnrolError::from)?;
    let challenge = match exchange(TrustMsg::Login(first))? {
        TrustMsg::Challenge(c) => c,
        TrustMsg::Refused(why) => return Err(EnrolError::Refused(why).into()),
        _ => return Err(EnrolError::Unexpected.into()),
    };
    let (session, proof) = prover.prove(cluster, &challenge).map_err(EnrolError::from)?;
    let new = NewKey::generate();
    let request = KeyRequest { host: host.into(), client_only: role == Role::Client, public: new.public().to_vec() };
    match exchange(TrustMsg::Prove { proof, request: session.seal("wish", &request) })? {
        TrustMsg::Issued(response) => {
            let response: KeyResponse = session.open("gift", response).ok_or(EnrolError::Unexpected)?;
            Ok(new.with_certificate(response.certificate, response.authority).map_err(EnrolError::Key)?)
        }
        TrustMsg::Refused(why) => Err(EnrolError::Refused(why).into()),
        _ => Err(EnrolError::Unexpected.into()),
    }
}

/// Verifies a login proof and decrypts the accompanying key request. Returns the session, the requested identity and
/// the public key.
pub(crate) fn verify_request(
    challenged: Challenged,
    proof: &[u8],
    request: Vec<u8>,
    cluster: ClusterId,
) -> Result<(Session, Identity, Vec<u8>), RejectReason> {
    let session = challenged.verify(proof).map_err(|_| RejectReason::Password)?;
    let request: KeyRequest = session.open("wish", request).ok_or(RejectReason::Password)?;
    if !is_valid_host_name(&request.host) {
        return Err(RejectReason::HostName);
    }
    let role = if request.client_only { Role::Client } else { Role::Server };
    Ok((session, Identity { cluster, host: request.host, role, number: 0, until: 0 }, request.public))
}
