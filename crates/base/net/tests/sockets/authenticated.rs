//! Tests connections in a cluster with a password: which peers are admitted, and what a man in the middle can do.

use crate::loops::*;
use net::{BlockingConnection, ConnectionError, Loop};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use trust::admission::client_id;
use trust::enrol::{EnrolError, enrol};
use trust::password::Record;
use trust::{Authority, AuthorityState, Identity, Key, ReplicatedTrust, Role, TrustManager};
use types::{Incarnation, MdsId, NodeId};
use wire::hello::Security;
use wire::trust::RejectReason;
use wire::{Msg, TrustMsg};

const TIMEOUT: Duration = Duration::from_secs(30);
const MDS: NodeId = NodeId::Mds(MdsId(1));

fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

/// The replicated trust state of a test cluster.
#[derive(Clone)]
struct State(ReplicatedTrust);
impl State {
    fn new() -> State {
        // Computed once, because password hashing is deliberately slow.
        static RECORD: OnceLock<Vec<u8>> = OnceLock::new();
        let password = RECORD.get_or_init(|| Record::new(b"secret").unwrap().encode()).clone();
        let authority = Authority::generate(CLUSTER).unwrap().encode();
        State(ReplicatedTrust { number: 1, since: 1, authority, password, ..ReplicatedTrust::default() })
    }
    /// The state while a password change is in progress.
    fn with_new_password(&self) -> State {
        let (now, number) = (&self.0, self.0.number + 1);
        let (before_since, before) = (now.since, Some(now.authority.clone()));
        State(ReplicatedTrust {
            number,
            since: number,
            before_since,
            before,
            revoked: now.revoked.clone(),
            ..State::new().0
        })
    }
    /// The state after the password change has finished.
    fn with_change_finished(&self) -> State {
        State(ReplicatedTrust { number: self.0.number + 1, before: None, ..self.0.clone() })
    }
    fn with_revoked(&self, host: &str) -> State {
        let number = self.0.number + 1;
        State(ReplicatedTrust { number, revoked: vec![(host.into(), number)], ..self.0.clone() })
    }
    fn authority_state(&self) -> AuthorityState {
        AuthorityState::new(self.0.clone()).unwrap()
    }
    fn key_until(&self, host: &str, role: Role, until: u64) -> Key {
        let facts = Identity { cluster: CLUSTER, host: host.into(), role, number: 0, until: 0 };
        // `own_key` takes the signing time, and the certificate is valid for a year from then.
        self.authority_state().issue_own_key(facts, until - trust::manager::CERT_LIFETIME_SECS).unwrap()
    }
    fn key(&self, host: &str, role: Role) -> Key {
        self.key_until(host, role, unix_seconds() + trust::manager::CERT_LIFETIME_SECS)
    }
    /// The authentication state of a metadata server.
    fn keeper(&self) -> TrustManager {
        let mut k = keeper(self.key("mds-host", Role::Server));
        k.set_authority_state(self.authority_state(), unix_seconds()).unwrap();
        k
    }
}
fn keeper(key: Key) -> TrustManager {
    TrustManager::new(key, Box::new(|_: &Key| {})).unwrap()
}

