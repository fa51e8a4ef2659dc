//! The stored configuration, and changes to it while the target runs.

use crate::fixture::{Fixture, SECRET, TARGET_SECRET, chap_target, open_target, secret};
use crate::initiator::{FINISH, INITIATOR, Initiator, Pdu};
use crate::login::chap;
use crate::storage::{VOLUME_SIZE, add_volume};
use block::Backend;
use iscsi::config::{Error, Secret, Target};
use iscsi::{Config, Server};

/// Stored configurations must stay readable.
const VERSION_1: &str = concat!(
    r#"{"version":1,"name":"test","iqn":"iqn.2014-06.com.pstorage:test","#,
    r#""luns":[{"number":0,"volume":"disk","read_only":false}],"accounts":[{"user":"host","secret":"initiator-secret"}],"#,
    r#""target_account":{"user":"storage","secret":"target-secret"},"acl":["iqn.2026-01.com.example:host"]}"#,
);
const STORED: &str = concat!(
    r#"{"version":2,"name":"test","iqn":"iqn.2014-06.com.pstorage:test","#,
    r#""luns":[{"number":0,"volume":"disk","read_only":false,"cluster_mode":true,"t10_dev_id":null}],"#,
    r#""accounts":[{"user":"host","secret":"initiator-secret"}],"target_account":{"user":"storage","secret":"target-secret"},"#,
    r#""acl":["iqn.2026-01.com.example:host"],"ports":{"all":[],"last_id":0,"started":false,"insecure":false}}"#,
);

#[test]
fn only_the_stored_form_has_the_secrets() {
    let mut target = chap_target();
    target.allow_initiator(&INITIATOR.to_uppercase()).unwrap();
    assert_eq!(serde_json::to_string(&target).unwrap(), STORED);
    assert_eq!(serde_json::from_str::<Target>(STORED).unwrap(), target);
    target.set_cluster_mode(0, false).unwrap();
    assert_eq!(serde_json::from_str::<Target>(VERSION_1).unwrap(), target);
    let shown = format!("{target:?} {} {}", secret(SECRET), serde_json::to_string(&target.view()).unwrap());
    assert!(shown.contains("\"storage\"") && !shown.contains(SECRET) && !shown.contains(TARGET_SECRET), "{shown}");
    for (from, to, cause) in
        [(":2,", ":4,", "version 4"), (SECRET, "tiny", "12 to 255"), (SECRET, TARGET_SECRET, "share")]
    {
        let error = serde_json::from_str::<Target>(&STORED.replace(from, to)).unwrap_err().to_string();
        assert!(error.contains(cause) && !error.contains(to), "{error}");
    }
}

