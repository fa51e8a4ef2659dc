//! The authentication state of a process: its host's key, the latest trust policy and, on a metadata server, the
//! certificate authority. It handles authentication messages; the caller provides sockets and clocks.

use crate::admission::{self, Refusal};
use crate::authority::Authority;
use crate::enrol::{self, Gift};
use crate::facts::{Facts, Role};
use crate::handshake::{Ends, Handshake};
use crate::key::{Key, KeyError, NewKey};
use crate::password::{Challenged, Record};
use crate::throttle::Throttle;
use std::collections::BTreeMap;
use std::net::IpAddr;
use types::{ClusterId, MdsId, Nanos, NodeId};
use wire::TrustMsg;
use wire::trust::{Rules, Why};

/// The lifetime of a certificate in seconds. It is renewed when half of this remains.
pub const LIFE: u64 = 365 * 86_400;

/// The trust data in the replicated metadata state.
#[derive(Clone, Default)]
pub struct Agreed {
    /// The policy version, which increases with each change.
    pub number: u64,
    /// The version at which the current password was set.
    pub since: u64,
    /// The version at which the previous password was set, or 0 if there was none.
    pub before_since: u64,
    /// The certificate authority; see [`Authority::encode`].
    pub authority: Vec<u8>,
    /// The previous authority, while its certificates are still valid.
    pub before: Option<Vec<u8>>,
    /// The password record; see [`Record::encode`].
    pub password: Vec<u8>,
    /// Revoked hosts, each with the version at which it was revoked.
    pub revoked: Vec<(String, u64)>,
}

/// The trust state that only metadata servers have: the authority, the password record and the policy.
pub struct Ground {
    rules: Rules,
    authority: Authority,
    before: Option<Authority>,
    /// Certificates with a lower version are not renewed, because revocations that old are no longer recorded.
    oldest: u64,
    password: Record,
}
impl Ground {
    /// Decodes the replicated state. The error names the part that is malformed.
    pub fn new(a: Agreed) -> Result<Ground, Box<dyn std::error::Error + Send + Sync>> {
        let authority = Authority::decode(&a.authority)?;
        let before = a.before.map(|b| Authority::decode(&b)).transpose()?;
        let policy = Rules {
            number: a.number,
            authority: crate::digest(authority.certificate()),
            revoked: a.revoked,
            since: a.since,
            changing: before.is_some(),
            saved: 0,
        };
        Ok(Ground { rules: policy, authority, before, oldest: a.before_since, password: Record::decode(&a.password)? })
    }
    /// Issues a key for a host that runs a metadata server. It needs no login, because it holds the authority.
    pub fn own_key(&self, facts: Facts, wall: u64) -> Result<Key, KeyError> {
        let new = NewKey::draw();
        let facts = Facts { number: self.rules.number, until: wall + LIFE, ..facts };
        let cert = self
            .authority
            .sign(&facts, new.public())
            .map_err(|_| KeyError::Damaged("failed to sign the certificate"))?;
        new.with(cert, self.authority.certificate().to_vec())
    }
}

/// Persistent storage for the host's key.
pub trait Store: Send {
    /// Stores a new key.
    fn save(&mut self, key: &Key);
    /// Reads the stored key, which an operator may have replaced with `auth-node` in the meantime.
    fn load(&mut self) -> Option<Key>;
    /// The version of the newest key that is durably stored, or `None` if saving is synchronous.
    fn saved(&self) -> Option<u64> {
        None
    }
}
impl<F: FnMut(&Key) + Send> Store for F {
    fn save(&mut self, key: &Key) {
        self(key);
    }
    fn load(&mut self) -> Option<Key> {
        None
    }
}

/// The authenticated state of one connection.
pub struct Proved {
    /// The peer's identity.
    pub theirs: Facts,
    /// The version of this host's newest certificate that the peer has seen.
    pub mine: u64,
}

/// Holds a process's key and trust policy, and keeps them up to date.
pub struct Keeper {
    key: Key,
    ends: Ends,
    rules: Rules,
    ground: Option<Ground>,
    /// Set if a metadata server's replicated state has an older authority than its host's key. Other servers may also
    /// know only that authority.
    behind: Option<Authority>,
    /// The version of the key that each metadata server has saved.
    saved: BTreeMap<MdsId, u64>,
    /// A key pair for which a certificate has been requested.
    wished: Option<NewKey>,
    throttle: Throttle,
    store: Box<dyn Store>,
}