/// A metadata server whose loop the test drives.
fn mds(state: &State) -> (Loop<Collector>, SocketAddr, Lines) {
    let (mut c, lines) = config(hello(MDS, 1));
    c.listen = vec!["127.0.0.1:0".parse().unwrap()];
    c.trust = Some(state.keeper());
    let it = Loop::new(Collector::new(MDS), c).unwrap();
    let at = it.local_addrs()[0];
    (it, at, lines)
}
fn peer_of(me: NodeId, key: Option<TrustManager>, at: SocketAddr) -> (Loop<Collector>, Lines) {
    let (mut c, lines) = config(hello(me, 7));
    c.addresses = vec![(MDS, at.to_string())];
    c.trust = key;
    (Loop::new(Collector::new(me), c).unwrap(), lines)
}
fn until_both(
    a: &mut Loop<Collector>,
    b: &mut Loop<Collector>,
    what: &str,
    mut done: impl FnMut(&mut Loop<Collector>, &mut Loop<Collector>) -> bool,
) {
    let end = Instant::now() + TIMEOUT;
    while !done(a, b) {
        assert!(Instant::now() < end, "timed out waiting for: {what}");
        a.turn(Some(Duration::from_millis(2))).unwrap();
        b.turn(Some(Duration::from_millis(2))).unwrap();
    }
}
/// Asserts that the peer is refused, with `there` in the server's log and `here` in the peer's.
fn assert_refused(state: &State, me: NodeId, key: Option<Key>, there: &str, here: &str) {
    let (mut server, at, lines) = mds(state);
    let (mut it, own) = peer_of(me, key.map(keeper), at);
    send(&mut it, MDS, small(1));
    until_both(&mut server, &mut it, there, |_, _| has_line(&lines, there) && has_line(&own, here));
    assert_eq!(server.node().got.len(), 0, "no message may reach the node");
    let notices = server.notices();
    assert!(notices.iter().any(|n| n.starts_with("127.0.0.1: refused: ")), "{notices:?}");
}

#[test]
fn only_peers_with_a_valid_key_are_admitted() {
    let state = State::new();
    let server = Server::start(Echo { id: MDS, aligned: true }, hello(MDS, 1), |c| c.trust = Some(state.keeper()));
    let (mut it, _) = peer_of(cs(1025), Some(keeper(state.key("a", Role::Server))), server.addr);
    for n in 0..20 {
        send(&mut it, MDS, big(n, n as usize * 16 + 1));
    }
    until(&mut it, "answers", |it| it.node().messages() == 20);
    for (n, i) in it.node().got.iter().enumerate() {
        let host::node::Input::Message(MDS, m) = i else { panic!("{i:?}") };
        assert!(*m == big(n as u64, n * 16 + 1));
    }
    assert_eq!(it.node().resets(), 0);
    server.stop();

    let other = State::new();
    let theirs = other.key("a", Role::Server);
    assert_refused(&state, cs(1025), Some(theirs), "does not trust the authority", "signed by another authority");
    let late = state.key_until("a", Role::Server, unix_seconds() - 10);
    assert_refused(&state, cs(1025), Some(late), "certificate has expired", "certificate has expired");
    assert_refused(
        &state,
        cs(1025),
        Some(state.key("a", Role::Client)),
        "key is for clients only",
        "closed by the peer",
    );
    assert_refused(&state, cs(1025), None, "closed by the peer before its Hello", "uses Sealed");
    let key = state.key("a", Role::Server);
    assert_refused(&state.with_revoked("a"), cs(1025), Some(key), "host a was revoked", "was revoked");
}

#[test]
fn client_only_key_cannot_administer_or_act_as_a_server() {
    use types::SessionId;
    let state = State::new();
    let (mut server, at, lines) = mds(&state);
    let incarnation = client_id("a", Incarnation(5));
    let (mut it, _) = peer_of(NodeId::Client(incarnation), Some(keeper(state.key("a", Role::Client))), at);
    let session = SessionId(1);
    let ask =
        |op| Msg::ToMds(wire::ToMds::Meta { session, incarnation, slot: 0, seq: 1, op, want: wire::LeaseKind::None });
    send(&mut it, MDS, ask(wire::names::MetaOp::Statfs));
    until_both(&mut server, &mut it, "a request", |s, _| s.node().messages() == 1);
    send(&mut it, MDS, ask(wire::names::MetaOp::Revoke { host: "b".into() }));
    until_both(&mut server, &mut it, "end", |_, it| it.node().resets() == 1);
    assert!(has_line(&lines, "administrative request") && server.node().messages() == 1);

    let (mut c, _) = config(hello(MDS, 1));
    c.listen = vec!["127.0.0.1:0".parse().unwrap()];
    c.trust = Some(keeper(state.key("a", Role::Client)));
    let mut false_one = Loop::new(Collector::new(MDS), c).unwrap();
    let at = false_one.local_addrs()[0];
    let (mut it, own) = peer_of(cs(1025), Some(keeper(state.key("b", Role::Server))), at);
    send(&mut it, MDS, small(1));
    until_both(&mut false_one, &mut it, "refusal", |_, _| {
        has_line(&own, "acts as a server, but its key is for clients only")
    });
}

