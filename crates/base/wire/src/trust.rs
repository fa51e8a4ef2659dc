//! Authentication messages: how a host proves that it knows the cluster password and obtains its key, and how connected
//! processes learn of policy changes. The `trust` crate interprets the opaque fields.

use serde::{Deserialize, Serialize};

/// A message about the password, host keys or revocations.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TrustMsg {
    /// Host without a key → MDS: starts a password login (OPAQUE message KE1). The reply is `Challenge`.
    Login(Vec<u8>),
    /// MDS → host: the second login message (KE2).
    Challenge(Vec<u8>),
    /// Host → MDS: the final login message (KE3) and a key request. The reply is `Issued`.
    Prove {
        /// KE3.
        proof: Vec<u8>,
        /// The key request, encrypted with the session secret of the login.
        request: Vec<u8>,
    },
    /// MDS → host: the certificates, encrypted with the same secret.
    Issued(Vec<u8>),
    /// The sender is closing the connection for this reason.
    Refused(RejectReason),
    /// MDS → every connected peer: the trust policy, sent first on a connection and after each change.
    Policy(TrustPolicy),
    /// Any peer → MDS: requests a certificate for a new key, under the name that the connection has authenticated. The
    /// reply is `Renewed`.
    Renew {
        /// The Ed25519 public key.
        public: Vec<u8>,
    },
    /// MDS → peer: the reply to `Renew`.
    Renewed {
        /// The host's X.509 certificate, DER-encoded.
        certificate: Vec<u8>,
        /// The certificate of the cluster's certificate authority.
        authority: Vec<u8>,
    },
}

/// Secret bytes, which `Debug` redacts so that they never appear in logs.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret(pub Vec<u8>);
impl core::fmt::Debug for Secret {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{} secret bytes", self.0.len())
    }
}

/// The conditions, beyond a valid certificate, under which a peer is admitted.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct TrustPolicy {
    /// The policy version. It increases with each password change and each revocation.
    pub number: u64,
    /// The SHA-256 of the certificate authority's certificate. It changes with the password.
    pub authority: Vec<u8>,
    /// Revoked hosts as (name, version). Certificates for that name with a lower version are rejected.
    pub revoked: Vec<(String, u64)>,
    /// The version at which the current password was set. A certificate with a lower version was issued by an earlier
    /// authority.
    pub since: u64,
    /// A password change is in progress. Certificates of the previous authority remain valid until all hosts have had
    /// time to renew.
    pub changing: bool,
    /// The version of the sender's own key, once that key is saved on its disk.
    pub saved: u64,
}

/// Why a peer is rejected. The reason is sent only where it discloses nothing to an attacker.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum RejectReason {
    /// The login proof is invalid, most likely because of a wrong password.
    #[error("wrong password")]
    Password,
    /// There were too many login attempts. The peer may retry after this many seconds.
    #[error("too many wrong passwords; try again in {0} s")]
    RateLimited(u32),
    /// The peer's host key was revoked.
    #[error("this host was revoked; run `auth login` with the cluster password to readmit it")]
    Revoked,
    /// The peer's key is valid only for clients.
    #[error("this host's key is for clients only; run `auth login` to get a key that is also valid for servers")]
    ClientOnly,
    /// The receiver is not a metadata server, or cannot issue keys at the moment.
    #[error("this server cannot issue keys; use a metadata server that is running and up to date")]
    Unavailable,
    /// The host name is not 1 to 64 letters, digits, `.`, `-` and `_`.
    #[error("invalid host name (must be 1 to 64 letters, digits, `.`, `-` and `_`)")]
    HostName,
}
