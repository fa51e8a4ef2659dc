//! Decides what a request may do: logins, sessions, and the refusal of requests from other sites.
//!
//! Credentials travel only in the `Authorization` header, which a browser never adds by itself. Cookies would also be sent to
//! every other port of the host. A browser's download has a [ticket](crate::downloads) instead.

use crate::attempts::{Attempts, PASSWORD_CHANGES_MAX};
use crate::http::{Failure, Request};
use crate::observer::Observer;
use crate::tokens::{Found, Tokens};
use crate::users::Users;
use crate::{Cluster, PasswordFailure, lock};
use input::address::Address;
use manage::access::{Rights, Scope};
use overview::pods::Platform;
use serde::Deserialize;
use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use web_access::tokens::{self, WebToken};
use web_access::users::{WebRole, WebUser, is_password_of};

pub const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// A further login ends the oldest session.
const SESSIONS_MAX: usize = 1024;
/// While there are [`SESSIONS_MAX`] sessions, a caller with this many loses one of their own instead.
const OWN_SESSIONS_MAX: usize = 16;

/// What a user has proved. A session ends when this is no longer valid.
#[derive(Clone)]
pub enum User {
    /// The password with this [id](Cluster::password_id).
    Password(Vec<u8>),
    Token(WebToken),
    Named(WebUser),
}

impl User {
    pub fn role(&self) -> WebRole {
        match self {
            User::Password(_) => WebRole::Administrator,
            User::Token(token) => token.role(),
            User::Named(user) => user.role,
        }
    }

    /// `None` allows all that the role does.
    pub fn scope(&self) -> Option<&Scope> {
        if let User::Token(token) = self { token.scope() } else { None }
    }

    pub fn user_name(&self) -> Option<&str> {
        if let User::Named(user) = self { Some(&user.name) } else { None }
    }

    /// No name has a colon, so a user cannot pass for a token.
    pub fn event_subject(&self) -> String {
        match self {
            User::Password(_) => String::new(),
            User::Token(token) => format!("token:{}", token.name),
            User::Named(user) => user.name.clone(),
        }
    }

    pub fn is_read_only(&self) -> bool {
        // The right `write` alone allows no change through the APIs.
        let allows_changes =
            |scope: &Scope| scope.rights.contains(Rights::SNAPSHOT) || scope.rights.contains(Rights::MANAGE);
        self.role() == WebRole::Viewer || !self.scope().is_none_or(allows_changes)
    }

    pub fn require_role(&self, needed: WebRole) -> Result<(), Failure> {
        self.role().require(needed).map_err(|why| Failure::new(403, why))
    }

    /// For the routes that do not look at scopes.
    pub fn require_no_scope(&self) -> Result<(), Failure> {
        let message = "this needs a token without a scope; a scoped token reaches its volumes below /api/v2/";
        self.scope().map_or(Ok(()), |_| Err(Failure::new(403, message)))
    }

    /// For the status and the events, which name all volumes.
    pub fn require_monitor(&self) -> Result<(), Failure> {
        let is_allowed = self.scope().is_none_or(|scope| scope.rights.contains(Rights::MONITOR));
        let message = "this needs the right `monitor`; see `pstorage web token create --help`";
        if is_allowed { Ok(()) } else { Err(Failure::new(403, message)) }
    }
}

impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            User::Password(_) => f.write_str("cluster password"),
            User::Token(token) => write!(f, "token {}", token.name),
            User::Named(user) => write!(f, "user {}", user.name),
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Credentials {
    user: Option<String>,
    password: Option<String>,
    token: Option<String>,
}

struct Session {
    hash: String,
    user: User,
    started: Instant,
}

/// Who may read on a port without a login.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Readers {
    None,
    /// The server listens on loopback. A site that has rebound its name to that address must not count as this host.
    ThisHost,
    All,
}

pub struct Access {
    cluster: Arc<Cluster>,
    observer: Arc<Observer>,
    tokens: Arc<Tokens>,
    users: Arc<Users>,
    has_tls_proxy: bool,
    sessions: Mutex<VecDeque<Session>>,
    attempts: Mutex<Attempts>,
    /// Hashing a password takes much memory, so only one is checked at a time.
    password_check: Mutex<()>,
}

