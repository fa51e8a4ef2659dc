//! The checks of offers, the timing, and the encodings.

use mirror::{
    Attempt, Failure, Frame, Health, Mirror, Offer, Partial, Point, Refusal, Reply, Request, Role, Rules, Settings,
    Snapshot, Status, Transfer, Volume,
};

fn offer() -> Offer {
    Offer { id: 1, generation: 2, volumes: vec!["a".into()], settings: Settings { interval: 60, rate: Some(9) } }
}

fn copy() -> Mirror {
    offer().new_copy("east", &["a*".into()], 0, 0).unwrap()
}

#[test]
fn a_peer_reaches_only_its_own_mirrors_and_its_scope() {
    assert_eq!(offer().new_copy("east", &["b*".into()], 0, 0), Err(Refusal::OutOfScope("a".into())));
    let admit = |peer, offer| copy().admit(peer, &Request::Open(offer), 0, Rules::ALL);
    assert_eq!(admit("east", offer()), Ok(None));
    assert_eq!(admit("north", offer()), Err(Refusal::NameTaken));
    assert_eq!(admit("east", Offer { id: 7, ..offer() }), Err(Refusal::NameTaken));
    for volumes in [&[][..], &["a", "a~01"], &["b", "a"], &["a+/"], &["+01"]] {
        let volumes = volumes.iter().map(|name| name.to_string()).collect();
        assert_eq!(admit("east", Offer { volumes, ..offer() }), Err(Refusal::InvalidVolumes));
    }
    assert_eq!(
        copy().admit("east", &Request::Commit(Point { id: 1, time: 1 }), 0, Rules::ALL),
        Err(Refusal::Unexpected)
    );
}

#[test]
fn hosts_take_turns_and_a_missed_interval_is_overdue() {
    let at = |now, failure| Status {
        name: "m".into(),
        mirror: Mirror { role: Role::Primary, complete: Some(Point { id: 1, time: 1000 }), ..copy() },
        attempt: Attempt { host: "last".into(), ended: Some(1001), failure, ..Attempt::default() },
        is_running: false,
        is_held: false,
        faulty_volume: None,
        now,
    };
    let due = |status: Status| ["last", "other"].map(|host| status.due_since(host).is_some());
    assert_eq!(
        [1059, 1060, 1063, 500].map(|now| due(at(now, None))),
        [[false, false], [true, false], [true, true], [true, true]]
    );
    let failure = || Some(Failure { cause: "why".into(), is_conflict: false, is_reported: false });
    assert_eq!([1010, 1011, 1014].map(|now| due(at(now, failure()))), [[false, false], [false, true], [true, true]]);
    assert_eq!([1120, 1121].map(|now| at(now, None).health()), [Health::Ok, Health::Overdue]);
    assert_eq!(at(1120, failure()).health(), Health::Failing);
    assert_eq!(due(Status { is_held: true, ..at(2000, None) }), [false, false]);
}

#[test]
fn the_encodings_do_not_change() {
    let (request, point) = (|request| Frame::Request { mirror: "m".into(), request }, Point { id: 3, time: 4 });
    let transfer = Transfer { volume: "a".into(), snapshot: 5, base: Some(6), offset: 7, is_exclusive: true };
    let (snapshots, partial) =
        (vec![Snapshot { uuid: 5, size: 6, is_intact: true }], Some(Partial { snapshot: 7, base: None, offset: 8 }));
    let volume = Volume { is_read_only: true, snapshots, partial, ..Volume::default() };
    let all: [(Frame, &[u8]); _] = [
        (Frame::KeepAlive, &[0]),
        (Frame::Data, &[1]),
        (request(Request::Open(offer())), &[2, 1, b'm', 0, 1, 2, 1, 1, b'a', 60, 1, 9]),
        (request(Request::Transfer(transfer)), &[2, 1, b'm', 1, 1, b'a', 5, 1, 6, 7, 1]),
        (request(Request::Commit(point)), &[2, 1, b'm', 2, 3, 4]),
        (
            request(Request::HandOver { offer: offer(), point, next: 5 }),
            &[2, 1, b'm', 3, 1, 2, 1, 1, b'a', 60, 1, 9, 3, 4, 5],
        ),
        (Frame::Reply(Reply::Opened(vec![volume])), &[3, 0, 1, 1, 0, 0, 1, 5, 6, 1, 1, 7, 0, 8]),
        (
            request(Request::OpenWithJoining { offer: offer(), joining: vec!["b".into()] }),
            &[2, 1, b'm', 4, 1, 2, 1, 1, b'a', 60, 1, 9, 1, 1, b'b'],
        ),
        (Frame::Reply(Reply::Done), &[3, 1]),
        (Frame::Refused(Refusal::Unexpected), &[4, 14]),
        (Frame::Failed("x".into()), &[5, 1, b'x']),
        (Frame::Join { addresses: vec!["x".into()] }, &[6, 1, 1, b'x']),
        (Frame::Joined { key: "x".into() }, &[7, 1, b'x']),
        (Frame::QuerySpace { bytes: 5 }, &[8, 5]),
        (Frame::Space { needed: 5, available: 6 }, &[9, 5, 6]),
    ];
    for (frame, bytes) in all {
        assert_eq!((frame.encode(), Frame::decode(bytes)), (bytes.into(), Some(frame)));
    }
    let stored = r#"{"id":1,"peer":"east","volumes":["a"],"settings":{"interval":60,"rate":9},"paused":false,"role":{"handing-over":5},"generation":2,"restore":0,"complete":{"id":3,"time":4},"pending":null,"created":0}"#;
    assert_eq!(
        serde_json::to_string(&Mirror { role: Role::HandingOver(5), complete: Some(point), ..copy() }).unwrap(),
        stored
    );
    assert!(serde_json::from_str::<Mirror>(stored).is_ok());
    assert!(serde_json::from_str::<Mirror>(&stored.replace("pending", "later")).is_err());
}
