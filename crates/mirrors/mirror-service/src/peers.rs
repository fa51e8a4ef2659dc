//! Pairs two clusters, and stores their keys.
//!
//! Each pair has a certificate authority of its own, which signs three keys and is then discarded. Neither cluster's servers
//! trust it, so a peer can do only what the mirror service offers.

use crate::channel::Channel;
use crate::{Token, store};
use anyhow::{Context, Result};
use input::address::Address;
use mirror::{Frame, Refusal, Status};
use serde::{Deserialize, Serialize};
use session::error::{ErrorKind, OrError};
use session::leader::Leader;
use session::link::Link;
use session::observer::{Observer, Unattended};
use session::records::{self, Record};
use session::{bail_as, ensure_as, error_as};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use trust::key::NewKey;
use trust::{Authority, Identity, Key, Role};
use types::ClusterId;
use wire::attributes::{self, Attribute};
use wire::settings::MIRROR_PORT;
use wire::volume::VolumeEvent;
use wire::volume::mirrors::{MIRROR_LEVEL, MirrorEvent, PEERS_DIRECTORY};

const PEERS_MAX: usize = 16;
const ADDRESSES_MAX: usize = 16;
const PATTERNS_MAX: usize = 64;
/// Release 0.4 cannot read a peer that has a quota.
const QUOTA_LEVEL: u16 = 18;
/// In seconds.
const TOKEN_LIFETIME: u64 = 86_400;
/// A key ends with its peer. An expiry would stop the mirrors at a time that no operator has chosen.
const KEY_LIFETIME: u64 = 100 * 365 * 86_400;

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Peer {
    #[serde(skip)]
    pub name: String,
    /// Of its mirror services. Any one of them is enough.
    pub addresses: Vec<String>,
    /// The patterns of the volumes that it may create in this cluster.
    pub volumes: Vec<String>,
    /// The largest sum of the sizes of its copies in this cluster, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota: Option<u64>,
    /// This cluster's key, as in a key file.
    key: String,
    /// The peer's key, until the peer has fetched it.
    unclaimed: Option<String>,
}

/// What a new peer may create in this cluster. See the fields of [`Peer`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Rights<'a> {
    pub volumes: &'a [String],
    /// 0 means no limit.
    pub quota: u64,
}

/// What is `None` stays as it is.
#[derive(Clone, Copy, Debug, Default)]
pub struct PeerChange<'a> {
    pub volumes: Option<&'a [String]>,
    /// 0 removes the limit.
    pub quota: Option<u64>,
    pub addresses: Option<&'a [String]>,
}

impl Record for Peer {
    type Value = Peer;
    const DIRECTORY: &str = PEERS_DIRECTORY;
    const ATTRIBUTE: Attribute = attributes::MIRROR_PEER;
    const LEVEL: Option<u16> = Some(MIRROR_LEVEL);
    const LIMIT: usize = PEERS_MAX;

    fn title(name: &str) -> String {
        format!("mirror peer `{name}`")
    }

    fn decode(name: &str, stored: &[u8]) -> Result<Peer> {
        let peer = Self::ENVELOPE.decode(stored).ok_or_else(|| records::unreadable(&Self::title(name)))?;
        Ok(Peer { name: name.into(), ..peer })
    }
}

impl Peer {
    /// Issues the three keys of a new pair. `addresses` are those of this cluster.
    pub(crate) fn invited(name: &str, scope: &[String], addresses: &[String], now: u64) -> Result<(Peer, Token)> {
        let authority = Authority::generate(ClusterId(host::random::nonzero_u128()?))?;
        let issue = |host: &str, role, lifetime: u64| {
            let identity =
                Identity { cluster: authority.cluster(), host: host.into(), role, number: 0, until: now + lifetime };
            let key = NewKey::generate();
            let certificate = authority.sign(&identity, key.public())?;
            let authority = authority.certificate().into();
            anyhow::Ok(Token { addresses: addresses.to_vec(), private: key.encode(), certificate, authority })
        };
        let permanent = |host| anyhow::Ok(issue(host, Role::Server, KEY_LIFETIME)?.key()?.to_text("mirror"));
        let key = permanent("issuer")?;
        let unclaimed = Some(permanent("joiner")?);
        let peer =
            Peer { name: name.into(), addresses: Vec::new(), volumes: scope.into(), quota: None, key, unclaimed };
        Ok((peer, issue("token", Role::Client, TOKEN_LIFETIME)?))
    }