impl Access {
    pub fn new(
        cluster: Arc<Cluster>,
        observer: Arc<Observer>,
        tokens: Arc<Tokens>,
        users: Arc<Users>,
        has_tls_proxy: bool,
    ) -> Access {
        let (sessions, attempts, password_check) = Default::default();
        Access { cluster, observer, tokens, users, has_tls_proxy, sessions, attempts, password_check }
    }

    pub fn is_login_possible(&self, request: &Request) -> bool {
        require_private(request, self.has_tls_proxy, self.cluster.platform).is_ok()
    }

    /// Returns `None` for a request without credentials. Invalid ones are an error even where none are needed.
    pub fn user(&self, request: &Request) -> Result<Option<User>, Failure> {
        credential(request).map(|hash| self.user_with(&hash, request)).transpose()
    }

    /// `hash` is a [`credential`], which may be that of an earlier request.
    pub fn user_with(&self, hash: &str, request: &Request) -> Result<User, Failure> {
        require_private(request, self.has_tls_proxy, self.cluster.platform)?;
        let is_current = |session: &&Session| session.hash == hash && session.started.elapsed() < SESSION_LIFETIME;
        let session = lock(&self.sessions).iter().find(is_current).map(|session| session.user.clone());
        let user = match session {
            Some(User::Password(id)) => self.cluster.password_id().filter(|now| *now == id).map(User::Password),
            Some(User::Token(token)) => self.find_token(&token.sha256, request)?,
            Some(User::Named(earlier)) => {
                let found = self.users.find(&earlier.name, &self.observer)?;
                admit(found.filter(|now| now.entry.has_credentials_of(&earlier)), request)?.map(User::Named)
            }
            None => self.find_token(hash, request)?,
        };
        user.ok_or_else(|| {
            Failure::new(401, "the token is unknown, expired or revoked, or the session has ended; log in again")
        })
    }

    fn find_token(&self, hash: &str, request: &Request) -> Result<Option<User>, Failure> {
        Ok(admit(self.tokens.find(hash, &self.observer)?, request)?.map(User::Token))
    }

    pub fn has_users(&self) -> bool {
        self.users.has_any()
    }

    /// Counts an attempt of a user to change their own password. The error is the message for that user.
    pub fn admit_password_change(&self, user: &User) -> Result<(), String> {
        match lock(&self.attempts).admit_password_change(host::clock::now(), &user.event_subject()) {
            true => Ok(()),
            false => Err(format!(
                "you have made {PASSWORD_CHANGES_MAX} attempts within a day; ask an administrator to set your password"
            )),
        }
    }

    pub fn require_user(&self, request: &Request) -> Result<User, Failure> {
        let missing =
            "this needs a login: send `Authorization: Bearer TOKEN`, with a token from `pstorage web token create`";
        self.user(request)?.ok_or_else(|| Failure::new(401, missing))
    }

    /// For `/`, `/metrics` and `/status.json`, which have always answered under any host name.
    pub fn allow_status_page(&self, request: &Request, readers: Readers) -> Result<(), Failure> {
        if readers == Readers::None { self.require_user(request)?.require_monitor() } else { Ok(()) }
    }

    pub fn requires_login_for_api(&self, request: &Request, readers: Readers) -> bool {
        readers == Readers::None || readers == Readers::ThisHost && !names_loopback(request)
    }

    pub fn allow_reading(&self, request: &Request, readers: Readers) -> Result<Option<User>, Failure> {
        if self.requires_login_for_api(request, readers) {
            self.require_user(request).map(Some)
        } else {
            self.user(request)
        }
    }

    /// For data that helps to get at volumes, such as the initiator names of an ACL.
    pub fn allow_reading_sensitive(&self, request: &Request, readers: Readers) -> Result<(), Failure> {
        if is_local(request) {
            self.allow_reading(request, readers).map(drop)
        } else {
            self.require_user(request).map(drop)
        }
    }

