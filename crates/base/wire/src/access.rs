//! Join tokens, the list of keys, and what a scoped key may do. See `docs/internals/protocols/access.md`.

mod permit;
mod scope;

pub use permit::{LeasePermit, Permit, Readable};
pub use scope::{Rights, Scope, ScopeError, is_valid_pattern, matches, matches_entry};

use crate::Msg;
use serde::{Deserialize, Serialize};
use types::{ChunkId, Incarnation};

/// The feature level that tokens and scoped keys need.
pub const ACCESS_LEVEL: u16 = 11;
/// The feature level from which a scope can have directories.
pub const DIRECTORY_SCOPE_LEVEL: u16 = 16;
/// The most tokens, counting those that have ended but are still listed.
pub const TOKENS_MAX: usize = 1024;
pub const KEYS_MAX: usize = 10_000;
/// The most chunks in one [`AccessMsg::Check`].
pub const CHECK_MAX: usize = 512;

/// An Ed25519 public key.
pub type PublicKey = [u8; 32];

/// What a key is for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum KeyKind {
    Server,
    Client,
    Scoped(Scope),
}

/// The first bytes of a token's public key. It is no secret.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct TokenId(pub u64);

impl TokenId {
    pub fn of(public: &PublicKey) -> TokenId {
        TokenId(public[..8].iter().fold(0, |id, byte| id << 8 | u64::from(*byte)))
    }
}

impl core::fmt::Display for TokenId {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl core::str::FromStr for TokenId {
    type Err = core::num::ParseIntError;
    fn from_str(text: &str) -> Result<TokenId, Self::Err> {
        u64::from_str_radix(text, 16).map(TokenId)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NewToken {
    /// Verifies the requests of those who have the token's secret.
    pub public: PublicKey,
    pub kind: KeyKind,
    /// In seconds.
    pub lifetime: Option<u64>,
    pub uses: Option<u32>,
}

/// Times are in seconds since 1970, by the leader's clock.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TokenRecord {
    pub public: PublicKey,
    pub kind: KeyKind,
    pub created: u64,
    pub expires: Option<u64>,
    pub uses: Option<u32>,
    pub used: u32,
    pub is_revoked: bool,
}

impl TokenRecord {
    pub fn id(&self) -> TokenId {
        TokenId::of(&self.public)
    }

    /// Whether it admits another host at this time.
    pub fn check(&self, now: u64) -> Result<(), Refusal> {
        match self {
            TokenRecord { is_revoked: true, .. } => Err(Refusal::Revoked),
            TokenRecord { uses: Some(uses), used, .. } if used >= uses => Err(Refusal::UsedUp),
            TokenRecord { expires: Some(expires), .. } if now >= *expires => Err(Refusal::Expired),
            _ => Ok(()),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyRecord {
    pub name: String,
    pub kind: KeyKind,
    /// When it was issued for a token, or else first used, in seconds since 1970.
    pub since: u64,
    /// The token, and the public key that was certified. `None` for a key that was obtained with the password.
    pub redemption: Option<(TokenId, PublicKey)>,
}

/// A request for a key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Redemption {
    pub token: TokenId,
    pub name: String,
    pub public: PublicKey,
    /// Of the name and the public key, by the token's secret.
    pub signature: Vec<u8>,
}

/// Why a token cannot be created, revoked or redeemed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    #[error(
        "the cluster does not know this token; a password change removes all tokens, and an ended one is forgotten"
    )]
    Unknown,
    #[error("the token has expired")]
    Expired,
    #[error("the token has been used as often as it allows")]
    UsedUp,
    #[error("the token was revoked")]
    Revoked,
    #[error("the cluster already has a key with that name, or with one that it cannot tell apart from it")]
    NameInUse,
    #[error("invalid name, scope, lifetime or number of uses")]
    Invalid,
    #[error("there are {TOKENS_MAX} valid tokens already; revoke some with `pstorage token revoke`")]
    TooManyTokens,
    #[error("there are {KEYS_MAX} keys already; revoke some with `pstorage key revoke`")]
    TooManyKeys,
    #[error("the cluster has no password, so it admits every host and has neither keys nor tokens")]
    NoPassword,
    #[error("this needs feature level {ACCESS_LEVEL}; upgrade all servers, and run `pstorage upgrade finalize`")]
    LevelTooLow,
}

/// Each is repeated for as long as the reply is [`Reply::Pending`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Request {
    CreateToken(NewToken),
    RevokeToken(TokenId),
    ListTokens,
    /// An empty page is the last.
    ListKeys {
        after: String,
    },
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reply {
    Done,
    /// The change is not committed yet.
    Pending,
    /// With the leader's address, if it is known.
    NotLeader(Option<String>),
    Refused(Refusal),
    /// With the leader's time.
    Tokens(Vec<TokenRecord>, u64),
    Keys(Vec<KeyRecord>),
    /// The DER certificates of the key and of the authority.
    Issued {
        certificate: Vec<u8>,
        authority: Vec<u8>,
    },
}

/// These belong to [`crate::hello::Features::ACCESS`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AccessMsg {
    /// Host without a key → MDS. It contains no secret, and is repeated like a [`Request`].
    Redeem(Redemption),
    /// Administrator → MDS.
    Request(Request),
    Reply(Reply),
    /// MDS → leader: a key that is not listed has been used. `number` is the trust version in its certificate.
    Seen {
        name: String,
        is_server: bool,
        number: u64,
    },
    /// CS → leader: what may this client of a scoped key do with these chunks? Each has the snapshot that is to be read, if any.
    Check {
        id: u64,
        client: Incarnation,
        key: String,
        chunks: Vec<(ChunkId, Option<u32>)>,
    },
    /// Leader → CS. The client may do nothing with the other chunks.
    Permits {
        id: u64,
        client: Incarnation,
        permits: Vec<Permit>,
    },
}

impl From<AccessMsg> for Msg {
    fn from(message: AccessMsg) -> Msg {
        Msg::Access(Box::new(message))
    }
}
