//! Authenticates this host to a password-protected cluster, changes the password, and revokes hosts.

use anyhow::{Result, anyhow, bail};
use net::{BlockingConnection, ConnectionError};
use session::cluster::{ClusterSpec, client_address, parse_bootstrap};
use session::leader::Leader;
use session::link::Link;
use session::observer::Observer;
use session::probe::ProbeIdentity;
use session::{find, keys, known};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use terminal::units;
use trust::enrol::{EnrolError, enrol};
use trust::manager::CERT_LIFETIME_SECS;
use trust::password::{PasswordError, Record};
use trust::{Authority, Key, Role, change};
use types::{Incarnation, NodeId};
use web_access::WebAccess;
use wire::Msg;
use wire::description::SessionDescription;
use wire::hello::{Hello, Security};
use wire::names::{MetaError, MetaOp};
use wire::trust::{RejectReason, Secret};

/// Time to wait for a reply from a server.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before retrying metadata servers that cannot issue keys yet.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Time limit for a password change, and again for this host's new key to arrive. It allows for a leader election,
/// which takes a few seconds.
const PASSWORD_CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
const CLOCK_TOLERANCE_SECS: u64 = 86_400;
/// The start of every certificate's validity, 1975-01-01, in seconds since the Unix epoch.
const EARLIEST_TIME: u64 = 157_766_400;

/// What kind of key to request.
#[derive(Clone, Debug)]
pub struct KeyOptions {
    /// This host's name in the cluster.
    pub host: String,
    /// The key can mount the cluster but cannot run servers.
    pub client_only: bool,
    /// Whether a person types the password, which may take longer than a server keeps an unauthenticated connection open.
    pub is_interactive: bool,
}

/// An unauthenticated connection to a metadata server.
struct EnrolConnection {
    line: BlockingConnection,
    hello: Hello,
}
impl EnrolConnection {
    fn enrol(&mut self, password: &[u8], host: &str, role: Role) -> Result<Key> {
        enrol(self.hello.cluster, password, host, role, |m| {
            self.line.send(&Msg::Trust(m))?;
            match self.line.receive()? {
                Msg::Trust(m) => Ok(m),
                _ => Err(EnrolError::Unexpected.into()),
            }
        })
    }
}
fn is_wrong_password(e: &anyhow::Error) -> bool {
    matches!(
        e.downcast_ref(),
        Some(EnrolError::Password(PasswordError::Wrong) | EnrolError::Refused(RejectReason::Password))
    )
}
/// Why a metadata server did not issue a key.
enum EnrolFailure {
    /// This server failed; another one may succeed.
    TryNext(String),
    /// The server is running but cannot issue keys yet.
    NotReady(String),
    /// The key is not valid by this host's clock. Another server's may be, if it is this server's clock that is wrong.
    Clock(String),
    /// Another server may accept it, if this one was down while the password changed.
    WrongPassword(anyhow::Error),
    /// No other server would succeed either.
    Fatal(anyhow::Error),
}
fn connect_unauthenticated(name: &str, at: SocketAddr) -> Result<EnrolConnection, EnrolFailure> {
    let next = |e: ConnectionError| EnrolFailure::TryNext(format!("{at}: {e}"));
    let mut line = BlockingConnection::open(client_address(at), REPLY_TIMEOUT, None).map_err(next)?;
    let me = Incarnation(host::random::nonzero_u64().map_err(|e| EnrolFailure::Fatal(e.into()))?);
    let mine = Hello::new(types::ClusterId::NONE, name, NodeId::Client(me), me);
    line.send(&Msg::Hello(Box::new(mine))).map_err(next)?;
    match line.receive().map_err(next)? {
        Msg::Hello(h) if h.name != name => Err(EnrolFailure::Fatal(anyhow!(
            "the server at {at} belongs to cluster `{}`, not `{name}`; correct the cluster name or the address",
            h.name
        ))),
        Msg::Hello(h) if h.security != Security::Sealed => Err(EnrolFailure::Fatal(anyhow!(
            "cluster `{name}` has no password, so no authentication is needed: its servers accept any \
                 host that can reach them"
        ))),
        Msg::Hello(hello) => Ok(EnrolConnection { line, hello: *hello }),
        _ => Err(EnrolFailure::TryNext(format!("{at}: unexpected reply to the handshake"))),
    }
}

