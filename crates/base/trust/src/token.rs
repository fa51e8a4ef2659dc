//! Join tokens, with which a host gets a key without the password. See `docs/internals/formats/enrolment.md`.
//!
//! The secret is a signing key and never leaves the host, so an impostor learns nothing from a request.

use crate::identity::Role;
use crate::key::{Key, NewKey};
use data_encoding::BASE32_DNSSEC;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::SocketAddr;
use wire::access::{PublicKey, Redemption, Rights, TokenId};

const PREFIX: &str = "pst1";
const CHECKSUM_LEN: usize = 4;

/// `Display` prints the secret, and `Debug` does not.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    pub cluster_name: String,
    /// Of the metadata servers at its creation, as in a bootstrap list.
    pub addresses: Vec<SocketAddr>,
    /// The cluster's record decides, so changing this gains nothing.
    pub role: Role,
    secret: [u8; 32],
    /// The SHA-256 of the authority's certificate.
    authority: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
enum StoredRole {
    Server,
    Client,
    Scoped(Rights),
}

type Stored = ([u8; 32], Vec<u8>, StoredRole, String, Vec<SocketAddr>);

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TokenError {
    #[error(
        "that is not a join token, which starts with `{PREFIX}`; get one with `pstorage token create` on a storage host"
    )]
    NotToken,
    #[error("the token is incomplete or has a wrong character; copy all of it again")]
    Damaged,
    #[error("the server does not belong to the cluster that issued the token")]
    OtherCluster,
}

fn signed_text(name: &str, public: &PublicKey) -> Vec<u8> {
    [b"pstorage token 1 ", &public[..], name.as_bytes()].concat()
}

/// Whether the request comes from a holder of the token with this public key.
pub fn verify(token: &PublicKey, Redemption { name, public, signature, .. }: &Redemption) -> bool {
    UnparsedPublicKey::new(&ED25519, token).verify(&signed_text(name, public), signature).is_ok()
}

fn to_array(public: &[u8]) -> PublicKey {
    public.try_into().expect("an Ed25519 public key has 32 bytes")
}

impl Token {
    /// Generates a token for the cluster whose authority has this certificate.
    pub fn generate(cluster_name: &str, addresses: Vec<SocketAddr>, role: Role, authority: &[u8]) -> Token {
        let (secret, authority) = (crate::random(), crate::digest(authority));
        Token { cluster_name: cluster_name.into(), addresses, role, secret, authority }
    }

    fn pair(&self) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&self.secret).expect("any 32 bytes are a valid seed")
    }

    pub fn public(&self) -> PublicKey {
        to_array(self.pair().public_key().as_ref())
    }

    pub fn id(&self) -> TokenId {
        TokenId::of(&self.public())
    }

    /// Whether the key is from the authority that the token names.
    pub fn is_for(&self, key: &Key) -> bool {
        crate::digest(&key.authority) == self.authority
    }

    /// Returns the request to certify `key` under `name`.
    pub fn request(&self, name: &str, key: &NewKey) -> Redemption {
        let public = to_array(key.public());
        let signature = self.pair().sign(&signed_text(name, &public)).as_ref().to_vec();
        Redemption { token: self.id(), name: name.into(), public, signature }
    }

    /// Accepts the certificates in a reply only if the token's authority has signed them for this key.
    pub fn accept(&self, key: NewKey, certificate: Vec<u8>, authority: Vec<u8>) -> Result<Key, TokenError> {
        key.with_certificate(certificate, authority).ok().filter(|key| self.is_for(key)).ok_or(TokenError::OtherCluster)
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "token {}", self.id())
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = match self.role {
            Role::Server => StoredRole::Server,
            Role::Client => StoredRole::Client,
            Role::Scoped(rights) => StoredRole::Scoped(rights),
        };
        let stored: Stored =
            (self.secret, self.authority.clone(), role, self.cluster_name.clone(), self.addresses.clone());
        let mut bytes = postcard::to_vec(&stored).map_err(|_| fmt::Error)?;
        bytes.extend_from_slice(&crate::digest(&bytes)[..CHECKSUM_LEN]);
        write!(f, "{PREFIX}{}", BASE32_DNSSEC.encode(&bytes))
    }
}

impl std::str::FromStr for Token {
    type Err = TokenError;
    /// Ignores case and white space, which a wrapped line adds.
    fn from_str(text: &str) -> Result<Token, TokenError> {
        let text = text.trim_start_matches('\u{feff}').split_whitespace().collect::<String>().to_ascii_lowercase();
        let bytes = BASE32_DNSSEC.decode(text.strip_prefix(PREFIX).ok_or(TokenError::NotToken)?.as_bytes()).ok();
        let parts = bytes.as_deref().and_then(<[u8]>::split_last_chunk::<CHECKSUM_LEN>);
        let body =
            parts.filter(|(body, checksum)| crate::digest(body).starts_with(*checksum)).ok_or(TokenError::Damaged)?.0;
        let (secret, authority, role, cluster_name, addresses): Stored =
            postcard::from_bytes(body).map_err(|_| TokenError::Damaged)?;
        let role = match role {
            StoredRole::Server => Role::Server,
            StoredRole::Client => Role::Client,
            StoredRole::Scoped(rights) => Role::Scoped(rights),
        };
        Ok(Token { cluster_name, addresses, role, secret, authority })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Authority, Identity};
    use types::ClusterId;

    #[test]
    fn a_token_survives_wrapping_and_reports_damage() {
        let token = Token::generate("c", vec!["[::1]:2510".parse().unwrap()], Role::Client, b"authority");
        let text = token.to_string();
        assert_eq!(format!(" {}\r\n  {}\n", &text[..50], text[50..].to_uppercase()).parse(), Ok(token));
        assert_eq!(text[..text.len() - 8].parse::<Token>(), Err(TokenError::Damaged));
        assert_eq!("hunter2".parse::<Token>(), Err(TokenError::NotToken));
    }

    #[test]
    fn neither_side_accepts_an_impostor() {
        let [real, impostor] = [(); 2].map(|()| Authority::generate(ClusterId(1)).unwrap());
        let (token, key) = (Token::generate("c", vec![], Role::Server, real.certificate()), NewKey::generate());
        let request = token.request("a", &key);
        assert!(verify(&token.public(), &request));
        assert!(!verify(&token.public(), &Redemption { name: "b".into(), ..request.clone() }));
        assert!(!verify(&token.public(), &Redemption { public: [1; 32], ..request }));

        let facts = Identity { cluster: ClusterId(1), host: "a".into(), role: Role::Server, number: 1, until: 1 << 32 };
        let accepts = |signer: &Authority, named: &Authority| {
            let certificate = signer.sign(&facts, key.public()).unwrap();
            token.accept(NewKey::decode(&key.encode()).unwrap(), certificate, named.certificate().to_vec()).is_ok()
        };
        assert!(accepts(&real, &real) && !accepts(&impostor, &impostor) && !accepts(&impostor, &real));
    }
}