    /// Gives up the peer's permanent key, which is possible only once.
    pub(crate) fn claim(&mut self) -> Result<String> {
        self.unclaimed.take().context("the token has been used already; remove its peer, and create another token")
    }

    /// False until its token has been used.
    pub fn is_paired(&self) -> bool {
        self.unclaimed.is_none()
    }

    pub(crate) fn paired(self) -> Result<Peer> {
        ensure_as!(
            InvalidInput,
            self.is_paired(),
            "peer `{}` has not used its token yet; run `pstorage mirror peer add` there",
            self.name
        );
        Ok(self)
    }

    pub(crate) fn key(&self) -> Result<Key> {
        Key::parse(&self.key)
            .ok()
            .with_context(|| format!("peer `{}` has an invalid key; remove it, and add it again", self.name))
    }
}

pub(crate) fn parse_address(text: &str) -> Result<Address> {
    Address::parse(text, MIRROR_PORT.default as u16).map_err(|why| ErrorKind::InvalidInput.error(why))
}

fn check_addresses(all: &[String]) -> Result<()> {
    ensure_as!(
        InvalidInput,
        (1..=ADDRESSES_MAX).contains(&all.len()),
        "a cluster needs 1 to {ADDRESSES_MAX} addresses; name them, or add a disk first"
    );
    all.iter().try_for_each(|address| parse_address(address).map(drop))
}

fn check_patterns(all: &[String]) -> Result<()> {
    ensure_as!(
        InvalidInput,
        all.len() <= PATTERNS_MAX && all.iter().all(|pattern| wire::access::is_valid_pattern(pattern)),
        "invalid scope: use at most {PATTERNS_MAX} volume names, in which `*` stands for any text"
    );
    Ok(())
}

pub(crate) fn port(link: &mut Link) -> Result<u16> {
    Ok(link.setting(&MIRROR_PORT)?.try_into()?)
}

/// The default is the hosts of the chunk servers.
fn own_addresses(link: &mut Link, given: &[String]) -> Result<Vec<String>> {
    let mut all = given.to_vec();
    if all.is_empty() {
        let (port, report) = (port(link)?, link.status()?);
        let hosts =
            BTreeSet::from_iter(report.cs.iter().filter_map(|cs| Some(cs.addr.parse::<SocketAddr>().ok()?.ip())));
        all.extend(hosts.into_iter().take(ADDRESSES_MAX).map(|ip| SocketAddr::new(ip, port).to_string()));
    }
    check_addresses(&all).map(|()| all)
}

/// Returns the peers that can be read, and warns of the others.
pub fn list(link: &mut Link, observer: &dyn Observer) -> Result<Vec<Peer>> {
    Ok(Peer::list(link)?.warn(observer).into_iter().map(|entry| entry.value).collect())
}

/// Returns the peer with this name, or else all peers. Fails if one of those cannot be read.
fn select(link: &mut Link, name: Option<&str>) -> Result<Vec<Peer>> {
    let listing = Peer::list_where(link, |other| name.is_none_or(|name| name == other))?;
    Ok(listing.require_all()?.into_iter().map(|entry| entry.value).collect())
}

pub(crate) fn not_found(name: &str) -> anyhow::Error {
    error_as!(
        NotFound,
        "mirror peer `{name}` does not exist; see `pstorage mirror peer list` and `pstorage mirror peer --help`"
    )
}

/// Returns the peer with this name, or else the only one.
pub fn get(link: &mut Link, name: Option<&str>) -> Result<Peer> {
    choose(select(link, name)?, name)
}