    /// Returns the secret of a new session.
    pub fn log_in(&self, request: &Request) -> Result<(String, User), Failure> {
        require_private(request, self.has_tls_proxy, self.cluster.platform)?;
        let (credentials, from) = (request.json::<Credentials>()?, request.peer.ip);
        lock(&self.attempts).try_login(host::clock::now(), from, credentials.user.as_deref()).map_err(|wait| {
            let seconds = wait.as_millis().div_ceil(1000);
            let message = format!("too many failed logins; try again in {seconds} s");
            Failure { retry_after: Some(seconds), ..Failure::new(429, message) }
        })?;
        let user =
            self.verify(credentials, request).inspect_err(|e| tracing::warn!("{from}: login failed: {}", e.message))?;
        lock(&self.attempts).record_login(from, user.user_name());
        tracing::info!("{from}: logged in with the {user}");
        let secret = tokens::new_secret().map_err(|e| Failure::new(500, format!("{e:#}")))?;
        let mut sessions = lock(&self.sessions);
        let subject = user.event_subject();
        let is_own = |session: &Session| session.user.event_subject() == subject;
        if sessions.len() >= SESSIONS_MAX
            && sessions.iter().filter(|session| is_own(session)).count() >= OWN_SESSIONS_MAX
            && let Some(oldest) = sessions.iter().rposition(is_own)
        {
            sessions.remove(oldest);
        }
        sessions.truncate(SESSIONS_MAX - 1);
        sessions.push_front(Session { hash: tokens::hash(&secret), user: user.clone(), started: Instant::now() });
        Ok((secret, user))
    }

    fn verify(&self, credentials: Credentials, request: &Request) -> Result<User, Failure> {
        match (credentials.user, credentials.password, credentials.token) {
            (Some(name), Some(password), None) => {
                let user = self.users.find(name.trim(), &self.observer)?.map(|found| found.entry);
                let is_correct = is_password_of(user.as_ref(), &password);
                let wrong = || Failure::new(401, "wrong user name or password");
                user.filter(|_| is_correct).map(User::Named).ok_or_else(wrong)
            }
            (None, None, Some(token)) => self
                .find_token(&tokens::hash(token.trim()), request)?
                .ok_or_else(|| Failure::new(401, "the token is unknown, expired or revoked")),
            (None, Some(password), None) => {
                let no_password = "the cluster has no password; log in with a token from `pstorage web token create`";
                let id = self.cluster.password_id().ok_or_else(|| Failure::new(401, no_password))?;
                let _turn = lock(&self.password_check);
                match self.cluster.check_password(&password) {
                    Ok(()) => Ok(User::Password(id)),
                    Err(PasswordFailure::Wrong) => Err(Failure::new(401, "wrong password")),
                    Err(PasswordFailure::Unavailable(why)) => {
                        Err(Failure::new(503, format!("the password cannot be checked: {why}. A token still works")))
                    }
                }
            }
            _ => Err(Failure::new(400, "send either `password` or `token`, or `user` with `password`")),
        }
    }

    pub fn log_out(&self, request: &Request) {
        let hash = credential(request);
        lock(&self.sessions).retain(|session| Some(&session.hash) != hash.as_ref());
    }
}

fn admit<T>(found: Option<Found<T>>, request: &Request) -> Result<Option<T>, Failure> {
    match found {
        Some(Found { doubt: Some(why), .. }) if !is_diagnostic(request) => Err(Failure::new(503, why)),
        found => Ok(found.map(|found| found.entry)),
    }
}

/// Returns the hash of the request's token, or of its session's secret.
pub fn credential(request: &Request) -> Option<String> {
    bearer(request).map(tokens::hash)
}

/// Other schemes are ignored, because a reverse proxy may use them for its own login.
fn bearer(request: &Request) -> Option<&str> {
    let (scheme, secret) = request.header("authorization")?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| secret.trim())
}

/// Whether the request only helps to find out what is wrong. A login that may have been revoked can do no more than that.
fn is_diagnostic(request: &Request) -> bool {
    const PATHS: [&str; 6] = ["/", "/metrics", "/status.json", "/api/v1/status", "/api/v1/history", "/api/v1/events"];
    let path = request.path.as_str();
    path == "/api/v1/session" || request.is_read() && (PATHS.contains(&path) || path.starts_with("/api/v2/operations"))
}

