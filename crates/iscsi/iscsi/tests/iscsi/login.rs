//! Login, CHAP, discovery and the limits on connections.

use crate::fixture::{Fixture, IQN, SECRET, TARGET_SECRET, chap_target, open_target};
use crate::initiator::{FINISH, INITIATOR, Initiator, NO_TAG, Pdu};
use data_encoding::{BASE64, HEXLOWER};
use iscsi::Config;
use sha2::Digest;

fn chap_response(algorithm: &str, identifier: u8, secret: &str, challenge: &[u8]) -> Vec<u8> {
    let message = [&[identifier], secret.as_bytes(), challenge].concat();
    match algorithm {
        "5" => md5::Md5::digest(message).to_vec(),
        "6" => sha1::Sha1::digest(message).to_vec(),
        _ => sha2::Sha256::digest(message).to_vec(),
    }
}

/// Answers the target's challenge, and adds the keys that `extra` derives from it.
pub fn chap(fixture: &Fixture, algorithms: &str, secret: &str, extra: fn(&str) -> String) -> (Initiator, Pdu) {
    let mut initiator = Initiator::connect(fixture);
    let reply = initiator.first_login(0x83, "AuthMethod=None,CHAP");
    assert_eq!((reply.header[1], reply.value("AuthMethod").as_str()), (0, "CHAP"));
    let reply = initiator.login(0x83, &format!("CHAP_A={algorithms}"));
    assert_eq!(reply.header[1], 0);
    let challenge = HEXLOWER.decode(&reply.value("CHAP_C").as_bytes()[2..]).unwrap();
    let response = chap_response(&reply.value("CHAP_A"), reply.value("CHAP_I").parse().unwrap(), secret, &challenge);
    let keys = format!("CHAP_N=host CHAP_R=0b{} {}", BASE64.encode(&response), extra(&reply.value("CHAP_C")));
    let reply = initiator.login(0x83, &keys);
    (initiator, reply)
}

#[test]
fn keys_are_negotiated() {
    let fixture = Fixture::new(open_target());
    let keys = "HeaderDigest=MD5,None,CRC32C DataDigest=MD5 FirstBurstLength=262144 MaxBurstLength=0x4000 MaxConnections=8 \
                ErrorRecoveryLevel=2 DataPDUInOrder=No InitialR2T=No MaxOutstandingR2T=0 OFMarker=Yes X-com.example=1";
    let reply = Initiator::connect(&fixture).first_login(FINISH, keys);
    let expected = "TargetPortalGroupTag=1 HeaderDigest=None DataDigest=Reject MaxBurstLength=16384 MaxConnections=1 \
                    ErrorRecoveryLevel=0 DataPDUInOrder=Yes InitialR2T=No MaxOutstandingR2T=Reject OFMarker=No \
                    X-com.example=NotUnderstood FirstBurstLength=16384 MaxRecvDataSegmentLength=262144";
    assert_eq!((reply.header[1], reply.keys().as_str()), (FINISH, expected));
    assert_ne!(reply.header[14..16], [0, 0]);
}

#[test]
fn login_text_continues_in_both_directions() {
    let fixture = Fixture::new(open_target());
    let mut initiator = Initiator::connect(&fixture);
    let unknown: String = (0..200).map(|n| format!("X-{n:050}=1\0")).collect();
    let text = format!("{unknown}InitiatorName={INITIATOR}\0TargetName={IQN}\0");
    let (start, end) = text.as_bytes().split_at(5001);
    let reply = initiator.ask(initiator.login_request(0x44).data(start));
    assert_eq!((reply.header[1], reply.data.len()), (0x04, 0));
    let first = initiator.ask(initiator.login_request(FINISH).data(end));
    let second = initiator.ask(initiator.login_request(FINISH));
    assert_eq!((first.header[1], first.data.len(), second.header[1]), (0x44, 8192, FINISH));
    assert_eq!(String::from_utf8([first.data, second.data].concat()).unwrap().matches("=NotUnderstood\0").count(), 200);
    assert_eq!(initiator.test_unit_ready(0), 0x06_29_00);
}

