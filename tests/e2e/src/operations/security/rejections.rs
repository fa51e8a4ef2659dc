//! Checks that unauthorized peers and tampered traffic are rejected and recorded in the event log.

use super::connection_flood;
use super::fixture::{Fixture, NAME, PASSWORD, credentials, make_key, unix_time};
use super::mitm::{self, Tampering};
use anyhow::{Context, Result, anyhow, bail, ensure};
use net::{BlockingConnection, ConnectionError};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::hosts::{BRIDGE_ADDRESS, address};
use trust::manager::CERT_LIFETIME_SECS;
use trust::{Authority, Key, ReplicatedTrust, Role};
use types::{CsId, MdsId, NodeId};
use wire::Msg;
use wire::hello::Security;

const TIMEOUT: Duration = Duration::from_secs(30);
/// A host that is admitted and later revoked, and one that is never admitted. Host 1 runs the servers.
const MEMBER: usize = 2;
const STRANGER: usize = 3;
const HINT: &str = "`pstorage -c guarded auth login`";

pub(super) fn run(fx: &mut Fixture, a: &Arguments) -> Result<String> {
    fx.init_cluster(&[])?;
    fx.make_cs(1, "cs")?;
    fx.wait_for_servers(1, 1, 1)?;
    let initial = fx.initial_secrets()?;
    let mut refused = test_unauthenticated_hosts(fx)?;
    refused += test_certificates(fx, &initial)?;
    refused += test_tampering(fx, &initial)?;
    refused += test_old_keys(fx)?;
    let flood = connection_flood::run(fx, a.seed)?;
    let events = fx.events(1)?;
    ensure!(events.len() < 200, "the rejections produced too many events: {}", events.len());
    Ok(format!("{refused} kinds of rejection, each logged as an event; {flood}"))
}

/// Tests hosts that have not authenticated with the password.
fn test_unauthenticated_hosts(fx: &mut Fixture) -> Result<usize> {
    let repo = |fx: &mut Fixture, what: &str| fx.repo(STRANGER, what).display().to_string();
    let (mds, cs, at) = (repo(fx, "mds"), repo(fx, "cs"), address(STRANGER).to_string());
    fx.expect_rejection(STRANGER, &["make-mds", "-a", &at, "-r", &mds], &[HINT])?;
    fx.expect_rejection(STRANGER, &["make-cs", "-r", &cs], &[HINT])?;
    fx.hosts.host(STRANGER).run_ok(&["mkdir", "-p", "/mnt/m"], TIMEOUT)?;
    fx.expect_rejection(STRANGER, &["mount", "/mnt/m"], &[HINT])?;
    fx.expect_rejection(STRANGER, &["fs", "ls", "/"], &[HINT])?;
    fx.expect_rejection_with_input(STRANGER, &["auth-node", "-P"], "no password", &["wrong password"])?;
    fx.wait_for_event_texts(
        1,
        &["192.168.0.3: refused: wrong password", "192.168.0.3: refused: the peer has no key for this cluster"],
    )?;
    Ok(5)
}

/// Connects from the test's own address on the virtual network, sends `first` and returns the error. Fails if the
/// server accepts the peer.
fn connect_expecting_rejection(fx: &Fixture, key: &Key, first: &Msg) -> Result<String> {
    let at = SocketAddr::from((address(1), 2511));
    fx.hosts.bridge().run_in_network(|| {
        let keeper = credentials(key)?;
        let talk = || -> Result<(), ConnectionError> {
            let mut line = BlockingConnection::open(at, TIMEOUT, Some(&keeper))?;
            line.send(first)?;
            // The first message is the server's Hello, which it sends before it has seen ours.
            line.receive()?;
            line.receive().map(drop)
        };
        match talk() {
            Ok(()) => bail!("the server accepted the connection"),
            Err(e) => Ok(e.to_string()),
        }
    })
}

