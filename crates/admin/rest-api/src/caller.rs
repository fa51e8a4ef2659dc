//! What a token may do. The rights are those of scoped keys.

use crate::Error;
use manage::ErrorKind;
use manage::access::{Rights, Scope};

/// What a route demands of a scoped token.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Needs {
    /// These rights, to every volume that the request names.
    Rights(Rights),
    /// The route can affect volumes that it does not name, so no scope is enough.
    NoScope,
    /// The route changes the cluster itself, or who has access to it.
    Administrator,
}

impl Needs {
    /// Completes "This needs …".
    pub fn describe(self) -> String {
        let Needs::Rights(rights) = self else { return "a token without a scope".into() };
        let is_implied = |right: Rights| {
            Rights::NAMED.iter().any(|(_, other)| *other != right && other.contains(right) && rights.contains(*other))
        };
        let needed = Rights::NAMED.into_iter().filter(|(_, right)| rights.contains(*right) && !is_implied(*right));
        let names = Vec::from_iter(needed.map(|(name, _)| format!("`{name}`")));
        format!("the right{} {}", if names.len() > 1 { "s" } else { "" }, names.join(" and "))
    }
}

/// The sender of a request.
#[derive(Clone, Debug)]
pub struct Caller {
    /// For the log.
    pub name: String,
    /// `None` allows everything.
    pub scope: Option<Scope>,
}

impl Caller {
    pub(crate) fn sees(&self, volume: &str) -> bool {
        self.scope.as_ref().is_none_or(|scope| scope.includes(volume.as_bytes()))
    }

    /// The result does not depend on whether the volume exists.
    pub(crate) fn require(&self, needs: Needs, volume: Option<&str>) -> Result<(), Error> {
        let Some(scope) = &self.scope else { return Ok(()) };
        let why = match (needs, volume) {
            (Needs::Rights(rights), _) if !scope.rights.contains(rights) => {
                format!("this needs {}, but the token has only {}", needs.describe(), scope.rights.names().join(", "))
            }
            (Needs::Rights(_), Some(volume)) if !self.sees(volume) => {
                format!("volume `{volume}` is outside the token's scope, {}", scope.volumes.join(", "))
            }
            (Needs::Rights(_), _) => return Ok(()),
            (Needs::NoScope | Needs::Administrator, _) => format!("this needs {}", needs.describe()),
        };
        Err(Error::of(ErrorKind::PermissionDenied, format!("{why}; see `pstorage web token create --help`")))
    }

    /// For a volume that the body of a request names. The route has checked the rights.
    pub(crate) fn require_volume(&self, volume: &str) -> Result<(), Error> {
        self.require(Needs::Rights(Rights::NONE), Some(volume))
    }
}