#[test]
fn only_a_target_with_a_write_through_lun_has_version_3() {
    let version_3 = STORED.replace(":2,", ":3,").replace(r#"id":null"#, r#"id":null,"write_through":true"#);
    let mut target: Target = serde_json::from_str(&version_3).unwrap();
    assert_eq!(serde_json::to_string(&target).unwrap(), version_3);
    target.set_write_through(0, false).unwrap();
    assert_eq!(serde_json::to_string(&target).unwrap(), STORED);
}

#[test]
fn a_port_keeps_its_id_and_no_other_port_gets_it() {
    let (mut target, portal) = (chap_target(), |text: &str| text.parse().unwrap());
    let ports = target.ports_mut();
    assert_eq!(ports.add_portal("a", portal("127.0.0.1:3260"), &[]), Ok(1));
    assert_eq!(ports.add_portal("b", portal("127.0.0.1:3260"), &[]), Ok(2));
    assert_eq!(ports.add_portal("b", portal("127.0.0.9:3260"), &[]), Ok(2));
    assert!(matches!(ports.add_portal("a", portal("127.0.0.9:3260"), &[]), Err(Error::PortalExists { .. })));
    assert_eq!(ports.assign("b", &[portal("127.0.0.9:3260")], &[]), Ok(2));
    ports.remove_portals("b", None).unwrap();
    assert_eq!(ports.add_portal("b", portal("127.0.0.9:3260"), &[]), Ok(3));
}

#[test]
fn invalid_edits_change_nothing() {
    for name in ["", "Upper", "-a", "a b", "a:b", &"a".repeat(64)] {
        assert_eq!(Target::new(name, None), Err(Error::InvalidName(name.into())));
    }
    for iqn in ["host", "iqn.26-01.com.example", "iqn.2026-01.", "eui.12", "iqn.2026-01.com.example:a\n"] {
        assert!(!Target::new("a", Some(iqn)).unwrap_err().to_string().contains('\n'));
    }
    assert_eq!(Target::new("a", Some("eui.02004567A425678D")).unwrap().iqn(), "eui.02004567a425678d");
    assert_eq!(Secret::new("long-enough-secret\n".into()), Err(Error::SecretCharacters));
    let mut target = chap_target();
    assert_eq!(target.add_lun(256, "other", false), Err(Error::LunOutOfRange(256)));
    assert!(matches!(target.add_lun(0, "other", false), Err(Error::LunExists { .. })));
    assert!(matches!(target.add_lun(1, "disk", true), Err(Error::VolumeInUse { .. })));
    assert_eq!(target.remove_lun(256), Err(Error::NoSuchLun(256)));
    assert_eq!(target.add_account("host", secret("another-secret")), Err(Error::AccountExists("host".into())));
    assert_eq!(target.add_account("other", secret(TARGET_SECRET)), Err(Error::SharedSecret));
    assert_eq!(target.remove_account("other"), Err(Error::NoSuchAccount("other".into())));
    assert_eq!(target.remove_initiator(INITIATOR), Err(Error::NoSuchInitiator(INITIATOR.into())));
    assert_eq!(target, chap_target());
}

#[test]
fn a_portal_beyond_loopback_needs_protection() {
    let is_allowed =
        |target: &Target, portal: &str, insecure| target.check_portal(portal.parse().unwrap(), insecure).is_ok();
    for portal in ["127.0.0.2:1", "[::1]:1", "[::ffff:127.0.0.1]:1"] {
        assert!(is_allowed(&open_target(), portal, false));
    }
    for portal in ["0.0.0.0:1", "[::]:1", "192.0.2.1:1"] {
        assert!(!is_allowed(&open_target(), portal, false));
        assert!(is_allowed(&open_target(), portal, true) && is_allowed(&chap_target(), portal, false));
    }
    // The port is taken, so nothing would listen beyond loopback even without the check.
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let error =
        Server::new(Config::new(open_target(), vec![([0, 0, 0, 0], taken.local_addr().unwrap().port()).into()]))
            .err()
            .unwrap();
    assert!(error.to_string().contains("--insecure"), "{error}");
}

#[test]
fn removing_the_last_protection_closes_the_portal() {
    let mut target = open_target();
    target.allow_initiator(INITIATOR).unwrap();
    let fixture = Fixture::with(Config::new(target.clone(), vec![([0, 0, 0, 0], 3260).into()]));
    let status = || Initiator::connect(&fixture).first_login(FINISH, "").login_status();
    let session = Initiator::session(&fixture, "");
    let mut halfway = Initiator::connect(&fixture);
    halfway.first_login(0x81, "AuthMethod=None");
    fixture.reconfigure(&open_target());
    assert!(session.is_closed());
    assert_eq!([status(), halfway.login(FINISH, "").login_status()], [0x0202; 2]);

    let mut other = open_target();
    other.allow_initiator("iqn.2026-01.com.example:other").unwrap();
    fixture.reconfigure(&other);
    assert_eq!(status(), 0x0202);
    fixture.reconfigure(&target);
    assert_eq!(status(), 0);
}

#[test]
fn sessions_end_with_their_account() {
    let fixture = Fixture::new(open_target());
    let anonymous = Initiator::session(&fixture, "");
    let mut target = chap_target();
    fixture.reconfigure(&target);
    let (authenticated, _) = chap(&fixture, "5", SECRET, |_| String::new());
    target.add_account("other", secret("another-secret")).unwrap();
    fixture.reconfigure(&target);
    assert!(anonymous.is_closed() && !authenticated.is_closed());
    target.remove_account("host").unwrap();
    target.add_account("host", secret("a-changed-secret")).unwrap();
    fixture.reconfigure(&target);
    assert!(authenticated.is_closed());
}

#[test]
fn luns_come_grow_and_go_online() {
    let mut target = open_target();
    let fixture = Fixture::new(target.clone());
    let mut initiator = Initiator::session(&fixture, "");
    target.add_lun(7, "late", true).unwrap();
    fixture.change(|state| state.disk.set_len(2 * VOLUME_SIZE)).unwrap();
    // Opening a volume makes the local files notice the new size.
    fixture.reconfigure(&target);
    assert_eq!(
        [0, 0, 7, 7].map(|lun| initiator.test_unit_ready(lun)),
        [0x06_2a_09, 0x06_3f_0e, 0x06_29_00, 0x02_04_01]
    );
    assert_eq!(initiator.ask(Pdu::read(1, VOLUME_SIZE / 512, 512)).sense(), 0);

    fixture.change(|state| add_volume(&mut state.storage.files, "late"));
    fixture.sleep(3);
    assert_eq!([7; 3].map(|lun| initiator.test_unit_ready(lun)), [0x06_3f_03, 0x06_2a_09, 0]);
    assert_eq!(initiator.ask(Pdu::write(1, 0, 512).bytes(8, &[0x40, 7]).data(&[1; 512])).sense(), 0x07_27_00);

    fixture.change(|state| state.storage.is_stalled = true);
    initiator.send(Pdu::read(1, 0, 512));
    target.remove_lun(0).unwrap();
    fixture.reconfigure(&target);
    assert_eq!([initiator.receive_one().sense(), initiator.test_unit_ready(7)], [0x05_25_00, 0x06_3f_0e]);
    assert!(!fixture.change(|state| state.storage.is_idle()));
}
