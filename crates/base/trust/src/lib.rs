//! Cluster authentication: the password, certificates, admission and sealed (encrypted and authenticated) frames.
//!
//! A host logs in once with the cluster password ([`password`]) and receives a [`key::Key`] with a certificate from the
//! cluster's own [`authority`]. Each connection starts with a TLS [`handshake`], which authenticates both sides and
//! yields the secrets for the [`sealed`] frames that follow. [`manager::TrustManager`] holds a process's authentication state.
//! This crate uses no sockets and no clock.
#![forbid(unsafe_code)]

pub mod admission;
pub mod authority;
pub mod change;
pub mod enrol;
pub mod handshake;
pub mod identity;
pub mod key;
pub mod manager;
pub mod password;
pub mod sealed;
pub mod throttle;
pub mod token;

pub use admission::Refusal;
pub use authority::Authority;
pub use handshake::{Handshake, Secret, Step};
pub use identity::{Identity, Role};
pub use key::{Key, KeyError};
pub use manager::{AuthorityState, PeerAuth, ReplicatedTrust, TrustManager};
pub use sealed::{Opener, Sealer};
pub use token::Token;

/// Returns `N` random bytes. Panics if the system cannot provide any.
fn random<const N: usize>() -> [u8; N] {
    use ring::rand::SecureRandom;
    let mut bytes = [0; N];
    ring::rand::SystemRandom::new().fill(&mut bytes).expect("failed to get random bytes from the system");
    bytes
}
/// SHA-256.
pub fn digest(bytes: &[u8]) -> Vec<u8> {
    ring::digest::digest(&ring::digest::SHA256, bytes).as_ref().to_vec()
}

/// The former name of [`TrustManager`], kept for existing programs.
#[doc(hidden)]
pub use self::TrustManager as Keeper;

/// The former names of [`manager`] and its items, kept for existing programs.
#[doc(hidden)]
pub mod keeper {
    pub use crate::manager::{KeyStore as Store, TrustManager as Keeper};
}
