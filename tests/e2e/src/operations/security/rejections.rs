//! Who is refused, and that the event log says so.

use super::connection_flood;
use super::fixture::{Ground, NAME, PASSWORD, keeper, make_key, wall};
use super::mitm::{self, Deed};
use anyhow::{Context, Result, anyhow, bail, ensure};
use net::{Line, LineError};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::hosts::{BESIDE, address};
use trust::keeper::LIFE;
use trust::{Agreed, Authority, Key, Role};
use types::{CsId, MdsId, NodeId};
use wire::Msg;
use wire::hello::Security;

const PATIENCE: Duration = Duration::from_secs(30);
/// Host with the servers, one that is let in and shut out again, and one that never was.
const MEMBER: usize = 2;
const STRANGER: usize = 3;
const HINT: &str = "`pstorage -c guarded auth-node`";

pub(super) fn play(g: &mut Ground, a: &Arguments) -> Result<String> {
    g.found(&[])?;
    g.make_cs(1, "cs")?;
    g.settle(1, 1, 1)?;
    let founders = g.founders()?;
    let mut refused = strangers(g)?;
    refused += certificates(g, &founders)?;
    refused += in_between(g, &founders)?;
    refused += old_keys(g)?;
    let crowds = connection_flood::play(g, a.seed)?;
    let events = g.events(1)?;
    ensure!(events.len() < 200, "{} events tell of it", events.len());
    Ok(format!("{refused} kinds of refusal, each an event; {crowds}"))
}

/// Hosts that have not proved the password.
fn strangers(g: &mut Ground) -> Result<usize> {
    let repo = |g: &mut Ground, what: &str| g.repo(STRANGER, what).display().to_string();
    let (mds, cs, at) = (repo(g, "mds"), repo(g, "cs"), address(STRANGER).to_string());
    g.refuses(STRANGER, &["make-mds", "-a", &at, "-r", &mds], &[HINT])?;
    g.refuses(STRANGER, &["make-cs", "-r", &cs], &[HINT])?;
    g.hosts.host(STRANGER).must(&["mkdir", "-p", "/mnt/m"], PATIENCE)?;
    g.refuses(STRANGER, &["mount", "/mnt/m"], &[HINT])?;
    g.refuses(STRANGER, &["fs", "ls", "/"], &[HINT])?;
    g.refuses_fed(STRANGER, &["auth-node", "-P"], "no password", &["wrong password"])?;
    g.logged(1, &["192.168.0.3: refused: wrong password", "192.168.0.3: refused: has no key of this cluster"])?;
    Ok(5)
}

/// Connects from beside the hosts, and says who it is; what speaks against it.
fn knock(g: &Ground, key: &Key, first: &Msg) -> Result<String> {
    let at = SocketAddr::from((address(1), 2511));
    g.hosts.beside().within(|| {
        let keeper = keeper(key)?;
        let talk = || -> Result<(), LineError> {
            let mut line = Line::open(at, PATIENCE, Some(&keeper))?;
            line.send(first)?;
            // The first message is its Hello, which it sends before it has seen ours.
            line.receive()?;
            line.receive().map(drop)
        };
        match talk() {
            Ok(()) => bail!("it is spoken with"),
            Err(e) => Ok(e.to_string()),
        }
    })
}

/// Keys that are none, or not for this.
fn certificates(g: &mut Ground, founders: &Agreed) -> Result<usize> {
    let cluster = g.key(1)?.facts.cluster;
    let good = |role, until| make_key(founders, cluster, "mallory", role, until);
    let late = wall() + LIFE;

    let theirs = Agreed { authority: Authority::found(cluster)?.encode(), ..founders.clone() };
    let foreign = make_key(&theirs, cluster, "mallory", Role::Server, late)?;
    let said = knock(g, &foreign, &mitm::hello(&foreign))?;
    ensure!(said.contains("signed by another authority"), "a foreign authority: {said}");
    let expired = good(Role::Server, wall() - 60)?;
    let said = knock(g, &expired, &mitm::hello(&expired))?;
    ensure!(said.contains("has expired"), "an expired certificate: {said}");
    let client = good(Role::Client, late)?;
    for node in [NodeId::Mds(MdsId(9)), NodeId::Cs(CsId(1025))] {
        knock(g, &client, &mitm::as_node(node, Security::Sealed)).with_context(|| node.to_string())?;
    }
    // A handshake of before, once more. The real one was taken.
    let server = SocketAddr::from((address(1), 2511));
    let honest = good(Role::Server, late)?;
    let (answers, sent) = g.hosts.beside().within(|| mitm::ask(server, &honest, Deed::Nothing))?;
    ensure!(answers == [1, 2, 3], "without changes {answers:?} were answered");
    let raw = |bytes: &[u8]| {
        g.hosts.beside().within(|| {
            let mut s = TcpStream::connect(server)?;
            s.set_read_timeout(Some(PATIENCE))?;
            // It hangs up in the middle.
            let _ = s.write_all(bytes);
            let mut all = vec![];
            let _ = s.read_to_end(&mut all);
            Ok(all)
        })
    };
    let back = raw(&sent)?;
    ensure!(!back.windows(4).any(|w| w == b"1FSP"), "frames follow a repeated handshake");
    let alert = raw(&tls12())?;
    ensure!(alert.first() == Some(&21), "TLS 1.2 is answered by {alert:?}");
    let log = [
        "192.168.0.254: refused: it does not know the authority",
        "192.168.0.254: refused: its certificate has expired",
        "host mallory calls itself mds9, and its key is for clients only",
        "host mallory calls itself cs1025, and its key is for clients only",
        "192.168.0.254: refused: it does not speak TLS 1.3",
        "192.168.0.254: refused: TLS: ",
    ];
    g.logged(1, &log).context("certificates and handshakes")?;
    Ok(6)
}
/// What a client of TLS 1.2 begins with (RFC 5246): it names no newer version.
fn tls12() -> Vec<u8> {
    let mut hello = vec![3, 3];
    hello.extend([7; 32]); // random
    hello.extend([0, 0, 2, 0xc0, 0x2b, 1, 0]); // no session, one suite, no compression
    let extensions = [0, 10, 0, 4, 0, 2, 0, 29, 0, 13, 0, 4, 0, 2, 8, 7];
    hello.extend([0, extensions.len() as u8]);
    hello.extend(extensions);
    let handshake = [&[1, 0, 0, hello.len() as u8], &hello[..]].concat();
    [&[22, 3, 1, 0, handshake.len() as u8], &handshake[..]].concat()
}