/// A client that forges the proxy's header exposes only its own credentials.
fn require_private(request: &Request, has_tls_proxy: bool, platform: Platform) -> Result<(), Failure> {
    let message = match platform {
        Platform::Pod => {
            "logins need TLS; set `dashboard.tlsSecret` or `dashboard.ingress`, or use `kubectl port-forward`"
        }
        Platform::Host => "logins from other hosts need TLS; run `pstorage web expose`, or use an SSH tunnel",
    };
    let is_proxied_tls = has_tls_proxy && request.header("x-forwarded-proto") == Some("https");
    if request.peer.is_private || is_proxied_tls { Ok(()) } else { Err(Failure::new(403, message)) }
}

/// An IP address cannot be rebound, and neither can `localhost`.
fn names_loopback(request: &Request) -> bool {
    request.header("host").is_none_or(|host| match Address::parse(host, 80) {
        Ok(Address::Numeric(address)) => address.ip().is_loopback(),
        Ok(Address::Named(name, _)) => name.eq_ignore_ascii_case("localhost"),
        Err(_) => false,
    })
}

/// Whether the request is from this host, and not through a proxy or from a site whose name was rebound to a loopback address.
fn is_local(request: &Request) -> bool {
    let is_proxied = ["forwarded", "x-forwarded-for"].iter().any(|name| request.header(name).is_some());
    request.peer.ip.is_loopback() && names_loopback(request) && !is_proxied
}

/// Refuses what a browser sends on behalf of another site. Scripts send neither header.
pub fn require_same_origin(request: &Request) -> Result<(), Failure> {
    let is_same = match (request.header("sec-fetch-site"), request.header("origin")) {
        (Some(site), _) => matches!(site, "same-origin" | "none"),
        (None, Some(origin)) => origin.split_once("://").is_some_and(|(_, host)| Some(host) == request.header("host")),
        (None, None) => true,
    };
    if is_same { Ok(()) } else { Err(Failure::new(403, "requests from other web sites are refused")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::tests::{LOCAL, request};
    use http_server::Peer;

    #[test]
    fn only_this_origin_and_scripts_pass() {
        let passes = |headers: &[&str]| require_same_origin(&request(LOCAL, "POST /", headers, "")).is_ok();
        assert!(passes(&[]) && passes(&["Host: a:1", "Origin: http://a:1"]));
        assert!(passes(&["Host: behind-a-proxy", "Origin: https://a", "Sec-Fetch-Site: same-origin"]));
        for other in ["Origin: http://a:2", "Origin: null", "Sec-Fetch-Site: same-site", "Sec-Fetch-Site: cross-site"] {
            assert!(!passes(&["Host: a:1", other]), "{other}");
        }
    }

    #[test]
    fn other_hosts_are_not_local_and_need_tls() {
        let local = |headers: &[&str]| is_local(&request(LOCAL, "GET /", headers, ""));
        assert!(local(&["Host: localhost:2520"]) && local(&["Host: [::1]:2520"]) && local(&["Host: 127.1.2.3"]));
        assert!(!local(&["Host: rebound.example"]) && !local(&["Host: localhost", "X-Forwarded-For: 192.0.2.1"]));
        let remote = request(Peer { ip: [192, 0, 2, 1].into(), is_private: false }, "GET /", &["Host: localhost"], "");
        assert!(!is_local(&remote) && require_private(&remote, false, Platform::Host).unwrap_err().status == 403);
    }

    #[test]
    fn a_proxy_vouches_for_tls_only_if_it_is_configured() {
        let proxy = Peer { ip: [192, 0, 2, 1].into(), is_private: false };
        let passes = |header, has_proxy| {
            require_private(&request(proxy, "GET /", &[header], ""), has_proxy, Platform::Host).is_ok()
        };
        assert!(passes("X-Forwarded-Proto: https", true));
        assert!(!passes("X-Forwarded-Proto: https", false));
        assert!(!passes("X-Forwarded-Proto: http", true));
        assert!(!passes("Host: a", true));
    }
}
