//! Tests the merging of the cluster's list with the copies of hosts that are outdated in different ways.

use super::*;

fn password(authority: &str, trust_version: u64) -> PasswordId {
    PasswordId { cluster: "c".into(), authority: authority.into(), trust_version }
}

fn empty() -> TokenList {
    TokenList::new(Some(&password("first", 1)))
}

fn token(name: &str, secret: &str, origin: Origin) -> WebToken {
    let (sha256, is_local) = (crate::tokens::hash(secret), origin != Origin::Cluster);
    WebToken {
        name: name.into(),
        created: 100,
        expires: None,
        sha256,
        scope: None,
        role: None,
        host: "h".into(),
        origin,
        is_local,
    }
}

/// A host whose file of release 0.3 has one token.
fn upgraded_host(name: &str, secret: &str) -> TokenList {
    let mut copy = empty();
    copy.add_local([token(name, secret, Origin::OldFile)]);
    copy
}

/// Returns the names of the tokens, on which the host and the cluster must then agree.
fn synchronise(cluster: &mut TokenList, copy: &mut TokenList) -> Vec<String> {
    cluster.merge(copy);
    copy.refresh(cluster);
    assert_eq!(cluster.tokens, copy.tokens);
    cluster.changes.clear();
    cluster.tokens.iter().map(|token| token.name.clone()).collect()
}

/// Creates and revokes more tokens than the list remembers.
fn churn(cluster: &mut TokenList) {
    for n in 0..=RECENT_REVOCATIONS_MAX {
        cluster.add(token("job", &n.to_string(), Origin::Cluster)).unwrap();
        cluster.revoke("job").unwrap();
        cluster.changes.clear();
    }
}

#[test]
fn no_outdated_host_brings_a_revoked_token_back() {
    let (mut cluster, mut first, mut second) = (empty(), upgraded_host("old", "a"), upgraded_host("old", "b"));
    cluster.add(token("new", "c", Origin::Cluster)).unwrap();
    first.add(token("offline", "d", Origin::Host)).unwrap();
    let interrupted = first.clone();
    synchronise(&mut cluster, &mut first);
    assert_eq!(synchronise(&mut cluster, &mut second), ["new", "old", "offline", "old"]);
    assert_eq!(cluster.revoke("old").unwrap().len(), 2);
    cluster.revoke("new").and_then(|_| cluster.revoke("offline")).unwrap();
    churn(&mut cluster);
    assert_eq!(cluster.revoked.len(), RECENT_REVOCATIONS_MAX + 3);
    for mut copy in [first, second, interrupted, upgraded_host("old", "never imported")] {
        assert!(synchronise(&mut cluster, &mut copy).is_empty());
    }
    cluster.add(token("old", "e", Origin::Cluster)).unwrap();
    assert_eq!(synchronise(&mut cluster, &mut upgraded_host("other", "f")), ["old", "other"]);
}

#[test]
fn a_password_change_ends_every_token_of_every_host() {
    let (mut cluster, mut stale, later) = (empty(), upgraded_host("old", "a"), password("second", 5));
    cluster.add(token("new", "b", Origin::Cluster)).unwrap();
    stale.add(token("offline", "c", Origin::Host)).unwrap();
    cluster.follow_password(Some(&password("first", 4)));
    assert_eq!(cluster.tokens.len(), 1, "a renewed key has the same password");
    cluster.follow_password(Some(&later));
    assert_eq!(cluster.changes, ["web token `new` was ended by the password change"]);
    cluster.add(token("after", "d", Origin::Cluster)).unwrap();
    cluster.follow_password(Some(&password("first", 4)));
    // This host got its new key before it was upgraded.
    let mut late = TokenList::new(Some(&later));
    late.add_local([token("old", "e", Origin::OldFile)]);
    for mut copy in [stale, late] {
        assert_eq!(synchronise(&mut cluster, &mut copy), ["after"]);
    }
}

#[test]
fn hosts_pass_on_revocations_that_the_cluster_lacks() {
    let (mut cluster, mut copy) = (empty(), upgraded_host("old", "a"));
    cluster.add(token("restored", "b", Origin::Cluster)).unwrap();
    cluster.add(token("outage", "c", Origin::Cluster)).unwrap();
    let mut backup = cluster.clone();
    copy.revoke("old").and_then(|_| cluster.revoke("restored")).unwrap();
    assert_eq!(synchronise(&mut cluster, &mut copy), ["outage"]);
    copy.revoke("outage").unwrap();
    assert!(synchronise(&mut backup, &mut copy).is_empty());
    assert!(synchronise(&mut backup, &mut upgraded_host("old", "a")).is_empty());
}

#[test]
fn an_expired_token_frees_its_name_and_is_forgotten_later() {
    let mut list = empty();
    let created_at = |name, created: u64| WebToken {
        created,
        expires: Some(created + 10),
        ..token(name, &created.to_string(), Origin::Cluster)
    };
    list.add(created_at("a", 100)).unwrap();
    assert_eq!(list.add(created_at("a", 109)), Err(Refusal::Exists("a".into())));
    list.add(created_at("a", 110)).and_then(|()| list.add(created_at("b", 119 + RETENTION_SECONDS))).unwrap();
    assert_eq!(list.tokens.len(), 2);
    list.add(created_at("c", 120 + RETENTION_SECONDS)).unwrap();
    assert_eq!(Vec::from_iter(list.tokens.iter().map(|token| &*token.name)), ["b", "c"]);
}

#[test]
fn a_full_list_leaves_tokens_on_their_host_and_can_still_revoke() {
    let (mut cluster, long) = (empty(), |n: usize| format!("{n:064}"));
    let refusal = (0..).find_map(|n| {
        cluster.add(token(&long(n), &long(n), Origin::Cluster)).err().or_else(|| {
            cluster.changes.clear();
            None
        })
    });
    assert!(refusal == Some(Refusal::Full) && cluster.tokens.len() > 200);
    let mut copy = upgraded_host(&long(9999), "a");
    cluster.merge(&copy);
    copy.refresh(&cluster);
    assert_eq!(copy.tokens.iter().filter(|token| token.is_local).count(), 1);
    cluster.revoke(&long(0)).unwrap();
    assert!(serde_json::to_vec(&cluster).unwrap().len() < wire::names::XATTR_VALUE_MAX);
}