fn choose(mut all: Vec<Peer>, name: Option<&str>) -> Result<Peer> {
    match name {
        Some(name) => all.into_iter().find(|peer| peer.name == name).ok_or_else(|| not_found(name)),
        None if all.len() > 1 => bail_as!(InvalidInput, "the cluster has several mirror peers; choose one with --peer"),
        None => all
            .pop()
            .or_error(ErrorKind::InvalidInput, || "the cluster has no mirror peer; see `pstorage mirror peer --help`"),
    }
}

/// Keeps other changes of the peer away until the session ends. Returns false if it does not exist.
fn lock(link: &mut Link, name: &str) -> Result<bool> {
    let Some(ino) = Peer::find(link, name)? else { return Ok(false) };
    Peer::lock(link, name, ino)?;
    Ok(true)
}

fn save(link: &mut Link, peer: &Peer) -> Result<()> {
    Peer::put(link, &peer.name, peer)?;
    link.report(VolumeEvent::Mirror(MirrorEvent::PeerSet { peer: peer.name.clone() }));
    Ok(())
}

/// Returns the quota to store.
fn check_quota(link: &mut Link, quota: u64) -> Result<Option<u64>> {
    if quota == 0 {
        return Ok(None);
    }
    records::require_level(link, QUOTA_LEVEL, "a quota for a peer")?;
    Ok(Some(quota))
}

/// A peer whose token has not been used can be replaced.
fn check_new(link: &mut Link, name: &str, scope: &[String]) -> Result<()> {
    store::check_name("peer", name)?;
    check_patterns(scope)?;
    Peer::require_level(link, "mirroring")?;
    if lock(link, name)? {
        let is_paired = get(link, Some(name))?.is_paired();
        ensure_as!(Exists, !is_paired, "mirror peer `{name}` already exists; choose another name, or remove it first");
    } else {
        ensure_as!(InvalidInput, !Peer::is_full(link)?, "the cluster has {PEERS_MAX} mirror peers already; remove one");
    }
    Ok(())
}

/// Adds a peer, and returns its token. `addresses` are those of this cluster.
pub fn invite(link: &mut Link, name: &str, rights: Rights, addresses: &[String]) -> Result<Token> {
    check_new(link, name, rights.volumes)?;
    let quota = check_quota(link, rights.quota)?;
    let (addresses, now) = (own_addresses(link, addresses)?, Leader::of(link)?.mirror_summary()?.now);
    let (peer, token) = Peer::invited(name, rights.volumes, &addresses, now)?;
    save(link, &Peer { quota, ..peer }).map(|()| token)
}

/// Adds the cluster that has issued a token. The other arguments are those of [`invite`].
pub fn join(link: &mut Link, name: &str, token: &Token, rights: Rights, addresses: &[String]) -> Result<Peer> {
    check_new(link, name, rights.volumes)?;
    let quota = check_quota(link, rights.quota)?;
    check_addresses(&token.addresses)?;
    let (addresses, key) = (own_addresses(link, addresses)?, token.key()?);
    let known = list(link, &Unattended)?;
    check_token(&key, &known, Leader::of(link)?.mirror_summary()?.now)?;
    let mut channel = Channel::dial_patiently(link, name, &token.addresses, &key)?;
    let Frame::Joined { key } = channel.call(link, &Frame::Join { addresses })? else {
        return Err(Refusal::Unexpected.into());
    };
    let peer = Peer {
        name: name.into(),
        addresses: token.addresses.clone(),
        volumes: rights.volumes.into(),
        quota,
        key,
        unclaimed: None,
    };
    peer.key()?;
    save(link, &peer).map(|()| peer)
}

/// `key` is that of the token, and `known` has this cluster's peers.
fn check_token(key: &Key, known: &[Peer], now: u64) -> Result<()> {
    let is_own =
        known.iter().any(|peer| !peer.is_paired() && peer.key().is_ok_and(|own| own.authority == key.authority));
    ensure_as!(InvalidInput, !is_own, "this cluster has issued the token; use it in the other cluster");
    ensure_as!(
        InvalidInput,
        now < key.facts.until,
        "the token has expired; create another with `pstorage mirror peer token`"
    );
    Ok(())
}

