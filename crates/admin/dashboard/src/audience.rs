//! Decides which events a reader gets.

use crate::access::User;
use manage::events::Kind;

/// These contain login names, addresses, recipients and the bodies of requests.
const PRIVATE_KINDS: [Kind; 5] =
    [Kind::WebRequest, Kind::WebUser, Kind::Command, Kind::Notification, Kind::NotificationFailed];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Audience {
    /// A reader without a login, or with a scoped token.
    Restricted,
    Full,
}

impl Audience {
    pub fn of(user: Option<&User>) -> Audience {
        if user.is_some_and(|user| user.scope().is_none()) { Audience::Full } else { Audience::Restricted }
    }

    pub fn sees(self, kind: &str) -> bool {
        self == Audience::Full || PRIVATE_KINDS.iter().all(|private| private.name() != kind)
    }
}
