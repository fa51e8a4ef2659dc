//! What a caller may do. Each has a role, and a token may also have a scope with the rights of scoped keys.

use crate::Error;
use manage::ErrorKind;
use manage::access::{Rights, Scope};
use std::sync::Arc;
use web_access::users::WebRole;

/// What an operation demands of its caller. [`Operation::role`](crate::Operation::role) derives the role from it.
#[derive(Clone, Copy, Debug)]
pub enum Needs {
    /// These rights, to every volume that the request names.
    Rights(Rights),
    /// The route can affect volumes that it does not name, so no scope is enough.
    NoScope,
    /// The route changes the cluster itself, or who has access to it.
    Administrator,
    /// The route changes only the password of its caller, who must be a named user.
    OwnPassword,
}

impl Needs {
    /// Completes "This needs …".
    pub fn describe(self) -> String {
        let rights = match self {
            Needs::Rights(rights) => rights,
            Needs::NoScope | Needs::Administrator => return "a token without a scope".into(),
            Needs::OwnPassword => return "the session of a named user".into(),
        };
        let is_implied = |right: Rights| {
            Rights::NAMED.iter().any(|(_, other)| *other != right && other.contains(right) && rights.contains(*other))
        };
        let needed = Rights::NAMED.into_iter().filter(|(_, right)| rights.contains(*right) && !is_implied(*right));
        let names = Vec::from_iter(needed.map(|(name, _)| format!("`{name}`")));
        format!("the right{} {}", if names.len() > 1 { "s" } else { "" }, names.join(" and "))
    }
}

/// The sender of a request.
#[derive(Clone)]
pub struct Caller {
    /// For the log.
    pub name: String,
    /// The user or the token, whatever its address is.
    pub login: String,
    pub role: WebRole,
    /// `None` allows all that the role does.
    pub scope: Option<Scope>,
    /// `None` for a token and for the cluster password.
    pub user_name: Option<String>,
    /// See [`crate::Prepared::on_end`].
    pub(crate) on_end: Option<Arc<dyn Fn(Option<&Error>) + Send + Sync>>,
}

impl Caller {
    pub fn new(name: String, login: String, role: WebRole, scope: Option<Scope>, user_name: Option<String>) -> Caller {
        Caller { name, login, role, scope, user_name, on_end: None }
    }

    /// Reports the outcome of an upload, or of an operation in the background.
    pub(crate) fn report_end<T>(&self, result: &Result<T, Error>) {
        if let Some(on_end) = &self.on_end {
            on_end(result.as_ref().err());
        }
    }

    pub(crate) fn require_role(&self, needed: WebRole) -> Result<(), Error> {
        self.role.require(needed).map_err(|why| Error::of(ErrorKind::PermissionDenied, why))
    }

    pub(crate) fn require_user_name(&self) -> Result<&str, Error> {
        let why = "only a named user has a password of their own; log in with a user name";
        self.user_name.as_deref().ok_or_else(|| Error::of(ErrorKind::PermissionDenied, why))
    }

    pub(crate) fn sees(&self, volume: &str) -> bool {
        self.scope.as_ref().is_none_or(|scope| scope.includes(volume.as_bytes()))
    }

    /// The result does not depend on whether the volume exists.
    pub(crate) fn require(&self, needs: Needs, volume: Option<&str>) -> Result<(), Error> {
        let scope = match (&self.scope, needs) {
            (_, Needs::OwnPassword) => return self.require_user_name().map(drop),
            (None, Needs::Administrator) => return self.require_role(WebRole::Administrator),
            (None, _) => return Ok(()),
            (Some(scope), _) => scope,
        };
        let why = match (needs, volume) {
            (Needs::Rights(rights), _) if !scope.rights.contains(rights) => {
                format!("this needs {}, but the token has only {}", needs.describe(), scope.rights.names().join(", "))
            }
            (Needs::Rights(_), Some(volume)) if !self.sees(volume) => {
                format!("volume `{volume}` is outside the token's scope, {}", scope.volumes.join(", "))
            }
            (Needs::Rights(_), _) => return Ok(()),
            _ => format!("this needs {}", needs.describe()),
        };
        Err(Error::of(ErrorKind::PermissionDenied, format!("{why}; see `pstorage web token create --help`")))
    }

    /// For a volume that the body of a request names. The route has checked the rights.
    pub(crate) fn require_volume(&self, volume: &str) -> Result<(), Error> {
        self.require(Needs::Rights(Rights::NONE), Some(volume))
    }
}
