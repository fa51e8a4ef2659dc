//! Password login with OPAQUE (RFC 9807: ristretto255, SHA-512, 3DH, Argon2id). The server learns nothing about the
//! password, and a stolen record allows only a slow brute-force search.

use argon2::{Algorithm, Argon2, Params, Version};
use opaque_ke::rand::{CryptoRng, Error, RngCore};
use opaque_ke::{
    CipherSuite, ClientLogin, ClientLoginFinishParameters, ClientRegistration, ClientRegistrationFinishParameters,
    CredentialFinalization, CredentialRequest, CredentialResponse, Identifiers, Ristretto255, ServerLogin,
    ServerLoginParameters, ServerRegistration, ServerSetup, TripleDh,
};
use ring::rand::{SecureRandom, SystemRandom};
use serde::{Deserialize, Serialize};
use types::ClusterId;

/// Longest password, in bytes.
pub const PASSWORD_MAX: usize = 1024;
/// The format version, which is the first byte of an encoded record.
const VERSION: u8 = 1;
/// A cluster has one password, which is registered under this fixed identifier.
const CREDENTIAL_ID: &[u8] = b"cluster";

struct Suite;
impl CipherSuite for Suite {
    type OprfCs = Ristretto255;
    type KeyExchange = TripleDh<Ristretto255, sha2::Sha512>;
    type Ksf = Argon2<'static>;
}

/// Argon2id with 64 MiB and 3 passes, the second recommendation of RFC 9106. It uses one lane, because the crate
/// computes lanes sequentially.
fn key_stretching() -> Argon2<'static> {
    let params = Params::new(64 << 10, 3, 1, None).expect("the constant Argon2 parameters are valid");
    Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
}

/// Adapts the system's random number generator to the `rand` traits.
struct SystemRng(SystemRandom);
impl SystemRng {
    fn new() -> SystemRng {
        SystemRng(SystemRandom::new())
    }
}
impl RngCore for SystemRng {
    fn next_u32(&mut self) -> u32 {
        u32::from_le_bytes(crate::random())
    }
    fn next_u64(&mut self) -> u64 {
        u64::from_le_bytes(crate::random())
    }
    fn fill_bytes(&mut self, dest: &mut [u8]) {
        self.0.fill(dest).expect("failed to get random bytes from the system");
    }
    fn try_fill_bytes(&mut self, dest: &mut [u8]) -> Result<(), Error> {
        self.fill_bytes(dest);
        Ok(())
    }
}
impl CryptoRng for SystemRng {}

/// Why a password or a login was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PasswordError {
    /// The password has this length, which is outside 1 to 1024 bytes.
    #[error("invalid password length of {0} bytes (must be 1 to {PASSWORD_MAX})")]
    Length(usize),
    /// The proof is invalid because of a wrong password, a different cluster or a man in the middle.
    #[error("wrong password")]
    Wrong,
    /// The stored password record is malformed.
    #[error("the stored password record is malformed")]
    Record,
}

/// Checks that the password has a valid length.
pub fn validate(password: &[u8]) -> Result<(), PasswordError> {
    match password.len() {
        1..=PASSWORD_MAX => Ok(()),
        n => Err(PasswordError::Length(n)),
    }
}

fn context(cluster: ClusterId) -> Vec<u8> {
    format!("pstorage enrolment 1 {:032x}", cluster.0).into_bytes()
}

/// The secret that both sides share after a successful login.
pub struct Session(pub(crate) Vec<u8>);

/// The server-side record against which logins are verified.
pub struct Record {
    setup: ServerSetup<Suite>,
    entry: ServerRegistration<Suite>,
}
#[derive(Serialize, Deserialize)]
struct Stored {
    setup: Vec<u8>,
    entry: Vec<u8>,
}