#[test]
fn a_connection_in_shared_memory_keeps_the_rights_of_its_key() {
    let (state, me) = (State::new(), NodeId::Client(client_id("guest", Incarnation(1))));
    let start = |node, key: Key, change: &dyn Fn(&mut net::LoopConfig)| {
        let (mut c, lines) = config(hello(node, 1));
        c.trust = Some(keeper(key));
        change(&mut c);
        (Loop::new(Collector::new(node), c).unwrap(), lines)
    };
    let (mut server, lines) =
        start(cs(1025), state.key("host", Role::Server), &|c| c.listen = vec!["127.0.0.1:0".parse().unwrap()]);
    let at = server.local_addrs()[0].to_string();
    let (mut it, _) = start(me, state.key("guest", Role::Client), &|c| c.addresses = vec![(cs(1025), at.clone())]);
    send(&mut it, cs(1025), read(1, 1));
    until_both(&mut server, &mut it, "the request", |server, _| server.node().messages() == 1);
    assert_eq!((server.shared_memory_connections(), it.shared_memory_connections()), (1, 1));
    // Only servers exchange the data of replicas.
    send(&mut it, cs(1025), big(2, 1));
    until_both(&mut server, &mut it, "the refusal", |_, it| it.node().resets() == 1);
    assert!(has_line(&lines, "whose key is for clients only") && server.node().messages() == 1);
}

#[test]
fn password_change_renews_keys_and_revocation_disconnects() {
    let state = State::new();
    let (mut server, at, lines) = mds(&state);
    let old = state.key("a", Role::Server);
    let saved = Arc::new(Mutex::new(None));
    let sink = saved.clone();
    let save = Box::new(move |k: &Key| *sink.lock().unwrap() = Some(k.clone()));
    let (mut it, _) = peer_of(cs(1025), Some(TrustManager::new(old.clone(), save).unwrap()), at);
    send(&mut it, MDS, small(1));
    until_both(&mut server, &mut it, "message", |s, _| s.node().messages() == 1);

    // A password change creates a new authority. Old keys stay valid until every host has a new one.
    let next = state.with_new_password();
    server.set_authority_state(next.authority_state());
    until_both(&mut server, &mut it, "new key", |_, it| it.key().is_some_and(|k| k.facts.number == 2));
    until_both(&mut server, &mut it, "all have new keys", |s, _| s.all_have_new_keys(&[]));
    assert!(!server.all_have_new_keys(&[MdsId(2)]), "metadata server 2 has not reported a key");
    let (mut away, _) = peer_of(cs(1028), Some(keeper(old.clone())), at);
    send(&mut away, MDS, small(9));
    until_both(&mut server, &mut away, "back in time", |s, it| {
        s.node().messages() == 2 && it.key().is_some_and(|k| k.facts.number == 2)
    });
    let next = next.with_change_finished();
    server.set_authority_state(next.authority_state());
    let new = saved.lock().unwrap().clone().unwrap();
    assert_eq!((new.facts.host.as_str(), new.facts.role), ("a", Role::Server));
    send(&mut it, MDS, small(2));
    until_both(&mut server, &mut it, "the same connection", |s, it| {
        s.node().messages() == 3 && it.node().resets() == 0
    });
    let (mut late, own) = peer_of(cs(1026), Some(keeper(old)), at);
    send(&mut late, MDS, small(3));
    until_both(&mut server, &mut late, "the old key", |_, _| has_line(&own, "signed by another authority"));
    let (mut fresh, _) = peer_of(cs(1027), Some(keeper(new)), at);
    send(&mut fresh, MDS, small(4));
    until_both(&mut server, &mut fresh, "the new key", |s, _| s.node().messages() == 4);

    server.set_authority_state(next.with_revoked("a").authority_state());
    until_both(&mut server, &mut it, "end", |_, it| it.node().resets() == 1);
    assert!(has_line(&lines, "cs1025 at") && has_line(&lines, "host a was revoked"));
}

