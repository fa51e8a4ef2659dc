//! The values and assertions that the unit tests share.

#[path = "../../../client/session/tests/shared/refusal.rs"]
mod refusal;

pub use refusal::assert_refused;

use crate::Token;
use crate::peers::Peer;
use mirror::{Mirror, Settings};

/// The time of the tests that need no real clock, in seconds since 1970. It is in the past.
pub const NOW: u64 = 1_700_000_000;

/// Returns the record of a peer that has not used its token, and that token.
pub fn invitation() -> (Peer, Token) {
    invitation_at(session::keys::unix_time())
}

pub fn invitation_at(now: u64) -> (Peer, Token) {
    Peer::invited("east", &["v*".into()], &["127.0.0.1:2513".into()], now).unwrap()
}

/// Returns a primary that has seen no restore of the metadata.
pub fn primary() -> Mirror {
    Mirror::new(7, "west", vec!["v".into()], Settings { interval: 60, rate: Some(1000) }, 0, NOW).unwrap()
}
