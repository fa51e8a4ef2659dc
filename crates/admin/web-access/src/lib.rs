//! Who may use the dashboard and its APIs, and how it is reached: its users, tokens and certificates.
#![forbid(unsafe_code)]

pub mod exposure;
mod records;
pub mod tokens;
pub mod users;

use manage::Cluster;

/// Adds these topics to the management API.
pub trait WebAccess {
    fn web_tokens(&self) -> tokens::WebTokens<'_>;
    fn web_users(&self) -> users::WebUsers<'_>;
    fn web_exposure(&self) -> exposure::WebExposure<'_>;
}

impl WebAccess for Cluster {
    fn web_tokens(&self) -> tokens::WebTokens<'_> {
        tokens::WebTokens(self)
    }

    fn web_users(&self) -> users::WebUsers<'_> {
        users::WebUsers(self)
    }

    fn web_exposure(&self) -> exposure::WebExposure<'_> {
        exposure::WebExposure(self)
    }
}
