//! Decides whether to admit a peer, based on its certificate, the trust policy and the node id it claims. Does no I/O.

use crate::identity::{Identity, Role};
use types::{ClusterId, Incarnation, NodeId};
use wire::trust::TrustPolicy;

/// Why a peer is refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refusal {
    /// The certificate is malformed or carries no pstorage identity.
    #[error("the peer's certificate is not a valid pstorage certificate")]
    Certificate,
    /// The certificate belongs to another cluster.
    #[error("the peer's certificate belongs to another cluster")]
    Cluster,
    /// The host's key was revoked.
    #[error("host {0} was revoked; run `auth login` there with the cluster password to readmit it")]
    Revoked(String),
    /// A host with a client-only key claims to be this server.
    #[error("host {0} identifies as {1}, but its key is for clients only")]
    ClientOnly(String, NodeId),
    /// A host with a client-only key claims to be a client of another host.
    #[error("host {0} cannot act as {1}, which runs on another host")]
    OtherHost(String, NodeId),
    /// The certificate predates the previous password.
    #[error(
        "the key of host {0} predates the last two password changes and may have been revoked; \
         run `auth login` there to get a new one"
    )]
    KeyTooOld(String),
    /// The TLS handshake failed. The text gives the cause and a remedy.
    #[error("{0}")]
    Handshake(String),
    /// The peer does not use TLS, although this host has a key.
    #[error(
        "the peer does not use encryption although this host has a key: it belongs to another cluster with the \
         same name, or is impersonating this one"
    )]
    Unencrypted,
    /// The peer refused this side, for this reason.
    #[error("{0}")]
    ByPeer(wire::trust::RejectReason),
    /// A sealed frame failed authentication: it was forged, modified or out of order.
    #[error("frame authentication failed: a frame was modified, replayed, dropped or reordered in transit")]
    FrameAuthentication,
}

/// Whether the host was revoked after its certificate was issued.
pub fn is_revoked(facts: &Identity, rules: &TrustPolicy) -> bool {
    rules.revoked.iter().any(|(host, number)| *host == facts.host && facts.number < *number)
}

/// Checks whether the holder of a validly signed certificate may connect.
pub fn admit(facts: &Identity, cluster: ClusterId, rules: &TrustPolicy) -> Result<(), Refusal> {
    if facts.cluster != cluster {
        return Err(Refusal::Cluster);
    }
    if is_revoked(facts, rules) {
        return Err(Refusal::Revoked(facts.host.clone()));
    }
    Ok(())
}

/// The number of random low bits in a client id. The remaining bits are a hash of the host name.
const RANDOM_BITS: u32 = 40;

/// Derives a client id from the host name and a random number, so that a host with a different client-only key cannot
/// claim it.
pub fn client_id(host: &str, random: Incarnation) -> Incarnation {
    let digest = crate::digest(host.as_bytes());
    let host_tag = u64::from_be_bytes([0, 0, 0, 0, 0, digest[0], digest[1], digest[2]]);
    Incarnation(host_tag << RANDOM_BITS | (random.0 & ((1 << RANDOM_BITS) - 1)).max(1))
}

/// Whether two client ids were derived from the same host name.
pub fn is_same_host(a: Incarnation, b: Incarnation) -> bool {
    a.0 >> RANDOM_BITS == b.0 >> RANDOM_BITS
}

/// Checks whether a host may act as, or report on, `node`. Hosts with server keys may act as any node.
pub fn authorize_node(facts: &Identity, node: NodeId) -> Result<(), Refusal> {
    match (facts.role, node) {
        (Role::Server, _) => Ok(()),
        (_, NodeId::Client(id)) if id == client_id(&facts.host, id) => Ok(()),
        (_, NodeId::Client(_)) => Err(Refusal::OtherHost(facts.host.clone(), node)),
        _ => Err(Refusal::ClientOnly(facts.host.clone(), node)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{CsId, Incarnation, MdsId};

    fn facts(role: Role, number: u64) -> Identity {
        Identity { cluster: ClusterId(1), host: "a".into(), role, number, until: 0 }
    }

    #[test]
    fn revoked_host_needs_a_newer_certificate() {
        let rules =
            TrustPolicy { number: 9, revoked: vec![("a".into(), 5), ("b".into(), 9)], ..TrustPolicy::default() };
        assert_eq!(admit(&facts(Role::Server, 4), ClusterId(1), &rules), Err(Refusal::Revoked("a".into())));
        assert_eq!(admit(&facts(Role::Server, 5), ClusterId(1), &rules), Ok(()));
        assert_eq!(admit(&facts(Role::Server, 5), ClusterId(2), &rules), Err(Refusal::Cluster));
    }

    #[test]
    fn client_only_host_can_act_only_as_its_own_clients() {
        let client = NodeId::Client(client_id("a", Incarnation(u64::MAX)));
        for node in [NodeId::Mds(MdsId(1)), NodeId::Cs(CsId(1025)), client] {
            assert!(authorize_node(&facts(Role::Server, 1), node).is_ok());
            assert_eq!(authorize_node(&facts(Role::Client, 1), node).is_ok(), node == client);
        }
        let others = NodeId::Client(client_id("b", Incarnation(3)));
        assert_eq!(authorize_node(&facts(Role::Client, 1), others), Err(Refusal::OtherHost("a".into(), others)));
        assert!(client_id("a", Incarnation(1 << 50)).is_some());
    }
}
