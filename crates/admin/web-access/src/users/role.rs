//! The roles of the dashboard's users and tokens.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Each role may do all that the earlier ones may.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum WebRole {
    /// Reads everything except secrets and the content of volumes.
    Viewer,
    /// Manages volumes and the services that use them.
    Operator,
    /// Changes the cluster itself, and who has access to it.
    Administrator,
}

impl WebRole {
    pub const ALL: [WebRole; 3] = [WebRole::Viewer, WebRole::Operator, WebRole::Administrator];

    pub fn name(self) -> &'static str {
        match self {
            WebRole::Viewer => "viewer",
            WebRole::Operator => "operator",
            WebRole::Administrator => "administrator",
        }
    }

    /// The error is the message for the caller who has this role.
    pub fn require(self, needed: WebRole) -> Result<(), String> {
        match self >= needed {
            true => Ok(()),
            false => {
                Err(format!("this needs the role `{needed}`, but you have the role `{self}`; ask an administrator"))
            }
        }
    }
}

impl fmt::Display for WebRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl std::str::FromStr for WebRole {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<WebRole, Self::Err> {
        let found = WebRole::ALL.into_iter().find(|role| role.name().eq_ignore_ascii_case(text.trim()));
        found.ok_or("expected viewer, operator or administrator")
    }
}