/// Tests foreign, expired and wrong-role certificates, a replayed handshake and TLS 1.2.
fn test_certificates(fx: &mut Fixture, initial: &ReplicatedTrust) -> Result<usize> {
    let cluster = fx.key(1)?.facts.cluster;
    let good = |role, until| make_key(initial, cluster, "mallory", role, until);
    let late = unix_time() + CERT_LIFETIME_SECS;

    let theirs = ReplicatedTrust { authority: Authority::generate(cluster)?.encode(), ..initial.clone() };
    let foreign = make_key(&theirs, cluster, "mallory", Role::Server, late)?;
    let output = connect_expecting_rejection(fx, &foreign, &mitm::hello(&foreign))?;
    ensure!(output.contains("signed by another authority"), "unexpected error for a foreign authority: {output}");
    let expired = good(Role::Server, unix_time() - 60)?;
    let output = connect_expecting_rejection(fx, &expired, &mitm::hello(&expired))?;
    ensure!(output.contains("has expired"), "unexpected error for an expired certificate: {output}");
    let client = good(Role::Client, late)?;
    for node in [NodeId::Mds(MdsId(9)), NodeId::Cs(CsId(1025))] {
        connect_expecting_rejection(fx, &client, &mitm::hello_as(node, Security::Sealed))
            .with_context(|| node.to_string())?;
    }
    // Record a successful connection, then replay it.
    let server = SocketAddr::from((address(1), 2511));
    let honest = good(Role::Server, late)?;
    let (answers, sent) =
        fx.hosts.bridge().run_in_network(|| mitm::send_through_proxy(server, &honest, Tampering::Nothing))?;
    ensure!(answers == [1, 2, 3], "without tampering, only requests {answers:?} got a reply");
    let raw = |bytes: &[u8]| {
        fx.hosts.bridge().run_in_network(|| {
            let mut s = TcpStream::connect(server)?;
            s.set_read_timeout(Some(TIMEOUT))?;
            // The server may close the connection before everything is written.
            let _ = s.write_all(bytes);
            let mut all = vec![];
            let _ = s.read_to_end(&mut all);
            Ok(all)
        })
    };
    let back = raw(&sent)?;
    ensure!(!back.windows(4).any(|w| w == b"1FSP"), "the server sent frames after a replayed handshake");
    let alert = raw(&tls12_client_hello())?;
    ensure!(alert.first() == Some(&21), "expected a TLS alert in reply to TLS 1.2, got {alert:?}");
    let log = [
        "192.168.0.254: refused: the peer does not trust the authority",
        "192.168.0.254: refused: the peer's certificate has expired",
        "host mallory identifies as mds9, but its key is for clients only",
        "host mallory identifies as cs1025, but its key is for clients only",
        "192.168.0.254: refused: the peer does not support a compatible TLS 1.3",
        "192.168.0.254: refused: TLS handshake failed: ",
    ];
    fx.wait_for_event_texts(1, &log).context("certificates and handshakes")?;
    Ok(6)
}
/// Builds a TLS 1.2 ClientHello (RFC 5246) that offers no newer version.
fn tls12_client_hello() -> Vec<u8> {
    let mut hello = vec![3, 3];
    hello.extend([7; 32]); // random
    hello.extend([0, 0, 2, 0xc0, 0x2b, 1, 0]); // no session, one suite, no compression
    let extensions = [0, 10, 0, 4, 0, 2, 0, 29, 0, 13, 0, 4, 0, 2, 8, 7];
    hello.extend([0, extensions.len() as u8]);
    hello.extend(extensions);
    let handshake = [&[1, 0, 0, hello.len() as u8], &hello[..]].concat();
    [&[22, 3, 1, 0, handshake.len() as u8], &handshake[..]].concat()
}