/// Returns the current record of a peer that has authenticated itself. Fails if it has been removed since.
pub(crate) fn confirm(link: &mut Link, known: &Peer) -> Result<Peer> {
    let current = select(link, Some(&known.name))?.into_iter().find(|peer| peer.key == known.key);
    current.context("the peer has been removed; pair the clusters again")
}

/// Returns the permanent key to the first holder of a token.
pub(crate) fn redeem(link: &mut Link, known: &Peer, addresses: Vec<String>) -> Result<String> {
    check_addresses(&addresses)?;
    lock(link, &known.name)?;
    let mut peer = Peer { addresses, ..confirm(link, known)? };
    let key = peer.claim()?;
    save(link, &peer).map(|()| key)
}

/// The existing mirrors continue, because a promoted mirror must be able to come back whatever the scope is. The observer gets a
/// warning about the copies outside a new scope.
pub fn set(link: &mut Link, name: &str, change: PeerChange, observer: &dyn Observer) -> Result<Peer> {
    change.volumes.map_or(Ok(()), check_patterns)?;
    change.addresses.map_or(Ok(()), check_addresses)?;
    lock(link, name)?;
    let mut peer = get(link, Some(name))?;
    peer.volumes = change.volumes.map_or(peer.volumes, Vec::from);
    peer.addresses = change.addresses.map_or(peer.addresses, Vec::from);
    if let Some(quota) = change.quota {
        peer.quota = check_quota(link, quota)?;
    }
    save(link, &peer)?;
    if change.volumes.is_some() {
        warn_of_copies_out_of_scope(link, &peer, observer)?;
    }
    Ok(peer)
}

fn warn_of_copies_out_of_scope(link: &mut Link, peer: &Peer, observer: &dyn Observer) -> Result<()> {
    for Status { name, mirror, .. } in store::Listing::read(&mut Leader::of(link)?)?.mirrors {
        let is_outside = |member: &String| !mirror::is_in_scope(&peer.volumes, mirror.name_of(member));
        if mirror.peer == peer.name && mirror.role == mirror::Role::Copy && mirror.all_members().any(is_outside) {
            observer.warn(&format!(
                "the peer continues to update mirror `{name}`, which has volumes outside the new scope; to end that, run `pstorage \
                 mirror remove {name}`"
            ));
        }
    }
    Ok(())
}

