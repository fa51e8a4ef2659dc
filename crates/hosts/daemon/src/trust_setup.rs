//! Trust setup for a metadata server: it carries the initial secrets from `mds create` to the first leader, and keeps the
//! connection layer in step with the replicated trust state.

use crate::repo::MdsRepo;
use anyhow::{Context, Result, anyhow};
use meta::MetaServer;
use meta_state::{Command, State};
use net::{KeyNews, Loop};
use session::{host_name, keys};
use std::path::Path;
use trust::change::PasswordChange;
use trust::password::Record;
use trust::{Authority, AuthorityState, Identity, Key, ReplicatedTrust, Role, TrustManager};
use types::{ClusterId, Nanos};
use wire::access::{ACCESS_LEVEL, Reply};
use wire::events::Kind;
use wire::trust::Secret;

/// Holds the certificate authority and the password record until a snapshot of the replicated state contains them.
/// Before that, a server that must reissue its host key at startup has no other source for them.
pub(crate) const FILE: &str = "founding.json";

const KEY_SURVEY_INTERVAL: Nanos = Nanos::from_secs(60);

/// The secrets of a new cluster.
pub struct InitialSecrets {
    authority: Vec<u8>,
    password: Vec<u8>,
    key: Key,
}

/// Reads the password of a new cluster and derives its secrets. Writes nothing.
pub fn prepare(
    name: &str,
    cluster: ClusterId,
    read_password: impl FnOnce() -> Result<Vec<u8>>,
) -> Result<InitialSecrets> {
    let path = keys::key_path(name)?;
    if path.exists() {
        anyhow::bail!(
            "this host already has a key for another cluster named `{name}` in `{}`; choose a different \
             name, or remove the file if that cluster no longer exists",
            path.display()
        );
    }
    let password = read_password()?;
    let (authority, password) = (Authority::generate(cluster)?.encode(), Record::new(&password)?.encode());
    let key = issue_host_key(&initial_trust_state(&authority, &password)?, cluster)?;
    Ok(InitialSecrets { authority, password, key })
}
impl InitialSecrets {
    /// Writes the secrets to the repository. Call this before writing `mds.json`, so that a server can never start
    /// without them.
    pub fn write_secrets(&self, repository: &Path) -> Result<()> {
        let path = repository.join(FILE);
        let text = serde_json::to_vec(&(&self.authority, &self.password))?;
        trust::key::write_secret(&path, &text).with_context(|| format!("failed to write `{}`", path.display()))
    }
    /// Writes this host's key.
    pub fn write_key(&self, name: &str) -> Result<()> {
        keys::write(name, &self.key).map(drop)
    }
}

fn build_trust_state(agreed: ReplicatedTrust) -> Result<AuthorityState> {
    AuthorityState::new(agreed).map_err(|e| anyhow!("{e}"))
}
/// Returns the trust state of a new cluster with these secrets.
fn initial_trust_state(authority: &[u8], password: &[u8]) -> Result<AuthorityState> {
    let (authority, password) = (authority.to_vec(), password.to_vec());
    build_trust_state(ReplicatedTrust { number: 1, since: 1, authority, password, ..ReplicatedTrust::default() })
}
fn is_restoring(state: &State) -> bool {
    state.restore().is_some_and(|restore| !restore.is_finished)
}
fn trust_state_of(state: &State) -> Result<Option<AuthorityState>> {
    let Some(t) = state.trust() else { return Ok(None) };
    let before = state.previous_trust();
    let agreed = ReplicatedTrust {
        number: t.version,
        since: t.password_since,
        before_since: before.as_ref().map_or(0, |b| b.since),
        authority: t.authority.0,
        before: before.and_then(|b| b.authority).map(|a| a.0),
        password: t.password.0,
        revoked: state.revoked().collect(),
        is_restoring: is_restoring(state),
    };
    build_trust_state(agreed).map(Some)
}
fn issue_host_key(trust_state: &AuthorityState, cluster: ClusterId) -> Result<Key> {
    let facts = Identity { cluster, host: host_name(), role: Role::Server, number: 0, until: 0 };
    trust_state.issue_own_key(facts, keys::unix_time()).map_err(|e| anyhow!("failed to issue a key for this host: {e}"))
}