/// Somebody who changes frames, or pretends that there is no protection.
fn in_between(g: &mut Ground, founders: &Agreed) -> Result<usize> {
    let cluster = g.key(1)?.facts.cluster;
    let server = SocketAddr::from((address(1), 2511));
    let honest = make_key(founders, cluster, "honest", Role::Server, wall() + LIFE)?;
    let deeds = [Deed::Flip, Deed::Balance, Deed::Drop, Deed::Repeat, Deed::Swap];
    for deed in deeds {
        let (answers, _) = g.hosts.beside().within(|| mitm::ask(server, &honest, deed))?;
        let wanted: &[u64] = if deed == Deed::Repeat { &[1] } else { &[] };
        // What was answered before the frame that is wrong may be lost with the connection.
        ensure!(wanted.starts_with(&answers), "{deed:?}: {answers:?} were answered");
    }
    // Without protection a server listens to nobody …
    let plain = g.hosts.beside().within(|| {
        let mut line = Line::open(server, PATIENCE, None)?;
        let me = NodeId::Client(types::Incarnation(5));
        line.send(&mitm::as_node(me, Security::None))?;
        line.receive()?;
        line.send(&Msg::ToMds(wire::ToMds::Status { id: 1 }))?;
        Ok(line.receive().is_err())
    })?;
    ensure!(plain, "a plain question is answered");
    // … and a host that has a key speaks with nobody.
    g.fed(MEMBER, &["auth-node", "-P"], PASSWORD)?;
    let listener = g.hosts.beside().within(|| Ok(TcpListener::bind((BESIDE, 2511))?))?;
    let pretends = std::thread::spawn(move || {
        let hello = mitm::as_node(NodeId::Mds(MdsId(1)), Security::None).encode().head;
        // One is enough to be asked by everybody.
        while let Ok((mut s, _)) = listener.accept() {
            let mut first = [0];
            if s.read(&mut first).is_ok_and(|n| n == 0) {
                return;
            }
            let _ = s.write_all(&hello);
        }
    });
    let at = BESIDE.to_string();
    let said = g.call_at(MEMBER, &at, &["fs", "ls", "/"])?;
    // The end for who pretends: a connection without a word.
    g.hosts.beside().within(|| TcpStream::connect((BESIDE, 2511)).context("the last knock").map(drop))?;
    pretends.join().map_err(|_| anyhow!("who pretends panicked"))?;
    ensure!(!said.status.success() && said.err.contains("speaks without protection"), "a downgrade: {}", said.err);
    g.logged(1, &["a frame was changed, repeated, dropped", "speaks without a key of this cluster"])?;
    Ok(deeds.len() + 2)
}

/// Keys that counted once.
fn old_keys(g: &mut Ground) -> Result<usize> {
    let stolen = g.key(MEMBER)?;
    g.fed(1, &["auth-node", "--change-password", "-P"], "another password")?;
    let file = g.key_file(STRANGER);
    stolen.write(&file, NAME)?;
    g.refuses(STRANGER, &["fs", "ls", "/"], &["signed by another authority", HINT])?;
    std::fs::remove_file(&file)?;
    // It was away, and is told how to come back.
    g.refuses(MEMBER, &["fs", "ls", "/"], &[HINT])?;
    g.refuses_fed(MEMBER, &["auth-node", "-P"], PASSWORD, &["wrong password"])?;
    g.fed(MEMBER, &["auth-node", "-P"], "another password")?;
    g.says(MEMBER, &["fs", "ls", "/"])?;
    g.says(1, &["auth-node", "--revoke", "host2"])?;
    g.refuses(MEMBER, &["fs", "ls", "/"], &["was shut out", HINT])?;
    g.logged(1, &["192.168.0.3: refused: it does not know the authority", "host host2 was shut out"])?;
    Ok(3)
}