/// Whether the second metadata server can connect to the first.
fn can_connect(first: TrustManager, second: TrustManager) -> bool {
    let other = NodeId::Mds(MdsId(2));
    let (mut c, _) = config(hello(MDS, 1));
    c.listen = vec!["127.0.0.1:0".parse().unwrap()];
    c.trust = Some(first);
    let mut one = Loop::new(Collector::new(MDS), c).unwrap();
    let (mut two, own) = peer_of(other, Some(second), one.local_addrs()[0]);
    send(&mut two, MDS, small(1));
    let refused = "signed by another authority";
    until_both(&mut one, &mut two, "a message or a refusal", |one, _| {
        one.node().messages() == 1 || has_line(&own, refused)
    });
    one.node().messages() == 1
}

/// Wherever a leader fails during a password change, the remaining servers can still connect to each other. This holds
/// if only one has applied the change, and if one has restarted and does not yet know that the change was committed.
#[test]
fn metadata_servers_connect_during_a_password_change() {
    let before = State::new();
    let changed = before.with_new_password();
    let after = changed.with_change_finished();
    let at = |key: Key, state: &State| {
        let mut k = keeper(key);
        k.set_authority_state(state.authority_state(), unix_seconds()).unwrap();
        k
    };
    let old = || at(before.key("b", Role::Server), &before);
    let new = || at(before.key("a", Role::Server), &changed);
    let again = || at(changed.key("a", Role::Server), &before);
    let ended = || at(changed.key("a", Role::Server), &after);
    assert!(new().changing() && again().is_behind() && !ended().changing());
    for (what, one, two) in [
        ("old and new", old(), new()),
        ("new and old", new(), old()),
        ("old and started again", old(), again()),
        ("started again and old", again(), old()),
        ("started again and new", again(), new()),
        ("ended and new", ended(), new()),
        ("new and ended", new(), ended()),
        ("started again and ended", again(), ended()),
        ("ended and started again", ended(), again()),
    ] {
        assert!(can_connect(one, two), "{what}");
    }
    // Once the change has finished, old keys are invalid. A server that was offline that long must log in with the
    // password.
    assert!(!can_connect(ended(), old()) && !can_connect(old(), ended()));
}

#[test]
fn key_older_than_two_password_changes_is_not_renewed() {
    let state = State::new();
    let (mut server, at, lines) = mds(&state);
    let (mut it, _) = peer_of(cs(1025), Some(keeper(state.key("a", Role::Server))), at);
    send(&mut it, MDS, small(1));
    until_both(&mut server, &mut it, "message", |s, _| s.node().messages() == 1);
    // The server learns at once of the revocation of host a and of two password changes, after which the revocation
    // list no longer names the host.
    let mut late = state.with_revoked("a").with_new_password().with_change_finished().with_new_password();
    late.0.revoked.clear();
    server.set_authority_state(late.authority_state());
    until_both(&mut server, &mut it, "end", |_, it| it.node().resets() == 1);
    assert!(has_line(&lines, "predates the last two password changes"));
    assert!(it.key().unwrap().facts.number == 1, "no new key");

    // A host that stays connected gets a new key at each change, over each of its connections.
    let (mut server, at, _) = mds(&state);
    let (mut it, _) = peer_of(cs(1025), Some(keeper(state.key("a", Role::Server))), at);
    send(&mut it, MDS, small(1));
    let mut now = state;
    for _ in 0..3 {
        now = now.with_new_password();
        server.set_authority_state(now.authority_state());
        let number = now.0.number;
        until_both(&mut server, &mut it, "new key", |s, it| {
            it.key().is_some_and(|k| k.facts.number == number) && s.all_have_new_keys(&[])
        });
        // Simulate a key that arrived over another connection. This connection must still learn of the new key.
        let known = now.key("a", Role::Server);
        it.offer_key(known);
        now = now.with_change_finished();
        server.set_authority_state(now.authority_state());
    }
    assert_eq!(it.node().resets(), 0);
}