/// Reads the certificate authority and the password record, if the repository still holds them.
fn read_secrets(repository: &Path) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
    let path = repository.join(FILE);
    let bytes = match std::fs::read(&path) {
        Ok(b) => b,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(e).with_context(|| format!("failed to read `{}`", path.display())),
    };
    serde_json::from_slice(&bytes).map(Some).with_context(|| {
        format!(
            "`{}` is corrupt; remove it if this server has run before, otherwise create the cluster again",
            path.display()
        )
    })
}
/// Returns the command that creates the cluster, with its initial secrets if it has any, and with the settings in which a new
/// cluster differs from an upgraded one.
pub fn init_command(init: Command, repository: &Path) -> Result<Command> {
    let trust =
        read_secrets(repository)?.map(|(a, p)| Command::InitTrust { authority: Secret(a), password: Secret(p) });
    let level = Command::FeatureLevel { level: wire::hello::FEATURE_LEVEL.into() };
    let values = wire::settings::INITIAL_VALUES.iter().filter(|initial| !initial.needs_init);
    let settings = values
        .map(|initial| Command::SetSetting { key: initial.setting.name.into(), value: initial.value.to_string() });
    Ok(Command::Batch([init].into_iter().chain(trust).chain([level]).chain(settings).collect()))
}

/// Loads the key of a host that runs a metadata server.
///
/// A missing or expired key is reissued from the authority in the latest snapshot, or from the initial secrets if there
/// is no snapshot yet. If the password has changed since then, replaying the log yields the next key. A key from before
/// such a change is not replaced here, because the snapshot is just as old.
pub fn load_host_key(desc: &MdsRepo, cluster: ClusterId, state: &State, repository: &Path) -> Result<TrustManager> {
    let name = &desc.cluster;
    let found = keys::for_server(name, cluster);
    let good = found.as_ref().is_ok_and(|k| !k.has_expired(keys::unix_time()));
    let known = match trust_state_of(state)? {
        // A new cluster has its state only in the log, which has not been replayed yet.
        None => read_secrets(repository)?.map(|(a, p)| initial_trust_state(&a, &p)).transpose()?,
        known => {
            let _ = std::fs::remove_file(repository.join(FILE));
            known
        }
    };
    let key = match (good, known) {
        (false, Some(trust_state))
            if keys::find(name).is_ok_and(|k| k.is_none_or(|k| k.has_expired(keys::unix_time()))) =>
        {
            let key = issue_host_key(&trust_state, cluster)?;
            let path = keys::write(name, &key)?;
            eprintln!("this host's key was missing or expired; wrote a new key to {}", path.display());
            key
        }
        (false, Some(_)) => found.context(
            "this metadata server has no usable key; if no other metadata server is running to authenticate \
             this host, move the key file away and the server will issue itself a new one",
        )?,
        _ => found?,
    };
    keys::keeper_of(name, key)
}