impl Keeper {
    /// Starts with the host's current key. Renewed keys are saved to `store`.
    pub fn new(key: Key, store: Box<dyn Store>) -> Result<Keeper, KeyError> {
        let policy = Rules { authority: crate::digest(&key.authority), ..Rules::default() };
        let (ends, throttle) = (Ends::of(&key, None)?, Throttle::default());
        let saved = BTreeMap::new();
        Ok(Keeper { ends, rules: policy, key, ground: None, behind: None, saved, wished: None, throttle, store })
    }
    pub fn key(&self) -> &Key {
        &self.key
    }
    pub fn cluster(&self) -> ClusterId {
        self.key.facts.cluster
    }
    /// Starts the handshake for an outgoing connection.
    pub fn dial(&self) -> Result<Handshake, Refusal> {
        self.ends.dial()
    }
    /// Starts the handshake for an incoming connection.
    pub fn accept(&self) -> Result<Handshake, Refusal> {
        self.ends.accept()
    }
    /// Checks whether a peer with this identity may connect.
    pub fn admit(&self, facts: &Facts) -> Result<(), Refusal> {
        admission::admit(facts, self.cluster(), &self.rules)
    }

    fn take_key(&mut self, key: Key) -> Result<(), KeyError> {
        self.ends = Ends::of(&key, None)?;
        self.key = key;
        self.wished = None;
        Ok(())
    }
    /// Rebuilds the TLS configuration for the current key, so that peers that know only the previous authority can
    /// still connect.
    fn face_all(&mut self) -> Result<(), KeyError> {
        let before = self.ground.as_ref().and_then(|g| g.before.as_ref()).or(self.behind.as_ref());
        self.ends = Ends::of(&self.key, before)?;
        Ok(())
    }
    /// Reloads the key from storage after this host was refused, in case a newer one has been saved.
    pub fn look_again(&mut self) {
        if let Some(key) = self.store.load() {
            self.offer(key);
        }
    }
    /// Adopts a key from another component on this host, if it is newer than the current one.
    pub fn offer(&mut self, key: Key) {
        // The client ids of a client-only host are derived from its name, so the name must not change.
        let fits = key.facts.cluster == self.cluster()
            && (key.facts.role == Role::Server || key.facts.host == self.key.facts.host);
        if fits && key.is_newer_than(&self.key) && self.take_key(key).is_ok() {
            if let Some(old) = self.ground.take_if(|g| g.authority.certificate() != self.key.authority) {
                self.behind = Some(old.authority);
            }
            // If this fails, only peers that know the new authority can connect.
            let _ = self.face_all();
        }
    }
    fn is_old(&self, wall: u64) -> bool {
        self.key.facts.until < wall + LIFE / 2
    }

    /// Installs the replicated trust state and renews this host's key if necessary. Also called periodically to check
    /// expiry. The error says why the host has no valid key.
    pub fn set_ground(&mut self, state: Ground, wall: u64) -> Result<(), Refusal> {
        let mine = state.authority.certificate() == self.key.authority;
        (self.ground, self.behind) = (None, None);
        if !mine && state.rules.number <= self.key.facts.number {
            // The key is newer than the state: the host logged in again, or it restarted and its state has not caught
            // up.
            self.behind = Some(state.authority);
            return Ok(self.face_all()?);
        }
        self.rules = state.rules.clone();
        if admission::is_revoked(&self.key.facts, &self.rules) {
            return Err(Refusal::Revoked(self.key.facts.host.clone()));
        }
        if !mine || self.is_old(wall) {
            let key = state.own_key(self.key.facts.clone(), wall)?;
            self.take_key(key)?;
            self.store.save(&self.key);
        }
        self.ground = Some(state);
        Ok(self.face_all()?)
    }
    /// Whether this metadata server's state is older than its host's key. It then issues no keys.
    pub fn is_behind(&self) -> bool {
        self.behind.is_some()
    }
    /// Whether a password change is in progress, so that older keys are still valid.
    pub fn changing(&self) -> bool {
        self.rules.changing
    }
    /// Whether this certificate was issued after the last password change.
    pub fn is_new(&self, facts: &Facts) -> bool {
        facts.number >= self.rules.since
    }
    /// The version of this host's newest saved key.
    pub fn saved(&self) -> u64 {
        self.store.saved().unwrap_or(self.key.facts.number)
    }
    /// Whether this host and the given metadata servers have saved keys issued under the current password.
    pub fn all_saved(&self, others: &[MdsId]) -> bool {
        let saved = others.iter().map(|m| self.saved.get(m).copied().unwrap_or(0));
        saved.chain([self.saved()]).all(|n| n >= self.rules.since)
    }
    /// Takes the state last passed to [`Self::set_authority_state`], so that it can be passed again.
    pub fn take_ground(&mut self) -> Option<Ground> {
        self.ground.take()
    }
    /// The trust policy message that a metadata server sends to its peers.
    pub fn news(&self) -> Option<TrustMsg> {
        self.ground.as_ref().map(|g| TrustMsg::Rules(Rules { saved: self.saved(), ..g.rules.clone() }))
    }

