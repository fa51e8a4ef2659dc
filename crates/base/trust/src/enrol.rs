//! How a host gets its first key: it proves the password and sends a public key under the secret that the proof leaves behind.
//! Format page: `docs/internals/formats/enrolment.md`.

use crate::facts::{Facts, Role, is_host};
use crate::key::{Key, KeyError, NewKey};
use crate::password::{Challenged, PasswordError, Prover, Session};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fmt;
use types::ClusterId;
use wire::TrustMsg;
use wire::trust::Why;

/// What a host wishes.
#[derive(Serialize, Deserialize)]
pub(crate) struct Wish {
    pub host: String,
    /// A key for clients only.
    pub client_only: bool,
    pub public: Vec<u8>,
}
/// What it gets.
#[derive(Serialize, Deserialize)]
pub(crate) struct Gift {
    pub certificate: Vec<u8>,
    pub authority: Vec<u8>,
}

impl Session {
    /// One message of each kind is sealed in a session, each with a key of its own.
    fn key(&self, what: &'static str) -> LessSafeKey {
        let prk = Salt::new(HKDF_SHA256, b"pstorage enrolment").extract(&self.0);
        let info = [what.as_bytes()];
        let key = prk.expand(&info, &AES_256_GCM).expect("32 bytes are far below the limit");
        LessSafeKey::new(UnboundKey::from(key))
    }
    pub(crate) fn seal<T: Serialize>(&self, what: &'static str, message: &T) -> Vec<u8> {
        let mut bytes = postcard::to_extend(message, Vec::new()).expect("names and bytes can be encoded");
        let nonce = Nonce::assume_unique_for_key([0; 12]);
        self.key(what).seal_in_place_append_tag(nonce, Aad::empty(), &mut bytes).expect("a short message");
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

/// Why a host gets no key.
#[derive(Debug)]
pub enum EnrolError {
    /// The password.
    Password(PasswordError),
    /// The server refuses.
    Refused(Why),
    /// What came does not fit together.
    Key(KeyError),
    /// The server says something else than it should.
    Unexpected,
}
impl fmt::Display for EnrolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            EnrolError::Password(e) => e.fmt(f),
            EnrolError::Refused(e) => e.fmt(f),
            EnrolError::Key(e) => write!(f, "the key that came {e}"),
            EnrolError::Unexpected => write!(f, "the server answers something else than it should"),
        }
    }
}
impl std::error::Error for EnrolError {}
impl From<PasswordError> for EnrolError {
    fn from(e: PasswordError) -> Self {
        EnrolError::Password(e)
    }
}

/// Proves `password` and gets a key for `host`. `ask` sends a message to a metadata server and gives its answer.
pub fn enrol<E: From<EnrolError>>(
    cluster: ClusterId,
    password: &[u8],
    host: &str,
    role: Role,
    mut ask: impl FnMut(TrustMsg) -> Result<TrustMsg, E>,
) -> Result<Key, E> {
    if !is_host(host) {
        return Err(EnrolError::Refused(Why::HostName).into());
    }
    let (prover, first) = Prover::begin(password).map_err(EnrolError::from)?;
    let challenge = match ask(TrustMsg::Ask(first))? {
        TrustMsg::Challenge(c) => c,
        TrustMsg::Refused(why) => return Err(EnrolError::Refused(why).into()),
        _ => return Err(EnrolError::Unexpected.into()),
    };
    let (session, proof) = prover.prove(cluster, &challenge).map_err(EnrolError::from)?;
    let new = NewKey::draw();
    let wish = Wish { host: host.into(), client_only: role == Role::Client, public: new.public().to_vec() };
    match ask(TrustMsg::Prove { proof, wish: session.seal("wish", &wish) })? {
        TrustMsg::Given(gift) => {
            let gift: Gift = session.open("gift", gift).ok_or(EnrolError::Unexpected)?;
            Ok(new.with(gift.certificate, gift.authority).map_err(EnrolError::Key)?)
        }
        TrustMsg::Refused(why) => Err(EnrolError::Refused(why).into()),
        _ => Err(EnrolError::Unexpected.into()),
    }
}

/// Judges a proof and reads the wish that came with it.
pub(crate) fn judge(
    challenged: Challenged,
    proof: &[u8],
    wish: Vec<u8>,
    cluster: ClusterId,
) -> Result<(Session, Facts, Vec<u8>), Why> {
    let session = challenged.judge(proof).map_err(|_| Why::Password)?;
    let wish: Wish = session.open("wish", wish).ok_or(Why::Password)?;
    if !is_host(&wish.host) {
        return Err(Why::HostName);
    }
    let role = if wish.client_only { Role::Client } else { Role::Server };
    Ok((session, Facts { cluster, host: wish.host, role, number: 0, until: 0 }, wish.public))
}