/// Compares this host's clock with that of the server that has just issued `key`, and describes a large difference.
pub(crate) fn clock_difference(key: &Key, server: SocketAddr) -> Option<String> {
    let (ours, theirs) = (keys::unix_time(), key.facts.until.saturating_sub(CERT_LIFETIME_SECS));
    let show = |seconds: u64| units::time(seconds.cast_signed().saturating_mul(1_000_000_000));
    (ours.abs_diff(theirs) > CLOCK_TOLERANCE_SECS).then(|| {
        let (ours, theirs) = (show(ours), show(theirs));
        format!("this host's clock shows {ours} UTC, but the metadata server at {server} has {theirs}; correct the wrong clock")
    })
}

/// Requests a key for this host, trying each metadata server in turn.
struct KeyRequest<'a> {
    name: &'a str,
    host: String,
    role: Role,
    is_interactive: bool,
    read_password: &'a dyn Fn() -> Result<Vec<u8>>,
    observer: &'a dyn Observer,
    /// The password, once the user has entered it.
    password: Option<Vec<u8>>,
}
impl KeyRequest<'_> {
    /// Requests a key from one server. The user is prompted for the password only after a server that needs it has
    /// responded.
    fn try_server(&mut self, address: SocketAddr) -> Result<Key, EnrolFailure> {
        let first = connect_unauthenticated(self.name, address)?;
        let (mut connection, password) = match &self.password {
            Some(p) => (first, p),
            None => {
                let typed = (self.read_password)().map_err(EnrolFailure::Fatal)?;
                let connection = if self.is_interactive { connect_unauthenticated(self.name, address)? } else { first };
                (connection, &*self.password.insert(typed))
            }
        };
        let key = connection.enrol(password, &self.host, self.role);
        let next = |why: &dyn std::fmt::Display| EnrolFailure::TryNext(format!("{address}: {why:#}"));
        match key {
            Ok(key) => match clock_difference(&key, address) {
                Some(why) if key.has_expired(keys::unix_time()) || keys::unix_time() < EARLIEST_TIME => {
                    Err(EnrolFailure::Clock(why))
                }
                warning => {
                    warning.inspect(|why| self.observer.warn(why));
                    Ok(key)
                }
            },
            Err(e) => Err(match e.downcast_ref::<EnrolError>() {
                Some(EnrolError::Refused(RejectReason::Unavailable)) => {
                    EnrolFailure::NotReady(format!("{address}: {e}"))
                }
                _ if is_wrong_password(&e) => EnrolFailure::WrongPassword(anyhow::anyhow!(
                    "authentication of host {} to cluster `{}` failed: {e}; try again, or set a new \
                         password with `auth change-password` on a host that has a key",
                    self.host,
                    self.name
                )),
                Some(_) => EnrolFailure::Fatal(
                    e.context(format!("authentication of host {} to cluster `{}` failed", self.host, self.name)),
                ),
                None => next(&e),
            }),
        }
    }
    /// Tries each address, and retries for a limited time while any server is still starting up.
    fn try_servers(&mut self, addresses: &[SocketAddr]) -> Result<Key> {
        let mut until = None;
        loop {
            let (mut errors, mut starting, mut clock, mut wrong_password) = (vec![], false, None, None);
            for address in addresses {
                match self.try_server(*address) {
                    Ok(key) => return Ok(key),
                    Err(EnrolFailure::Fatal(e)) => return Err(e),
                    Err(EnrolFailure::WrongPassword(e)) => wrong_password = Some(e),
                    Err(EnrolFailure::Clock(why)) => clock = Some(why),
                    Err(EnrolFailure::TryNext(why)) => errors.push(why),
                    Err(EnrolFailure::NotReady(why)) => {
                        starting = true;
                        errors.push(why);
                    }
                }
            }
            if let Some(why) = clock {
                bail!("no key is valid here, because {why}, and run the command again");
            }
            if let Some(e) = wrong_password {
                return Err(e);
            }
            if !starting || Instant::now() > *until.get_or_insert_with(|| Instant::now() + REPLY_TIMEOUT) {
                bail!(
                    "no metadata server of cluster `{}` issued a key ({}); check that one is running and \
                     that the address is correct",
                    self.name,
                    errors.join("; ")
                );
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }
}

/// Obtains and stores this host's key, and returns its path. `read_password` is called at most once, after a server that
/// needs the password has responded.
pub fn authenticate(
    at: &ClusterSpec,
    a: &KeyOptions,
    read_password: &dyn Fn() -> Result<Vec<u8>>,
    observer: &dyn Observer,
) -> Result<PathBuf> {
    let name = at.name()?;
    let role = if a.client_only { Role::Client } else { Role::Server };
    if a.client_only && keys::find(name).is_ok_and(|k| k.is_some_and(|k| k.facts.role == Role::Server)) {
        bail!(
            "this host already has a server key, and its servers would be rejected with a client-only key; \
             if it runs no servers, remove `{}` first",
            keys::key_path(name)?.display()
        );
    }
    // Probe without a key, because any key that this host already has may be outdated.
    let me = Incarnation(host::random::nonzero_u64()?);
    let asked = find::find(at, ProbeIdentity::without_key(me), REPLY_TIMEOUT)?.probed_address;
    let others = match at.bootstrap[..] {
        [] => find::local_addresses(name, &at.methods, known::read(name).into_iter().flat_map(|known| known.mds)),
        _ => parse_bootstrap(&at.bootstrap)?,
    };
    let addresses: Vec<_> = std::iter::once(asked).chain(others.into_iter().filter(|o| *o != asked)).collect();
    let host = a.host.clone();
    let mut request =
        KeyRequest { name, host, role, is_interactive: a.is_interactive, read_password, observer, password: None };
    let key = request.try_servers(&addresses)?;
    let path = keys::write(name, &key)?;
    // Cache the cluster's addresses, so that later commands do not need -b.
    if let Ok(group) = find::find(at, ProbeIdentity::with_key(me), REPLY_TIMEOUT) {
        known::remember(name, group.cluster, &group.mds);
    }
    Ok(path)
}

/// Checks a password by logging in to a metadata server. The key that it issues is discarded.
pub fn is_password(at: &ClusterSpec, password: &[u8]) -> Result<bool> {
    let name = at.name()?;
    let own = keys::find(name)?.ok_or_else(|| keys::missing_key_error(name))?;
    if trust::password::validate(password).is_err() {
        return Ok(false);
    }
    let address = find::find(at, ProbeIdentity::with_key(keys::client_id(name)?), Duration::ZERO)?.probed_address;
    let mut connection = connect_unauthenticated(name, address).map_err(|_| anyhow!("{address} does not respond"))?;
    match connection.enrol(password, &own.facts.host, Role::Client) {
        // The connection is not authenticated, and an impostor could accept a password of its own.
        Ok(key) if key.authority == own.authority => Ok(true),
        Ok(_) => bail!("this host's key is not from the cluster's current password; run `auth login` here"),
        Err(e) if is_wrong_password(&e) => Ok(false),
        Err(e) => Err(e),
    }
}

/// Changes the password, and waits until the old keys and tokens are no longer valid.
pub fn change_password(
    at: &ClusterSpec,
    read_password: impl FnOnce() -> Result<Vec<u8>>,
    observer: &dyn Observer,
) -> Result<()> {
    let name = at.name()?;
    let mut link = Link::open(at, REPLY_TIMEOUT)?;
    let Some(before) = link.key().cloned() else {
        bail!(
            "cluster `{name}` was created without a password and one cannot be added; create a new cluster \
             with `mds create -I -p`"
        );
    };
    let password = read_password()?;
    // A dashboard that has the new key ends the tokens too, so a failure must not hold up the change.
    let record_password = || manage::Cluster::new(at.clone()).web_tokens().record_password().err();
    let earlier_failure = (before.facts.role == Role::Server).then(record_password).flatten();
    let authority = Secret(Authority::generate(link.cluster)?.encode());
    let op = MetaOp::ChangePassword { authority, password: Secret(Record::new(&password)?.encode()) };
    let Some(done) = link.meta_with_timeout(PASSWORD_CHANGE_TIMEOUT, op)? else {
        bail!(
            "timed out after {} s waiting for confirmation, so the password may or may not have changed. \
             Once `pstorage -c {name} status` shows a leader, run `pstorage -c {name} auth login` here with \
             the new password. If it is rejected, the old password is still valid and you can repeat the \
             change",
            PASSWORD_CHANGE_TIMEOUT.as_secs()
        );
    };
    done.map_err(|e| anyhow!("failed to change the password: {e}"))?;
    // Like every connected host, this one receives its new key over the existing connection.
    let started = Instant::now();
    while link.key().is_some_and(|k| k.authority == before.authority) {
        if started.elapsed() > PASSWORD_CHANGE_TIMEOUT {
            bail!(
                "the password was changed, but this host has not received a new key; run `pstorage -c {name} \
                 auth login`"
            );
        }
        link.poll(Duration::from_millis(50))?;
    }
    if let Some(key) = link.key() {
        keys::write_newer(name, key)?;
    }
    let mut notified = false;
    while link.is_changing_password() {
        if !notified && started.elapsed() > Duration::from_nanos(2 * change::MIN_DURATION.0) {
            notified = true;
            observer
                .note("the password was changed; waiting up to a minute for the remaining hosts to receive new keys");
        }
        if started.elapsed() > Duration::from_nanos(change::MAX_DURATION.0) + PASSWORD_CHANGE_TIMEOUT {
            bail!(
                "the password was changed, but old keys are still valid because too few metadata servers are \
                 running to complete the change; see `pstorage -c {name} status`. The change completes \
                 automatically once they are back"
            );
        }
        link.poll(Duration::from_millis(50))?;
    }
    if let Some(e) = record_password().or(earlier_failure) {
        observer.warn(&format!("failed to update the web tokens: {e:#}; check `pstorage web token list`"));
    }
    // Reading the list stores the locks.
    let cluster = manage::Cluster::new(at.clone());
    if cluster.web_users().list().is_ok_and(|users| !users.is_empty()) {
        observer
            .note("the dashboard's users are locked; give each a new password with `pstorage web user password NAME`");
    }
    let hosts = cluster.hosts().list().unwrap_or_default();
    for host in hosts.iter().filter(|host| host.record.as_ref().is_some_and(|record| record.has_password)) {
        observer.note(&format!(
            "the password that `init` stored in /etc/pstorage/{name}.password on `{}` is no longer valid; replace or \
             delete that file",
            host.name
        ));
    }
    link.close()
}

/// The listed keys, and the hosts that run something, because an older cluster has no list.
fn known_hosts(at: &ClusterSpec) -> Result<BTreeSet<String>> {
    let cluster = Leader::open(at)?.monitor().poll()?;
    let clients = cluster.report.clients.iter().map(|client| SessionDescription::parse(&client.about).host);
    let servers = cluster.report.cs.iter().map(|server| server.host.as_str());
    let nodes = cluster.nodes.iter().flat_map(|overview| &overview.nodes).map(|node| node.name.as_str());
    let listed = session::access::Access::open(at).and_then(|mut access| access.keys()).unwrap_or_default();
    Ok(clients
        .chain(servers)
        .chain(nodes)
        .chain(listed.iter().map(|key| key.name.as_str()))
        .filter(|name| !name.is_empty())
        .map(String::from)
        .collect())
}

/// Revokes the key of `host`. Any name is accepted, so this returns the hosts in use, against which to check its spelling.
pub fn revoke(at: &ClusterSpec, host: &str) -> Result<BTreeSet<String>> {
    let name = at.name()?;
    let mut link = Link::open(at, REPLY_TIMEOUT)?;
    let Some(key) = link.key() else {
        bail!(
            "cannot revoke a host: cluster `{name}` has no password and accepts any host that can reach its \
             servers"
        );
    };
    if key.facts.host == host {
        bail!("{host} is this host; revoke it from a different host");
    }
    let known = known_hosts(at)?;
    match link.meta(MetaOp::Revoke { host: host.into() })? {
        Ok(_) => {}
        Err(MetaError::Invalid) => bail!("host `{host}`: {}", RejectReason::HostName),
        Err(e) => bail!("failed to revoke host `{host}`: {e}"),
    }
    link.close()?;
    Ok(known)
}