/// Tests frame tampering and downgrades to an unencrypted connection.
fn test_tampering(fx: &mut Fixture, initial: &ReplicatedTrust) -> Result<usize> {
    let cluster = fx.key(1)?.facts.cluster;
    let server = SocketAddr::from((address(1), 2511));
    let honest = make_key(initial, cluster, "honest", Role::Server, unix_time() + CERT_LIFETIME_SECS)?;
    let tamperings = [Tampering::Flip, Tampering::Forge, Tampering::Drop, Tampering::Repeat, Tampering::Swap];
    for tampering in tamperings {
        let (answers, _) = fx.hosts.bridge().run_in_network(|| mitm::send_through_proxy(server, &honest, tampering))?;
        let wanted: &[u64] = if tampering == Tampering::Repeat { &[1] } else { &[] };
        // Replies to requests before the bad frame may be lost when the connection closes.
        ensure!(wanted.starts_with(&answers), "{tampering:?}: requests {answers:?} got a reply");
    }
    // A server must ignore requests on an unencrypted connection.
    let plain = fx.hosts.bridge().run_in_network(|| {
        let mut line = BlockingConnection::open(server, TIMEOUT, None)?;
        let me = NodeId::Client(types::Incarnation(5));
        line.send(&mitm::hello_as(me, Security::None))?;
        line.receive()?;
        line.send(&Msg::ToMds(wire::ToMds::Status { id: 1 }))?;
        Ok(line.receive().is_err())
    })?;
    ensure!(plain, "the server replied to an unencrypted request");
    // A host that has a key must refuse to talk to an unencrypted server.
    fx.run_ok_with_input(MEMBER, &["auth-node", "-P"], PASSWORD)?;
    let listener = fx.hosts.bridge().run_in_network(|| Ok(TcpListener::bind((BRIDGE_ADDRESS, 2511))?))?;
    let fake_server = std::thread::spawn(move || {
        let hello = mitm::hello_as(NodeId::Mds(MdsId(1)), Security::None).encode().head;
        // Send the same unencrypted Hello on every connection.
        while let Ok((mut s, _)) = listener.accept() {
            let mut first = [0];
            if s.read(&mut first).is_ok_and(|n| n == 0) {
                return;
            }
            let _ = s.write_all(&hello);
        }
    });
    let at = BRIDGE_ADDRESS.to_string();
    let output = fx.call_at(MEMBER, &at, &["fs", "ls", "/"])?;
    // An empty connection tells the fake server to stop.
    fx.hosts.bridge().run_in_network(|| {
        TcpStream::connect((BRIDGE_ADDRESS, 2511)).context("failed to stop the fake server").map(drop)
    })?;
    fake_server.join().map_err(|_| anyhow!("the fake server panicked"))?;
    ensure!(
        !output.status.success() && output.stderr.contains("does not use encryption"),
        "unexpected result of a downgrade attempt: {}",
        output.stderr
    );
    fx.wait_for_event_texts(
        1,
        &["a frame was modified, replayed, dropped", "request from a peer without a key for this cluster"],
    )?;
    Ok(tamperings.len() + 2)
}

/// Tests keys that are no longer valid.
fn test_old_keys(fx: &mut Fixture) -> Result<usize> {
    let stolen = fx.key(MEMBER)?;
    fx.run_ok_with_input(1, &["auth-node", "--change-password", "-P"], "another password")?;
    let file = fx.key_file(STRANGER);
    stolen.write(&file, NAME)?;
    fx.expect_rejection(STRANGER, &["fs", "ls", "/"], &["signed by another authority", HINT])?;
    std::fs::remove_file(&file)?;
    // This host missed the password change, so the error must explain how to authenticate again.
    fx.expect_rejection(MEMBER, &["fs", "ls", "/"], &[HINT])?;
    fx.expect_rejection_with_input(MEMBER, &["auth-node", "-P"], PASSWORD, &["wrong password"])?;
    fx.run_ok_with_input(MEMBER, &["auth-node", "-P"], "another password")?;
    fx.run_ok(MEMBER, &["fs", "ls", "/"])?;
    fx.run_ok(1, &["auth-node", "--revoke", "host2"])?;
    fx.expect_rejection(MEMBER, &["fs", "ls", "/"], &["was revoked", HINT])?;
    fx.wait_for_event_texts(
        1,
        &["192.168.0.3: refused: the peer does not trust the authority", "the key of host host2 was revoked"],
    )?;
    Ok(3)
}