#[test]
fn client_only_host_cannot_impersonate_other_hosts() {
    use wire::ToMds;
    let state = State::new();
    let (mut server, at, lines) = mds(&state);
    let of = |host: &str| NodeId::Client(client_id(host, Incarnation(7)));
    let (mut honest, _) = peer_of(of("a"), Some(keeper(state.key("a", Role::Client))), at);
    send(&mut honest, MDS, small(1));
    until_both(&mut server, &mut honest, "message", |s, _| s.node().messages() == 1);
    let (mut thief, _) = peer_of(of("a"), Some(keeper(state.key("b", Role::Client))), at);
    send(&mut thief, MDS, small(2));
    until_both(&mut server, &mut thief, "refusal", |_, _| has_line(&lines, "host b cannot act as"));
    // Nor can it report the exit of another host's client.
    let (mut thief, _) = peer_of(of("b"), Some(keeper(state.key("b", Role::Client))), at);
    let death = |node| Msg::ToMds(ToMds::Death { node, incarnation: Incarnation(7) });
    send(&mut thief, MDS, death(of("b")));
    until_both(&mut server, &mut thief, "its own", |s, _| s.node().messages() == 2);
    send(&mut thief, MDS, death(of("a")));
    until_both(&mut server, &mut thief, "end", |_, it| it.node().resets() == 1);
    assert!(has_line(&lines, "which runs on another host"));
    assert_eq!((server.node().messages(), honest.node().resets()), (2, 0));
}