impl Record {
    /// Registers a new password. Deliberately slow, to hinder guessing.
    pub fn new(password: &[u8]) -> Result<Record, PasswordError> {
        validate(password)?;
        let wrong = |_| PasswordError::Wrong;
        let mut rng = SystemRng::new();
        let setup = ServerSetup::<Suite>::new(&mut rng);
        let start = ClientRegistration::<Suite>::start(&mut rng, password).map_err(wrong)?;
        let answer = ServerRegistration::<Suite>::start(&setup, start.message, CREDENTIAL_ID).map_err(wrong)?;
        let ksf = key_stretching();
        let params = ClientRegistrationFinishParameters::new(Identifiers::default(), Some(&ksf));
        let done = start.state.finish(&mut rng, password, answer.message, params).map_err(wrong)?;
        Ok(Record { setup, entry: ServerRegistration::finish(done.message) })
    }
    /// Encodes the record as a version byte followed by postcard.
    pub fn encode(&self) -> Vec<u8> {
        let stored = Stored { setup: self.setup.serialize().to_vec(), entry: self.entry.serialize().to_vec() };
        let mut bytes = vec![VERSION];
        postcard::to_extend(&stored, &mut bytes).expect("bytes are serializable");
        bytes
    }
    /// Decodes the output of [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Record, PasswordError> {
        let bad = |_| PasswordError::Record;
        let Some((&VERSION, body)) = bytes.split_first() else { return Err(PasswordError::Record) };
        let Ok((s, [])) = postcard::take_from_bytes::<Stored>(body) else { return Err(PasswordError::Record) };
        Ok(Record {
            setup: ServerSetup::deserialize(&s.setup).map_err(bad)?,
            entry: ServerRegistration::deserialize(&s.entry).map_err(bad)?,
        })
    }
    /// Replies to the first login message (KE1) with the second (KE2). Each reply lets its receiver test one password.
    pub fn challenge(&self, cluster: ClusterId, ask: &[u8]) -> Result<(Challenged, Vec<u8>), PasswordError> {
        let ask = CredentialRequest::deserialize(ask).map_err(|_| PasswordError::Wrong)?;
        let context = context(cluster);
        let params = ServerLoginParameters { context: Some(&context), identifiers: Identifiers::default() };
        let entry = Some(self.entry.clone());
        let start = ServerLogin::start(&mut SystemRng::new(), &self.setup, entry, ask, CREDENTIAL_ID, params)
            .map_err(|_| PasswordError::Wrong)?;
        Ok((Challenged { login: start.state, cluster }, start.message.serialize().to_vec()))
    }
}

/// The server's state while it waits for the final login message.
pub struct Challenged {
    login: ServerLogin<Suite>,
    cluster: ClusterId,
}
impl Challenged {
    /// Verifies the final message (KE3).
    pub fn verify(self, proof: &[u8]) -> Result<Session, PasswordError> {
        let proof = CredentialFinalization::deserialize(proof).map_err(|_| PasswordError::Wrong)?;
        let context = context(self.cluster);
        let params = ServerLoginParameters { context: Some(&context), identifiers: Identifiers::default() };
        let done = self.login.finish(proof, params).map_err(|_| PasswordError::Wrong)?;
        Ok(Session(done.session_key.to_vec()))
    }
}

/// The client's state during a login.
pub struct Prover {
    login: ClientLogin<Suite>,
    password: Vec<u8>,
}
impl Prover {
    /// Starts a login and returns the first message (KE1).
    pub fn begin(password: &[u8]) -> Result<(Prover, Vec<u8>), PasswordError> {
        validate(password)?;
        let start = ClientLogin::<Suite>::start(&mut SystemRng::new(), password).map_err(|_| PasswordError::Wrong)?;
        Ok((Prover { login: start.state, password: password.to_vec() }, start.message.serialize().to_vec()))
    }
    /// Replies to the second message (KE2) with the final one (KE3). Deliberately slow, to hinder guessing.
    pub fn prove(self, cluster: ClusterId, challenge: &[u8]) -> Result<(Session, Vec<u8>), PasswordError> {
        let challenge = CredentialResponse::deserialize(challenge).map_err(|_| PasswordError::Wrong)?;
        let (context, ksf) = (context(cluster), key_stretching());
        let params = ClientLoginFinishParameters::new(Some(&context), Identifiers::default(), Some(&ksf));
        let done = self
            .login
            .finish(&mut SystemRng::new(), &self.password, challenge, params)
            .map_err(|_| PasswordError::Wrong)?;
        Ok((Session(done.session_key.to_vec()), done.message.serialize().to_vec()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_succeeds_only_with_the_right_password_and_cluster() {
        let record = Record::decode(&Record::new(b"right").unwrap().encode()).unwrap();
        let (here, there) = (ClusterId(1), ClusterId(2));
        let try_with = |password: &[u8], cluster| {
            let (prover, ask) = Prover::begin(password).unwrap();
            let (challenged, answer) = record.challenge(here, &ask).unwrap();
            let (mine, proof) = prover.prove(cluster, &answer)?;
            let theirs = challenged.verify(&proof)?;
            Ok::<bool, PasswordError>(mine.0 == theirs.0)
        };
        assert_eq!(try_with(b"right", here), Ok(true));
        assert_eq!(try_with(b"wrong", here), Err(PasswordError::Wrong));
        assert_eq!(try_with(b"right", there), Err(PasswordError::Wrong));
        let (_, ask) = Prover::begin(b"right").unwrap();
        let (challenged, _) = record.challenge(here, &ask).unwrap();
        assert_eq!(challenged.verify(&[7; 64]).err(), Some(PasswordError::Wrong));
    }

    #[test]
    fn lengths_and_garbage_are_refused() {
        assert_eq!(validate(b""), Err(PasswordError::Length(0)));
        assert_eq!(validate(&[b'x'; PASSWORD_MAX]), Ok(()));
        assert_eq!(Record::new(&[b'x'; PASSWORD_MAX + 1]).err(), Some(PasswordError::Length(1025)));
        assert_eq!(Record::decode(&[]).err(), Some(PasswordError::Record));
        assert_eq!(Record::decode(&[1, 5, 5]).err(), Some(PasswordError::Record));
    }
}