#[test]
fn invalid_logins_get_their_status() {
    let fixture = Fixture::new(open_target());
    let names = format!("InitiatorName={INITIATOR} TargetName={IQN}");
    let request = || Pdu::new(0x43, FINISH, 1).text(&names);
    let cases = [
        (request().text(&format!("TargetName={IQN}")), 0x0207),
        (request().text(&format!("InitiatorName={INITIATOR}")), 0x0207),
        (request().text(&format!("{names}x")), 0x0203),
        (request().text(&format!("InitiatorName=a\x1b[2J TargetName={IQN}")), 0x0200),
        (request().text(&format!("{names} SessionType=Other")), 0x0209),
        (request().text(&format!("{names} MaxRecvDataSegmentLength=0")), 0x0200),
        (request().text(&format!("{names} InitialR2T=Yes InitialR2T=No")), 0x0200),
        (request().text(&format!("{names} novalue")), 0x0200),
        (request().bytes(1, &[0x81]).text(&format!("{names} AuthMethod=CHAP")), 0x0201),
        (request().bytes(3, &[1]), 0x0205),
        (request().bytes(15, &[1]), 0x020a),
        (request().bytes(1, &[0x86]), 0x0200),
        (request().bytes(1, &[0x8f]), 0x0200),
        (request().bytes(1, &[0xc7]), 0x0200),
    ];
    for (request, status) in &cases {
        let mut initiator = Initiator::connect(&fixture);
        assert_eq!(initiator.ask(request.clone()).login_status(), *status, "{}", request.keys());
        assert!(initiator.is_closed());
    }
    assert_eq!(fixture.change(|state| state.engine.counts()).rejected, cases.len() as u64);
}

#[test]
fn mutual_chap_works_with_each_algorithm() {
    let fixture = Fixture::new(chap_target());
    for (offer, chosen) in [("5", "5"), ("6,5", "6"), ("8,7,6,5", "7")] {
        let (mut initiator, reply) = chap(&fixture, offer, SECRET, |_| "CHAP_I=9 CHAP_C=0x010203".into());
        let response = HEXLOWER.encode(&chap_response(chosen, 9, TARGET_SECRET, &[1, 2, 3]));
        assert_eq!((reply.header[1], reply.keys()), (0x83, format!("CHAP_N=storage CHAP_R=0x{response}")));
        assert_eq!(initiator.test_unit_ready(0), 0x06_29_00);
    }
    let sessions = fixture.change(|state| state.engine.sessions());
    assert_eq!(
        (sessions.len(), sessions[0].initiator.as_str(), sessions[0].user.as_deref()),
        (3, INITIATOR, Some("host"))
    );
}

#[test]
fn chap_cannot_be_avoided() {
    let fixture = Fixture::new(chap_target());
    let mut attempts = vec![
        chap(&fixture, "5", "a-wrong-secret", |_| "CHAP_I=9 CHAP_C=0x01".into()),
        chap(&fixture, "5", TARGET_SECRET, |_| String::new()),
        chap(&fixture, "5", SECRET, |challenge| format!("CHAP_I=9 CHAP_C={}", challenge.to_uppercase())),
        chap(&fixture, "5", SECRET, |_| "CHAP_I=9".into()),
    ];
    let scripts: [&[(u8, &str)]; 8] = [
        &[(FINISH, "")],
        &[(0x83, "")],
        &[(0x81, "AuthMethod=None")],
        &[(0x81, "AuthMethod=CHAP"), (0x81, "AuthMethod=None")],
        &[(0x81, "AuthMethod=CHAP"), (0x81, "CHAP_N=host CHAP_R=0x00")],
        &[(0x81, "AuthMethod=CHAP"), (0x81, "CHAP_A=5"), (0x81, ""), (0x81, "CHAP_N=host CHAP_R=0x")],
        &[(0x81, "AuthMethod=CHAP"), (0x81, "CHAP_A=5"), (0x81, "CHAP_I=1 CHAP_C=0x01")],
        &[(0x81, "AuthMethod=CHAP"), (0x81, "CHAP_A=1")],
    ];
    for script in scripts {
        let mut initiator = Initiator::connect(&fixture);
        let mut replies: Vec<_> = script.iter().map(|(flags, keys)| initiator.first_login(*flags, keys)).collect();
        attempts.push((initiator, replies.pop().unwrap()));
    }
    for (index, (initiator, reply)) in attempts.iter().enumerate() {
        assert!(reply.login_status() == 0x0201 && reply.data.is_empty() && initiator.is_closed(), "{index}: {reply:?}");
    }

    // Neither skipping a stage nor turning a discovery session into a normal one helps.
    let mut initiator = Initiator::connect(&fixture);
    initiator.first_login(0x81, "AuthMethod=CHAP");
    assert_eq!(initiator.login(FINISH, "").login_status(), 0x0200);
    let mut initiator = Initiator::connect(&fixture);
    assert_eq!(initiator.first_login(0x81, "SessionType=Discovery AuthMethod=None").login_status(), 0);
    assert_eq!(initiator.login(FINISH, "SessionType=Normal").login_status(), 0x0200);
    assert_eq!(fixture.change(|state| state.engine.sessions()), []);
}