#[test]
fn unauthenticated_peer_learns_name_and_id_and_can_log_in() {
    let state = State::new();
    let server = Server::start(Echo { id: MDS, aligned: true }, hello(MDS, 1), |c| c.trust = Some(state.keeper()));
    let ask = |password: &[u8]| -> Result<Key, Box<dyn std::error::Error>> {
        let mut line = BlockingConnection::open(server.addr, TIMEOUT, None)?;
        line.send(&Msg::Hello(Box::new(hello(client(9), 9))))?;
        let Msg::Hello(h) = line.receive()? else { panic!("no Hello") };
        assert_eq!((h.cluster, h.name.as_str(), h.security), (CLUSTER, NAME, Security::Sealed));
        assert_eq!((h.node, h.location.as_str()), (client(0), ""), "nothing else may be disclosed");
        enrol(h.cluster, password, "new-host", Role::Client, |m| {
            line.send(&Msg::Trust(m))?;
            match line.receive()? {
                Msg::Trust(m) => Ok(m),
                other => panic!("{other:?}"),
            }
        })
    };
    let key = ask(b"secret").unwrap();
    assert_eq!((key.facts.host.as_str(), key.facts.role), ("new-host", Role::Client));
    let me = NodeId::Client(client_id("new-host", Incarnation(5)));
    let (mut it, _) = peer_of(me, Some(keeper(key)), server.addr);
    send(&mut it, MDS, small(1));
    until(&mut it, "answer", |it| it.node().messages() == 1);
    let wrong = ask(b"guess").unwrap_err();
    assert!(matches!(wrong.downcast_ref(), Some(EnrolError::Password(_))), "{wrong}");
    let mut line = BlockingConnection::open(server.addr, TIMEOUT, None).unwrap();
    let mut guesses = 1;
    loop {
        line.send(&Msg::Trust(TrustMsg::Login(vec![]))).unwrap();
        match line.receive().unwrap() {
            Msg::Trust(TrustMsg::Refused(RejectReason::Password)) => guesses += 1,
            Msg::Trust(TrustMsg::Refused(RejectReason::RateLimited(_))) => break,
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(guesses, 6);
    // A message for the node from an unauthenticated peer closes the connection.
    let mut line = BlockingConnection::open(server.addr, TIMEOUT, None).unwrap();
    line.send(&small(1)).unwrap();
    assert!(matches!(line.receive(), Err(ConnectionError::Io(_))));
    server.stop();
}

#[test]
fn cluster_without_a_password_refuses_handshakes() {
    let state = State::new();
    let server = Server::start(Echo { id: MDS, aligned: false }, hello(MDS, 1), |_| {});
    assert!(BlockingConnection::open(server.addr, TIMEOUT, Some(&keeper(state.key("a", Role::Server)))).is_err());
    let mut line = BlockingConnection::open(server.addr, TIMEOUT, None).unwrap();
    line.send(&Msg::Hello(Box::new(hello(client(9), 9)))).unwrap();
    line.send(&Msg::Trust(TrustMsg::Login(vec![]))).unwrap();
    assert!(matches!(line.receive(), Ok(Msg::Hello(_))) && line.receive().is_err());
    assert!(has_line(&server.lines, "this cluster has no password"));
    server.stop();
}

#[test]
fn half_open_connections_do_not_lock_out_other_hosts() {
    let state = State::new();
    let server = Server::start(Echo { id: MDS, aligned: true }, hello(MDS, 1), |c| c.trust = Some(state.keeper()));
    let mut crowd = vec![];
    for n in 0..1000u32 {
        let mut s = TcpStream::connect(server.addr).unwrap();
        // Send nothing, the start of a TLS record, or noise.
        let part = &[vec![], vec![22, 3, 1, 2, 0, 1], n.to_le_bytes().to_vec()][n as usize % 3];
        s.write_all(part).unwrap();
        crowd.push(s);
    }
    let (mut it, _) = peer_of(cs(1025), Some(keeper(state.key("a", Role::Server))), server.addr);
    send(&mut it, MDS, small(1));
    until(&mut it, "answer", |it| it.node().messages() == 1);
    crowd[0].set_read_timeout(Some(TIMEOUT)).unwrap();
    assert!(!matches!(crowd[0].read(&mut [0; 9]), Ok(1..)), "the oldest connection must be closed");
    server.stop();
}

/// Starts a proxy to `to` that corrupts the client's byte at offset `at`. Returns its address and all the bytes it has
/// seen.
fn start_tampering_proxy(to: SocketAddr, at: usize) -> (SocketAddr, Arc<Mutex<Vec<u8>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (addr, seen) = (listener.local_addr().unwrap(), Arc::new(Mutex::new(vec![])));
    let all = seen.clone();
    std::thread::spawn(move || {
        while let Ok((mut from, _)) = listener.accept() {
            let Ok(mut to) = TcpStream::connect(to) else { return };
            let (mut back, mut home) = (to.try_clone().unwrap(), from.try_clone().unwrap());
            let answers = all.clone();
            std::thread::spawn(move || {
                let mut buf = [0; 4096];
                while let Ok(n @ 1..) = back.read(&mut buf) {
                    answers.lock().unwrap().extend(&buf[..n]);
                    if home.write_all(&buf[..n]).is_err() {
                        return;
                    }
                }
                let _ = home.shutdown(std::net::Shutdown::Both);
            });
            let (mut buf, mut done) = ([0; 4096], 0);
            while let Ok(n @ 1..) = from.read(&mut buf) {
                if (done..done + n).contains(&at) {
                    buf[at - done] ^= 0x10;
                }
                done += n;
                all.lock().unwrap().extend(&buf[..n]);
                if to.write_all(&buf[..n]).is_err() {
                    break;
                }
            }
            let _ = to.shutdown(std::net::Shutdown::Both);
        }
    });
    (addr, seen)
}

#[test]
fn man_in_the_middle_cannot_read_or_modify_traffic() {
    let state = State::new();
    let server = Server::start(Echo { id: MDS, aligned: true }, hello(MDS, 1), |c| c.trust = Some(state.keeper()));
    // First corrupt nothing, then the handshake, a `Hello`, and the header, payload and tags of frames.
    for at in [usize::MAX, 30, 60, 400, 1200, 1500, 2500, 9000, 20_000] {
        let (addr, seen) = start_tampering_proxy(server.addr, at);
        let (mut it, _) = peer_of(cs(1025), Some(keeper(state.key("a", Role::Server))), addr);
        (0..5).for_each(|n| send(&mut it, MDS, big(n, 2)));
        until(&mut it, "answers or an end", |it| it.node().messages() == 5 || it.node().resets() > 0);
        assert_eq!(it.node().messages() == 5, at == usize::MAX, "a change at {at}");
        for (n, i) in it.node().got.iter().filter(|i| matches!(i, host::node::Input::Message(..))).enumerate() {
            assert!(matches!(i, host::node::Input::Message(_, m) if *m == big(n as u64, 2)));
        }
        let seen = seen.lock().unwrap();
        let readable = |what: &[u8]| seen.windows(what.len()).any(|w| w == what);
        assert!(
            !readable(&[31; 16]) && !readable(NAME.as_bytes()),
            "the payload or the cluster name was sent in plaintext"
        );
    }
    server.stop();
}

#[test]
fn io_threads_keep_the_messages_of_each_peer_in_order() {
    const MESSAGES: u64 = 12;
    let state = State::new();
    let (mut server, at, _) = mds(&state);
    server.set_io_threads(2);
    let mut peers: Vec<_> = (1..=3)
        .map(|n| peer_of(NodeId::Mds(MdsId(1 + n)), Some(keeper(state.key("peer", Role::Server))), at).0)
        .collect();
    let ids: Vec<NodeId> = peers.iter().map(|peer| peer.node().id).collect();
    let message = |n: u64| if n.is_multiple_of(3) { small(n) } else { big(n, 40 * n as usize) };
    let assert_complete = |receiver: &Loop<Collector>, sender: NodeId| {
        let received = receiver.node().got.iter().filter_map(|input| match input {
            host::node::Input::Message(from, msg) if *from == sender => Some(msg.clone()),
            _ => None,
        });
        assert!(received.eq((0..MESSAGES).map(message)), "the messages from {sender} differ");
    };
    let end = Instant::now() + TIMEOUT;
    let turn_all = |server: &mut Loop<Collector>, peers: &mut [Loop<Collector>]| {
        assert!(Instant::now() < end, "timed out");
        peers.iter_mut().chain([server]).for_each(|it| it.turn(Some(Duration::from_millis(1))).unwrap());
    };

    peers.iter_mut().for_each(|peer| (0..MESSAGES).for_each(|n| send(peer, MDS, message(n))));
    while server.node().messages() < 3 * MESSAGES as usize {
        turn_all(&mut server, &mut peers);
    }
    ids.iter().for_each(|id| assert_complete(&server, *id));
    let receiving_rounds = server.stats().parallel_rounds;

    ids.iter().for_each(|id| (0..MESSAGES).for_each(|n| send(&mut server, *id, message(n))));
    while peers.iter().any(|peer| peer.node().messages() < MESSAGES as usize) {
        turn_all(&mut server, &mut peers);
    }
    peers.iter().for_each(|peer| assert_complete(peer, MDS));
    assert!(receiving_rounds > 0 && server.stats().parallel_rounds > receiving_rounds, "{:?}", server.stats());

    // The end of a connection is reported once, whichever thread finds it.
    peers.clear();
    until(&mut server, "three resets", |server| server.node().resets() == 3);
}