/// Runs after each event loop iteration. Applies changes of the replicated trust state and records rejected hosts in
/// the event log. On the leader, it also completes password changes.
pub struct TrustWatcher {
    name: String,
    /// Version numbers of the trust state, this host's key in memory, and its key on disk. Peers are notified when any
    /// of them changes.
    versions: (u64, u64, u64),
    /// A restore had not finished when the trust state was last passed on.
    was_restoring: bool,
    change: PasswordChange,
    /// Whether the event that the state is older than the host key has been logged.
    stale_state_reported: bool,
    next_key_survey: Nanos,
}
impl TrustWatcher {
    pub fn new(name: &str) -> TrustWatcher {
        TrustWatcher {
            name: name.into(),
            versions: (0, 0, 0),
            was_restoring: false,
            change: PasswordChange::default(),
            stale_state_reported: false,
            next_key_survey: Nanos::ZERO,
        }
    }
    pub fn poll(&mut self, event_loop: &mut Loop<MetaServer>) {
        let number = event_loop.node().state().trust_version();
        let (key, saved) = event_loop.keeper().map_or((0, 0), |k| (k.key().facts.number, k.saved_version()));
        let known = (number, key, saved);
        let has_restore_ended = self.was_restoring && !is_restoring(event_loop.node().state());
        if number > 0 && (known != self.versions || has_restore_ended) {
            (self.versions, self.was_restoring) = (known, is_restoring(event_loop.node().state()));
            match trust_state_of(event_loop.node().state()) {
                Ok(Some(trust_state)) => event_loop.set_authority_state(trust_state),
                Ok(None) => {}
                Err(e) => eprintln!("this server cannot issue keys: {e:#}"),
            }
        }
        self.poll_as_leader(event_loop);
        self.poll_keys(event_loop);
        for net::Notice { kind, text } in event_loop.take_notices() {
            log_event(event_loop, kind, &text);
        }
    }
    /// Redeems tokens, and lists the keys that are in use.
    fn poll_keys(&mut self, event_loop: &mut Loop<MetaServer>) {
        let KeyNews { redemptions, mut used } = event_loop.key_news();
        for (applicant, redemption) in redemptions {
            let reply = match event_loop.node_mut().redeem(&redemption) {
                Ok(role) => {
                    let issue = |trust: &TrustManager| {
                        trust.issue(&redemption.name, role, &redemption.public, keys::unix_time())
                    };
                    let issued = event_loop.keeper().and_then(issue);
                    issued.map_or(Reply::Pending, |(certificate, authority)| Reply::Issued { certificate, authority })
                }
                Err(reply) => reply,
            };
            event_loop.reply_to_applicant(applicant, reply);
        }
        // A peer may have connected while there was no leader, or before the upgrade.
        let server = event_loop.node();
        if event_loop.keeper().is_none() || !server.is_leader() || server.state().feature_level() < ACCESS_LEVEL {
            self.next_key_survey = Nanos::ZERO;
        } else if event_loop.now() >= self.next_key_survey {
            self.next_key_survey = event_loop.now() + KEY_SURVEY_INTERVAL;
            used.extend(event_loop.peer_keys().chain(event_loop.keeper().map(|trust| &trust.key().facts)).cloned());
            used.sort_by(|a, b| a.host.cmp(&b.host));
            used.dedup();
        }
        if !used.is_empty() {
            let mut fx = host::node::Effects::default();
            used.iter().for_each(|key| event_loop.node_mut().record_key_use(key, &mut fx));
            event_loop.apply(fx);
        }
    }
    /// Performs the checks that only the leader can make, because only its state is known to be current.
    fn poll_as_leader(&mut self, event_loop: &mut Loop<MetaServer>) {
        let now = event_loop.now();
        let keeper = event_loop.keeper().filter(|_| event_loop.node().is_leader());
        let (is_behind, changing) = keeper.map_or((false, false), |k| (k.is_behind(), k.changing()));
        if is_behind && !std::mem::replace(&mut self.stale_state_reported, true) {
            log_event(event_loop, Kind::NoKeys, &stale_state_message(&self.name));
        }
        let others = if changing { event_loop.node().other_voters() } else { vec![] };
        if self.change.should_finish(now, changing, || event_loop.all_have_new_keys(&others)) {
            event_loop.node_mut().finish_password_change();
            event_loop.apply(host::node::Effects::default());
        }
    }
}
fn log_event(event_loop: &mut Loop<MetaServer>, kind: Kind, text: &str) {
    let mut fx = host::node::Effects::default();
    event_loop.node_mut().notice(kind, text, &mut fx);
    event_loop.apply(fx);
}
fn stale_state_message(name: &str) -> String {
    let key = keys::key_path(name).map_or_else(|_| "the key".into(), |p| format!("`{}`", p.display()));
    format!(
        "cannot issue or renew keys: the cluster state was restored from a backup made before the last \
         password change, but this host's key was issued after it. Move {key} away and restart this server, \
         which reinstates the password from the time of the backup. Then run `pstorage -c {name} auth login` \
         on every other host and restart its services"
    )
}
