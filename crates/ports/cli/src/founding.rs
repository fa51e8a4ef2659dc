//! Trust setup for a metadata server: it carries the initial secrets from `make-mds` to the first leader, and keeps the
//! connection layer in step with the replicated trust state.

use crate::keys;
use crate::make::host_name;
use crate::repo::MdsRepo;
use anyhow::{Context, Result, anyhow};
use meta::MetaServer;
use meta_state::{Command, State};
use net::Loop;
use std::path::Path;
use trust::change::Change;
use trust::password::Record;
use trust::{Agreed, Authority, Facts, Ground, Keeper, Key, Role};
use types::ClusterId;
use wire::events::Kind;
use wire::trust::Secret;

/// Holds the certificate authority and the password record until a snapshot of the replicated state contains them.
/// Before that, a server that must reissue its host key at startup has no other source for them.
const FILE: &str = "founding.json";

/// The secrets of a new cluster.
pub struct Founding {
    authority: Vec<u8>,
    password: Vec<u8>,
    key: Key,
}

/// Prompts for the password of a new cluster and derives its secrets. Writes nothing.
pub fn prepare(name: &str, cluster: ClusterId, stdin: bool) -> Result<Founding> {
    let path = keys::place(name)?;
    if path.exists() {
        anyhow::bail!(
            "this host already has a key for another cluster named `{name}` in `{}`; choose a different \
             name, or remove the file if that cluster no longer exists",
            path.display()
        );
    }
    let password = crate::auth::ask(stdin, &format!("Password for cluster {name}"), true)?;
    let (authority, password) = (Authority::found(cluster)?.encode(), Record::of(&password)?.encode());
    let key = own_key(&first_ground(&authority, &password)?, cluster)?;
    Ok(Founding { authority, password, key })
}
impl Founding {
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

fn ground(agreed: Agreed) -> Result<Ground> {
    Ground::new(agreed).map_err(|e| anyhow!("{e}"))
}
/// Returns the trust state of a new cluster with these secrets.
fn first_ground(authority: &[u8], password: &[u8]) -> Result<Ground> {
    let (authority, password) = (authority.to_vec(), password.to_vec());
    ground(Agreed { number: 1, since: 1, authority, password, ..Agreed::default() })
}
fn ground_of(state: &State) -> Result<Option<Ground>> {
    let Some(t) = state.trust() else { return Ok(None) };
    let before = state.trust_before();
    let agreed = Agreed {
        number: t.number,
        since: t.password_since,
        before_since: before.as_ref().map_or(0, |b| b.since),
        authority: t.authority.0,
        before: before.and_then(|b| b.authority).map(|a| a.0),
        password: t.password.0,
        revoked: state.revoked().collect(),
    };
    ground(agreed).map(Some)
}
fn own_key(trust_state: &Ground, cluster: ClusterId) -> Result<Key> {
    let facts = Facts { cluster, host: host_name(), role: Role::Server, number: 0, until: 0 };
    trust_state.own_key(facts, keys::wall()).map_err(|e| anyhow!("failed to issue a key for this host: {e}"))
}

/// Reads the certificate authority and the password record, if the repository still holds them.
fn secrets(repository: &Path) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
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
/// Returns the command that creates the cluster, including its initial secrets if it has any.
pub fn command(init: Command, repository: &Path) -> Result<Command> {
    Ok(match secrets(repository)? {
        Some((authority, password)) => {
            let trust = Command::FoundTrust { authority: Secret(authority), password: Secret(password) };
            Command::Batch(vec![init, trust])
        }
        None => init,
    })
}

/// Loads the key of a host that runs a metadata server.
///
/// A missing or expired key is reissued from the authority in the latest snapshot, or from the initial secrets if there
/// is no snapshot yet. If the password has changed since then, replaying the log yields the next key. A key from before
/// such a change is not replaced here, because the snapshot is just as old.
pub fn keeper(desc: &MdsRepo, cluster: ClusterId, state: &State, repository: &Path) -> Result<Keeper> {
    let name = &desc.cluster;
    let found = keys::for_server(name, cluster);
    let good = found.as_ref().is_ok_and(|k| !k.has_expired(keys::wall()));
    let known = match ground_of(state)? {
        // A new cluster has its state only in the log, which has not been replayed yet.
        None => secrets(repository)?.map(|(a, p)| first_ground(&a, &p)).transpose()?,
        known => {
            let _ = std::fs::remove_file(repository.join(FILE));
            known
        }
    };
    let key = match (good, known) {
        (false, Some(trust_state)) if keys::find(name).is_ok_and(|k| k.is_none_or(|k| k.has_expired(keys::wall()))) => {
            let key = own_key(&trust_state, cluster)?;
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
pub struct Watch {
    name: String,
    /// Version numbers of the trust state, this host's key in memory, and its key on disk. Peers are notified when any
    /// of them changes.
    known: (u64, u64, u64),
    change: Change,
    /// Whether the event that the state is older than the host key has been logged.
    told: bool,
}
impl Watch {
    pub fn new(name: &str) -> Watch {
        Watch { name: name.into(), known: (0, 0, 0), change: Change::default(), told: false }
    }
    pub fn look(&mut self, event_loop: &mut Loop<MetaServer>) {
        let number = event_loop.node().state().trust_number();
        let (key, saved) = event_loop.keeper().map_or((0, 0), |k| (k.key().facts.number, k.saved()));
        let known = (number, key, saved);
        if number > 0 && known != self.known {
            self.known = known;
            match ground_of(event_loop.node().state()) {
                Ok(Some(trust_state)) => event_loop.set_ground(trust_state),
                Ok(None) => {}
                Err(e) => eprintln!("this server cannot issue keys: {e:#}"),
            }
        }
        self.lead(event_loop);
        for text in event_loop.notices() {
            notice(event_loop, kind_of_notice(&text), &text);
        }
    }
    /// Performs the checks that only the leader can make, because only its state is known to be current.
    fn lead(&mut self, event_loop: &mut Loop<MetaServer>) {
        let now = event_loop.now();
        let keeper = event_loop.keeper().filter(|_| event_loop.node().leads());
        let (is_behind, changing) = keeper.map_or((false, false), |k| (k.is_behind(), k.changing()));
        if is_behind && !std::mem::replace(&mut self.told, true) {
            notice(event_loop, Kind::NoKeys, &behind(&self.name));
        }
        let others = if changing { event_loop.node().other_voters() } else { vec![] };
        if self.change.ends(now, changing, || event_loop.all_have_new_keys(&others)) {
            event_loop.node_mut().end_change_of_password();
            event_loop.apply(host::node::Effects::default());
        }
    }
}
/// Classifies a notice from the connection layer: a host was either refused or issued a key.
pub fn kind_of_notice(text: &str) -> Kind {
    if text.contains(": refused: ") { Kind::Refused } else { Kind::KeyGiven }
}
fn notice(event_loop: &mut Loop<MetaServer>, kind: Kind, text: &str) {
    let mut fx = host::node::Effects::default();
    event_loop.node_mut().notice(kind, text, &mut fx);
    event_loop.apply(fx);
}
fn behind(name: &str) -> String {
    let key = keys::place(name).map_or_else(|_| "the key".into(), |p| format!("`{}`", p.display()));
    format!(
        "cannot issue or renew keys: the cluster state was restored from a backup made before the last \
         password change, but this host's key was issued after it. Move {key} away and restart this server, \
         which reinstates the password from the time of the backup. Then run `pstorage -c {name} auth-node` \
         on every other host and restart its services"
    )
}