/// Revokes a peer, and stops its transfers. Returns its mirrors, which stay.
pub fn remove(link: &mut Link, name: &str) -> Result<Vec<String>> {
    if !lock(link, name)? {
        return Err(not_found(name));
    }
    Peer::delete(link, name)?;
    link.report(VolumeEvent::Mirror(MirrorEvent::PeerRemoved { peer: name.into() }));
    let mut mirrors = store::Listing::read(&mut Leader::of(link)?)?.mirrors;
    mirrors.retain(|status| status.mirror.peer == name);
    for status in &mirrors {
        store::find(link, &status.name)?.map_or(Ok(()), |ino| store::stop_transfer(link, ino))?;
    }
    Ok(mirrors.into_iter().map(|status| status.name).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{NOW, assert_refused, invitation, invitation_at};
    use ErrorKind::InvalidInput;

    fn texts(text: &str, count: usize) -> Vec<String> {
        vec![text.into(); count]
    }

    #[test]
    fn a_token_is_exchanged_once_for_a_permanent_key_of_the_same_pair() {
        let (mut peer, token) = invitation_at(NOW);
        assert_refused(peer.clone().paired(), InvalidInput, "peer `east` has not used its token yet");
        let own = peer.key().unwrap();
        let temporary = token.key().unwrap();
        let permanent = Key::parse(&peer.claim().unwrap()).unwrap();
        assert_refused(peer.claim(), ErrorKind::Other, "used already");
        assert!(peer.is_paired());

        // The role keeps the holder of a token from sending requests about mirrors.
        assert_eq!(
            [&own, &permanent, &temporary].map(|key| key.facts.role),
            [Role::Server, Role::Server, Role::Client]
        );
        assert_eq!(permanent.authority, own.authority);
        assert_eq!(temporary.authority, own.authority);
        assert!(!permanent.has_expired(NOW + 99 * 365 * 86_400));
        assert_ne!(invitation().0.key().unwrap().facts.cluster, own.facts.cluster);
    }

    #[test]
    fn a_token_works_for_a_day_and_only_in_another_cluster() {
        let (issuer, token) = invitation_at(NOW);
        let key = token.key().unwrap();
        check_token(&key, &[invitation().0], NOW + 86_399).unwrap();
        assert_refused(check_token(&key, &[], NOW + 86_400), InvalidInput, "has expired");
        assert_refused(check_token(&key, &[issuer], NOW), InvalidInput, "this cluster has issued the token");
    }

    #[test]
    fn a_peer_has_one_to_sixteen_addresses() {
        for (text, expected) in
            [("west-1", "west-1:2513"), ("192.0.2.1:99", "192.0.2.1:99"), ("fd00::1", "[fd00::1]:2513")]
        {
            assert_eq!(parse_address(text).unwrap().to_string(), expected);
            check_addresses(&texts(text, 16)).unwrap();
        }
        let message = parse_address("a b").unwrap_err().to_string();
        assert_eq!(message.matches("invalid address").count(), 1, "{message}");
        for count in [0, 17] {
            assert_refused(check_addresses(&texts("west", count)), InvalidInput, "1 to 16 addresses");
        }
        for text in ["", "192.0.2.777", "west:port", "west:65536", "http://west"] {
            assert_refused(
                check_addresses(&["west".into(), text.into()]),
                InvalidInput,
                &format!("invalid address `{text}`"),
            );
        }
    }

    #[test]
    fn a_scope_has_at_most_64_patterns_of_volume_names() {
        check_patterns(&[]).unwrap();
        check_patterns(&texts("vm-*.*", 64)).unwrap();
        for scope in [texts("v", 65), texts("", 1), texts("a/*", 1), texts("v?", 1), vec!["v".into(), "v@*".into()]] {
            assert_refused(check_patterns(&scope), InvalidInput, "invalid scope");
        }
    }

    #[test]
    fn the_name_of_a_peer_may_be_left_out_only_if_there_is_exactly_one() {
        let east = invitation().0;
        let both = vec![east.clone(), Peer { name: "west".into(), ..east.clone() }];
        assert_eq!(choose(vec![east], None).unwrap().name, "east");
        assert_eq!(choose(both.clone(), Some("west")).unwrap().name, "west");
        assert_refused(choose(both.clone(), Some("north")), ErrorKind::NotFound, "`north` does not exist");
        assert_refused(choose(both, None), InvalidInput, "choose one with --peer");
        assert_refused(choose(Vec::new(), None), InvalidInput, "has no mirror peer");
    }

    #[test]
    fn the_stored_form_is_unchanged() {
        let json = r#"{"addresses":["192.168.0.2:2513"],"volumes":["*"],"key":"k","unclaimed":null}"#;
        records::assert_stored_form::<Peer>("/.mirror-peers/west", "system.pstorage.mirror-peer", json);
        assert_eq!(Peer::decode("west", json.as_bytes()).unwrap().name, "west");
        let json = r#"{"addresses":[],"volumes":["*"],"quota":1024,"key":"k","unclaimed":null}"#;
        records::assert_stored_form::<Peer>("/.mirror-peers/west", "system.pstorage.mirror-peer", json);
    }

    #[test]
    fn a_peer_of_a_newer_release_is_unreadable() {
        let json = br#"{"addresses":[],"volumes":[],"key":"k","unclaimed":null,"later":1}"#;
        assert_refused(Peer::decode("west", json), ErrorKind::Unsupported, "cannot read mirror peer `west`");
    }
}
