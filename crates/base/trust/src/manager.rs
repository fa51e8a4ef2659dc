//! The authentication state of a process: its host's key, the latest trust policy and, on a metadata server, the
//! certificate authority. It handles authentication messages; the caller provides sockets and clocks.

use crate::admission::{self, Refusal};
use crate::authority::Authority;
use crate::enrol::{self, KeyResponse};
use crate::handshake::{Handshake, TlsConfig};
use crate::identity::{Identity, Role};
use crate::key::{Key, KeyError, NewKey};
use crate::password::{Challenged, Record};
use crate::throttle::Throttle;
use std::collections::BTreeMap;
use std::net::IpAddr;
use types::{ClusterId, MdsId, Nanos, NodeId};
use wire::TrustMsg;
use wire::trust::{RejectReason, TrustPolicy};

/// The lifetime of a certificate in seconds. It is renewed when half of this remains.
pub const CERT_LIFETIME_SECS: u64 = 365 * 86_400;

/// The trust data in the replicated metadata state.
#[derive(Clone, Default)]
pub struct ReplicatedTrust {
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
    /// A restore has not finished, so revocations may be missing.
    pub is_restoring: bool,
}

/// The trust state that only metadata servers have: the authority, the password record and the policy.
pub struct AuthorityState {
    policy: TrustPolicy,
    authority: Authority,
    before: Option<Authority>,
    /// Certificates with a lower version are not renewed, because revocations that old are no longer recorded.
    min_renewable: u64,
    /// A renewal would let a certificate escape a revocation that is yet to be restored.
    defers_renewals: bool,
    password: Record,
}
impl AuthorityState {
    /// Decodes the replicated state. The error names the part that is malformed.
    pub fn new(a: ReplicatedTrust) -> Result<AuthorityState, Box<dyn std::error::Error + Send + Sync>> {
        let authority = Authority::decode(&a.authority)?;
        let before = a.before.map(|b| Authority::decode(&b)).transpose()?;
        let policy = TrustPolicy {
            number: a.number,
            authority: crate::digest(authority.certificate()),
            revoked: a.revoked,
            since: a.since,
            changing: before.is_some(),
            saved: 0,
        };
        Ok(AuthorityState {
            policy,
            authority,
            before,
            min_renewable: a.before_since,
            defers_renewals: a.is_restoring,
            password: Record::decode(&a.password)?,
        })
    }
    /// Issues a key for a host that runs a metadata server. It needs no login, because it holds the authority.
    pub fn issue_own_key(&self, facts: Identity, wall: u64) -> Result<Key, KeyError> {
        let new = NewKey::generate();
        let facts = Identity { number: self.policy.number, until: wall + CERT_LIFETIME_SECS, ..facts };
        let cert = self
            .authority
            .sign(&facts, new.public())
            .map_err(|_| KeyError::Corrupt("failed to sign the certificate"))?;
        new.with_certificate(cert, self.authority.certificate().to_vec())
    }
}

/// Persistent storage for the host's key.
pub trait KeyStore: Send {
    /// Stores a new key.
    fn save(&mut self, key: &Key);
    /// Reads the stored key, which an operator may have replaced with `auth-node` in the meantime.
    fn load(&mut self) -> Option<Key>;
    /// The version of the newest key that is durably stored, or `None` if saving is synchronous.
    fn saved(&self) -> Option<u64> {
        None
    }
}
impl<F: FnMut(&Key) + Send> KeyStore for F {
    fn save(&mut self, key: &Key) {
        self(key);
    }
    fn load(&mut self) -> Option<Key> {
        None
    }
}

/// The authenticated state of one connection.
pub struct PeerAuth {
    /// The peer's identity.
    pub theirs: Identity,
    /// The version of this host's newest certificate that the peer has seen.
    pub mine: u64,
}

/// Holds a process's key and trust policy, and keeps them up to date.
pub struct TrustManager {
    key: Key,
    tls: TlsConfig,
    policy: TrustPolicy,
    authority_state: Option<AuthorityState>,
    /// Set if a metadata server's replicated state has an older authority than its host's key. Other servers may also
    /// know only that authority.
    stale_authority: Option<Authority>,
    /// The version of the key that each metadata server has saved.
    saved: BTreeMap<MdsId, u64>,
    /// A key pair for which a certificate has been requested.
    pending_key: Option<NewKey>,
    throttle: Throttle,
    store: Box<dyn KeyStore>,
}

impl TrustManager {
    /// Starts with the host's current key. Renewed keys are saved to `store`.
    pub fn new(key: Key, store: Box<dyn KeyStore>) -> Result<TrustManager, KeyError> {
        let policy = TrustPolicy { authority: crate::digest(&key.authority), ..TrustPolicy::default() };
        let (tls, throttle) = (TlsConfig::new(&key, None)?, Throttle::default());
        let saved = BTreeMap::new();
        Ok(TrustManager {
            tls,
            policy,
            key,
            authority_state: None,
            stale_authority: None,
            saved,
            pending_key: None,
            throttle,
            store,
        })
    }
    pub fn key(&self) -> &Key {
        &self.key
    }
    pub fn cluster(&self) -> ClusterId {
        self.key.facts.cluster
    }
    /// Starts the handshake for an outgoing connection.
    pub fn dial(&self) -> Result<Handshake, Refusal> {
        self.tls.dial()
    }
    /// Starts the handshake for an incoming connection.
    pub fn accept(&self) -> Result<Handshake, Refusal> {
        self.tls.accept()
    }
    /// Checks whether a peer with this identity may connect.
    pub fn admit(&self, facts: &Identity) -> Result<(), Refusal> {
        admission::admit(facts, self.cluster(), &self.policy)
    }