#[test]
fn discovery_lists_the_reachable_portals_to_allowed_initiators() {
    let mut target = chap_target();
    target.allow_initiator(INITIATOR).unwrap();
    let mut portals = ["0.0.0.0:3260", "127.0.0.1:1", "[2001:db8::1]:2"].map(|p| p.parse().unwrap()).to_vec();
    portals.extend((100..130).map(|n| std::net::SocketAddr::from(([192, 0, 2, n], 3260))));
    let fixture = Fixture::with(Config::new(target, portals));
    let discover = |name: &str| {
        let mut initiator = Initiator::connect(&fixture);
        initiator.login(FINISH, &format!("InitiatorName={name} SessionType=Discovery MaxRecvDataSegmentLength=512"));
        let mut reply = initiator.ask(Pdu::new(0x04, 0x80, 2).set(20, NO_TAG).text("SendTargets=All"));
        let mut text = reply.data.clone();
        while reply.header[1] == 0x40 {
            assert_eq!(reply.data.len(), 512);
            reply = initiator.ask(Pdu::new(0x04, 0x80, 2).set(20, reply.get(20)));
            text.extend(&reply.data);
        }
        assert_eq!(initiator.ask(Pdu::read(3, 0, 512)).header[0], 0x3f);
        assert!(initiator.is_closed());
        reply.data(&text).keys()
    };
    let keys = discover(&INITIATOR.to_uppercase());
    let start = format!("TargetName={IQN} TargetAddress=192.0.2.1:3260,1 TargetAddress=[2001:db8::1]:2,1 ");
    assert!(keys.starts_with(&start) && keys.ends_with("=192.0.2.129:3260,1"), "{keys}");
    assert_eq!(discover("iqn.2026-01.com.example:other"), "");
}

#[test]
fn a_normal_session_answers_send_targets_and_logs_out() {
    let fixture = Fixture::new(open_target());
    let mut initiator = Initiator::session(&fixture, "");
    let reply = initiator.ask(Pdu::new(0x04, 0x80, 2).set(20, NO_TAG).text("SendTargets="));
    assert_eq!(reply.keys(), format!("TargetName={IQN} TargetAddress=127.0.0.1:3260,1"));
    assert_eq!(initiator.ask(Pdu::new(0x46, 0x82, 3)).header[..3], [0x26, 0x80, 2]);
    assert!(!initiator.is_closed());
    assert_eq!(initiator.ask(Pdu::new(0x46, 0x80, 3)).header[..3], [0x26, 0x80, 0]);
    assert!(initiator.is_closed());
}

#[test]
fn silent_peers_time_out_and_make_room() {
    let portals = vec![([127, 0, 0, 1], 3260).into()];
    let fixture = Fixture::with(Config { max_connections: 2, ..Config::new(open_target(), portals) });
    let mut alive = Initiator::session(&fixture, "");
    let slow = Initiator::connect(&fixture);
    fixture.sleep(15);
    assert!(slow.is_closed());
    let displaced = Initiator::connect(&fixture);
    let mut dead = Initiator::session(&fixture, "");
    assert!(displaced.is_closed() && fixture.accept().is_none());

    let answer_ping = |initiator: &mut Initiator| {
        let ping = initiator.receive_one();
        assert!(ping.header[0] == 0x20 && ping.get(20) != NO_TAG);
        initiator.send(Pdu::new(0x40, 0x80, NO_TAG).set(20, ping.get(20)));
    };
    answer_ping(&mut alive);
    // A stall of the target's own host ends no session.
    fixture.sleep(600);
    answer_ping(&mut alive);
    assert!(dead.receive().len() == 1 && !dead.is_closed());
    fixture.sleep(30);
    assert!(dead.is_closed() && !alive.is_closed());
}