    /// Handles a message from `from` on a sealed connection, and returns the reply, if any.
    pub fn message(
        &mut self,
        from: NodeId,
        proved: &mut Proved,
        m: TrustMsg,
        wall: u64,
    ) -> Result<Option<TrustMsg>, Refusal> {
        let server = matches!(from, NodeId::Mds(_));
        if let (NodeId::Mds(id), TrustMsg::Rules(policy)) = (from, &m) {
            self.saved.insert(id, policy.saved);
        }
        match m {
            TrustMsg::Rules(policy) if server && self.ground.is_none() => {
                if policy.number < self.rules.number || policy.number < self.key.facts.number {
                    return Ok(None); // from a server that lags behind
                }
                self.rules = policy;
                let changed = self.rules.authority != crate::digest(&self.key.authority);
                // Renew even if another connection has already delivered the new key, so that this server sees the host
                // as renewed.
                if !changed && !self.is_old(wall) && proved.mine >= self.rules.since {
                    return Ok(None);
                }
                let new = self.wished.get_or_insert_with(NewKey::draw);
                Ok(Some(TrustMsg::Renew { public: new.public().to_vec() }))
            }
            TrustMsg::Renewed { certificate, authority } if server => {
                // An expired certificate comes from a server with a wrong clock. Another server, or this one later,
                // will send a valid one.
                let facts = Facts::of(&certificate)?;
                if facts.until <= wall {
                    return Ok(None);
                }
                proved.mine = proved.mine.max(facts.number);
                let needed = authority != self.key.authority || self.is_old(wall);
                if let Some(new) = self.wished.take().filter(|_| needed) {
                    let key = new.with(certificate, authority)?;
                    if key.is_newer_than(&self.key) {
                        self.take_key(key)?;
                        self.store.save(&self.key);
                    }
                }
                Ok(None)
            }
            TrustMsg::Renew { public } => {
                let Some(g) = &self.ground else { return Ok(None) };
                let theirs = &mut proved.theirs;
                if admission::is_revoked(theirs, &g.rules) {
                    return Err(Refusal::Revoked(theirs.host.clone()));
                }
                if theirs.number < g.oldest {
                    return Err(Refusal::Old(theirs.host.clone()));
                }
                theirs.number = g.rules.number;
                let facts = Facts { until: wall + LIFE, ..theirs.clone() };
                let certificate = g.authority.sign(&facts, &public).map_err(|_| Refusal::Certificate)?;
                Ok(Some(TrustMsg::Renewed { certificate, authority: g.authority.certificate().to_vec() }))
            }
            TrustMsg::Refused(why) => Err(Refusal::Told(why)),
            _ => Ok(None), // meant for another role
        }
    }

    /// Handles a password login message from a peer without a key. `challenged` holds the login state of its
    /// connection.
    pub fn stranger(
        &mut self,
        challenged: &mut Option<Box<Challenged>>,
        m: TrustMsg,
        from: IpAddr,
        now: Nanos,
        wall: u64,
    ) -> Result<TrustMsg, Why> {
        let cluster = self.cluster();
        let g = self.ground.as_ref().ok_or(Why::NotHere)?;
        match m {
            TrustMsg::Ask(ask) => {
                let seconds = |w: Nanos| u32::try_from(w.0.div_ceil(1_000_000_000)).unwrap_or(u32::MAX);
                self.throttle.guess(now, from).map_err(|w| Why::Wait(seconds(w)))?;
                let (waits, answer) = g.password.challenge(cluster, &ask).map_err(|_| Why::Password)?;
                *challenged = Some(Box::new(waits));
                Ok(TrustMsg::Challenge(answer))
            }
            TrustMsg::Prove { proof, wish: request } => {
                let waits = challenged.take().ok_or(Why::Password)?;
                let (session, facts, public) = enrol::judge(*waits, &proof, request, cluster)?;
                self.throttle.proved(from);
                let facts = Facts { number: g.rules.number, until: wall + LIFE, ..facts };
                let certificate = g.authority.sign(&facts, &public).map_err(|_| Why::HostName)?;
                let response = Gift { certificate, authority: g.authority.certificate().to_vec() };
                Ok(TrustMsg::Given(session.seal("gift", &response)))
            }
            _ => Err(Why::Password),
        }
    }
}