    fn install_key(&mut self, key: Key) -> Result<(), KeyError> {
        self.tls = TlsConfig::new(&key, None)?;
        self.key = key;
        self.pending_key = None;
        Ok(())
    }
    /// Rebuilds the TLS configuration for the current key, so that peers that know only the previous authority can
    /// still connect.
    fn rebuild_tls(&mut self) -> Result<(), KeyError> {
        let before = self.authority_state.as_ref().and_then(|g| g.before.as_ref()).or(self.stale_authority.as_ref());
        self.tls = TlsConfig::new(&self.key, before)?;
        Ok(())
    }
    /// Reloads the key from storage after this host was refused, in case a newer one has been saved.
    pub fn reload_key(&mut self) {
        if let Some(key) = self.store.load() {
            self.offer(key);
        }
    }
    /// Adopts a key from another component on this host, if it is newer than the current one.
    pub fn offer(&mut self, key: Key) {
        // The client ids of a client-only host are derived from its name, so the name must not change.
        let fits = key.facts.cluster == self.cluster()
            && (key.facts.role == Role::Server || key.facts.host == self.key.facts.host);
        if fits && key.is_newer_than(&self.key) && self.install_key(key).is_ok() {
            if let Some(old) = self.authority_state.take_if(|g| g.authority.certificate() != self.key.authority) {
                self.stale_authority = Some(old.authority);
            }
            // If this fails, only peers that know the new authority can connect.
            let _ = self.rebuild_tls();
        }
    }
    fn needs_renewal(&self, wall: u64) -> bool {
        self.key.facts.until < wall + CERT_LIFETIME_SECS / 2
    }

    /// Installs the replicated trust state and renews this host's key if necessary. Also called periodically to check
    /// expiry. The error says why the host has no valid key.
    pub fn set_authority_state(&mut self, state: AuthorityState, wall: u64) -> Result<(), Refusal> {
        let mine = state.authority.certificate() == self.key.authority;
        (self.authority_state, self.stale_authority) = (None, None);
        if !mine && state.policy.number <= self.key.facts.number {
            // The key is newer than the state: the host logged in again, or it restarted and its state has not caught
            // up.
            self.stale_authority = Some(state.authority);
            return Ok(self.rebuild_tls()?);
        }
        self.policy = state.policy.clone();
        if admission::is_revoked(&self.key.facts, &self.policy) {
            return Err(Refusal::Revoked(self.key.facts.host.clone()));
        }
        if !mine || self.needs_renewal(wall) {
            let key = state.issue_own_key(self.key.facts.clone(), wall)?;
            self.install_key(key)?;
            self.store.save(&self.key);
        }
        self.authority_state = Some(state);
        Ok(self.rebuild_tls()?)
    }
    /// Whether this metadata server's state is older than its host's key. It then issues no keys.
    pub fn is_behind(&self) -> bool {
        self.stale_authority.is_some()
    }
    /// Whether a password change is in progress, so that older keys are still valid.
    pub fn changing(&self) -> bool {
        self.policy.changing
    }
    /// Whether this certificate was issued after the last password change.
    pub fn is_new(&self, facts: &Identity) -> bool {
        facts.number >= self.policy.since
    }
    /// The version of this host's newest saved key.
    pub fn saved_version(&self) -> u64 {
        self.store.saved().unwrap_or(self.key.facts.number)
    }
    /// Whether this host and the given metadata servers have saved keys issued under the current password.
    pub fn all_saved(&self, others: &[MdsId]) -> bool {
        let saved = others.iter().map(|m| self.saved.get(m).copied().unwrap_or(0));
        saved.chain([self.saved_version()]).all(|n| n >= self.policy.since)
    }
    /// Takes the state last passed to [`Self::set_authority_state`], so that it can be passed again.
    pub fn take_authority_state(&mut self) -> Option<AuthorityState> {
        self.authority_state.take()
    }
    /// The trust policy message that a metadata server sends to its peers.
    pub fn policy_message(&self) -> Option<TrustMsg> {
        self.authority_state
            .as_ref()
            .map(|g| TrustMsg::Policy(TrustPolicy { saved: self.saved_version(), ..g.policy.clone() }))
    }

    /// Handles a message from `from` on a sealed connection, and returns the reply, if any.
    pub fn on_message(
        &mut self,
        from: NodeId,
        proved: &mut PeerAuth,
        m: TrustMsg,
        wall: u64,
    ) -> Result<Option<TrustMsg>, Refusal> {
        let server = matches!(from, NodeId::Mds(_));
        if let (NodeId::Mds(id), TrustMsg::Policy(policy)) = (from, &m) {
            self.saved.insert(id, policy.saved);
        }
        match m {
            TrustMsg::Policy(policy) if server && self.authority_state.is_none() => {
                if policy.number < self.policy.number || policy.number < self.key.facts.number {
                    return Ok(None); // from a server that lags behind
                }
                self.policy = policy;
                let changed = self.policy.authority != crate::digest(&self.key.authority);
                // Renew even if another connection has already delivered the new key, so that this server sees the host
                // as renewed.
                if !changed && !self.needs_renewal(wall) && proved.mine >= self.policy.since {
                    return Ok(None);
                }
                let new = self.pending_key.get_or_insert_with(NewKey::generate);
                Ok(Some(TrustMsg::Renew { public: new.public().to_vec() }))
            }
            TrustMsg::Renewed { certificate, authority } if server => {
                // An expired certificate comes from a server with a wrong clock. Another server, or this one later,
                // will send a valid one.
                let facts = Identity::from_certificate(&certificate)?;
                if facts.until <= wall {
                    return Ok(None);
                }
                proved.mine = proved.mine.max(facts.number);
                let needed = authority != self.key.authority || self.needs_renewal(wall);
                if let Some(new) = self.pending_key.take().filter(|_| needed) {
                    let key = new.with_certificate(certificate, authority)?;
                    if key.is_newer_than(&self.key) {
                        self.install_key(key)?;
                        self.store.save(&self.key);
                    }
                }
                Ok(None)
            }
            TrustMsg::Renew { public } => {
                // The peer asks again with the next policy message.
                let Some(g) = self.authority_state.as_ref().filter(|g| !g.defers_renewals) else { return Ok(None) };
                let theirs = &mut proved.theirs;
                if admission::is_revoked(theirs, &g.policy) {
                    return Err(Refusal::Revoked(theirs.host.clone()));
                }
                if theirs.number < g.min_renewable {
                    return Err(Refusal::KeyTooOld(theirs.host.clone()));
                }
                theirs.number = g.policy.number;
                let facts = Identity { until: wall + CERT_LIFETIME_SECS, ..theirs.clone() };
                let certificate = g.authority.sign(&facts, &public).map_err(|_| Refusal::Certificate)?;
                Ok(Some(TrustMsg::Renewed { certificate, authority: g.authority.certificate().to_vec() }))
            }
            TrustMsg::Refused(why) => Err(Refusal::ByPeer(why)),
            _ => Ok(None), // meant for another role
        }
    }

    /// Whether this is a metadata server that can issue keys.
    pub fn is_authority(&self) -> bool {
        self.authority_state.is_some()
    }
    /// Certifies a public key for which a token has been redeemed. Returns its certificate and the authority's.
    pub fn issue(&self, host: &str, role: Role, public: &[u8], wall: u64) -> Option<(Vec<u8>, Vec<u8>)> {
        let AuthorityState { authority, policy, .. } = self.authority_state.as_ref()?;
        let (cluster, until) = (self.cluster(), wall + CERT_LIFETIME_SECS);
        let facts = Identity { cluster, host: host.into(), role, number: policy.number, until };
        Some((authority.sign(&facts, public).ok()?, authority.certificate().to_vec()))
    }

    /// Handles a password login message from a peer without a key. `challenged` holds the login state of its
    /// connection.
    pub fn on_login_message(
        &mut self,
        challenged: &mut Option<Box<Challenged>>,
        m: TrustMsg,
        from: IpAddr,
        now: Nanos,
        wall: u64,
    ) -> Result<TrustMsg, RejectReason> {
        let cluster = self.cluster();
        let g = self.authority_state.as_ref().ok_or(RejectReason::Unavailable)?;
        match m {
            TrustMsg::Login(ask) => {
                let seconds = |w: Nanos| u32::try_from(w.0.div_ceil(1_000_000_000)).unwrap_or(u32::MAX);
                self.throttle.try_attempt(now, from).map_err(|w| RejectReason::RateLimited(seconds(w)))?;
                let (waits, answer) = g.password.challenge(cluster, &ask).map_err(|_| RejectReason::Password)?;
                *challenged = Some(Box::new(waits));
                Ok(TrustMsg::Challenge(answer))
            }
            TrustMsg::Prove { proof, request } => {
                let waits = challenged.take().ok_or(RejectReason::Password)?;
                let (session, facts, public) = enrol::verify_request(*waits, &proof, request, cluster)?;
                self.throttle.record_success(from);
                let facts = Identity { number: g.policy.number, until: wall + CERT_LIFETIME_SECS, ..facts };
                let certificate = g.authority.sign(&facts, &public).map_err(|_| RejectReason::HostName)?;
                let response = KeyResponse { certificate, authority: g.authority.certificate().to_vec() };
                Ok(TrustMsg::Issued(session.seal("gift", &response)))
            }
            _ => Err(RejectReason::Password),
        }
    }
}
