//! Options, valid and malformed.

use crate::client::*;
use crate::fixture::{Fixture, SIZE, assert_contains, log};
use block::Error;
use gateway::Server;
use nbd::Config;

fn exporting(names: &[&str]) -> Fixture {
    Fixture::with(Config { exports: names.iter().map(|name| name.to_string()).collect(), ..Config::default() })
}

#[test]
fn info_and_go_describe_the_export() {
    let fixture = Fixture::new();
    let mut client = Client::connect(&fixture);
    let description = |flags: u16| {
        vec![
            (3, [&[0, 0][..], &SIZE.to_be_bytes(), &flags.to_be_bytes()].concat()),
            (3, b"\0\x01disk".to_vec()),
            (3, vec![0, 3, 0, 0, 0, 1, 0, 0, 16, 0, 2, 0, 0, 0]),
            (ACK, vec![]),
        ]
    };
    assert_eq!(client.option(OPT_INFO, &export("disk")), description(0b1101_0110_1101));
    fixture.wait_until(|| block::Backend::is_idle(&*fixture.storage()));
    assert_eq!(client.outcome(OPT_STRUCTURED_REPLY, &[]), ACK);
    assert_eq!(client.option(OPT_GO, &export("disk")), description(0b1101_1110_1101));
    assert_eq!(fixture.storage().opens, [block::Access::ReadOnly, block::Access::ReadWrite]);
    assert_eq!(client.call(READ, 0, 0, 3).data, [0; 3]);
}

#[test]
fn export_name_pads_its_reply_unless_the_client_declines() {
    let fixture = Fixture::new();
    for (flags, padding) in [(0, 124), (1, 124), (3, 0)] {
        let mut client = Client::silent(&fixture).greet(flags);
        client.send(&option(OPT_EXPORT_NAME, b"disk"));
        assert_eq!(number(&client.receive(10 + padding)[..8]), SIZE);
        assert_eq!(client.call(FLUSH, 0, 0, 0).error, 0);
    }
    let mut client = Client::connect(&fixture);
    client.send(&option(OPT_EXPORT_NAME, b"a\nb\x1b"));
    client.assert_closed();
    assert_contains(&log(), "cannot open export `a\\nb\\u{1b}`: no such volume");
}

#[test]
fn only_the_configured_names_are_exported() {
    // The names that are listed, and those of "", "disk" and "other" that can be opened.
    let cases: [(&[&str], &[&str], [bool; 3]); 3] = [
        (&[], &["disk", "other"], [false, true, true]),
        (&["other"], &["other"], [true, false, true]),
        (&["disk", "missing"], &["disk"], [false, true, false]),
    ];
    for (exports, listed, available) in cases {
        let mut client = Client::connect(&exporting(exports));
        let expected: Vec<_> = listed.iter().map(|name| (2, string(name))).chain([(ACK, vec![])]).collect();
        assert_eq!(client.option(OPT_LIST, &[]), expected);
        let outcomes = ["", "disk", "other"].map(|name| client.outcome(OPT_INFO, &export(name)));
        assert_eq!(outcomes, available.map(|ok| if ok { ACK } else { ERR_UNKNOWN }), "{exports:?}");
    }
}

#[test]
fn a_fenced_client_is_not_told_that_the_export_is_missing() {
    let fixture = Fixture::new();
    let mut client = Client::connect(&fixture);
    for (error, code) in [(Error::Fenced("fenced".into()), ERR_POLICY), (Error::NotFound, ERR_UNKNOWN)] {
        fixture.storage().open_failure = Some(error);
        assert_eq!(client.outcome(OPT_GO, &export("disk")), code);
    }
}

#[test]
fn a_bad_option_fails_and_the_handshake_continues() {
    let fixture = Fixture::new();
    let mut client = Client::connect(&fixture);
    let cases = [
        (11, vec![], ERR_UNSUP),
        (u32::MAX, vec![7; 32 << 10], ERR_UNSUP),
        (OPT_STARTTLS, vec![], ERR_POLICY),
        (OPT_STARTTLS, vec![0], ERR_INVALID),
        (OPT_LIST, vec![0], ERR_INVALID),
        (OPT_STRUCTURED_REPLY, vec![0], ERR_INVALID),
        (OPT_GO, vec![], ERR_INVALID),
        (OPT_GO, vec![0xff; 6], ERR_INVALID),
        (OPT_GO, [string("disk"), vec![0xff, 0xff, 0, 1]].concat(), ERR_INVALID),
        (OPT_GO, [export("disk"), vec![0]].concat(), ERR_INVALID),
        (OPT_GO, export("disk\0"), ERR_INVALID),
        (OPT_GO, export([0xff]), ERR_INVALID),
        (OPT_GO, export("x".repeat(4097)), ERR_INVALID),
        (OPT_GO, export("\u{20ac}".repeat(1365)), ERR_UNKNOWN),
        (OPT_GO, export("\x01".repeat(4096)), ERR_UNKNOWN),
        (OPT_GO, export("../disk"), ERR_UNKNOWN),
        (OPT_LIST_META_CONTEXT, [string("disk"), vec![0xff; 8]].concat(), ERR_INVALID),
        (OPT_SET_META_CONTEXT, queries("disk", &["base:allocation"]), ERR_INVALID),
    ];
    for (case, (code, data, error)) in cases.into_iter().enumerate() {
        let [(kind, text)] = &client.option(code, &data)[..] else { panic!("case {case}") };
        assert_eq!(*kind, error, "case {case}");
        assert!((1..=512).contains(&str::from_utf8(text).unwrap().len()), "case {case}");
    }
    assert_eq!(client.simple().call(READ, 0, 0, 1).chunk, None);
}

#[test]
fn garbage_closes_only_its_own_connection() {
    let fixture = Fixture::new();
    let mut bystander = Client::connect(&fixture).simple();
    let cases: [(u32, &[u8], &str); 4] = [
        (u32::from_be_bytes(*b"GET "), b"", "not an NBD client"),
        (0x1603_0100, b"", "started TLS without NBD_OPT_STARTTLS"),
        (3, &[0; 16], "an option has the wrong magic number"),
        (3, b"IHAVEOPT\0\0\0\x07\xff\xff\xff\xff", "option 7 has 4294967295 bytes"),
    ];
    for (flags, bytes, reason) in cases {
        let mut client = Client::silent(&fixture).greet(flags);
        client.send(bytes);
        client.assert_closed();
        assert_contains(&log(), reason);
    }
    assert_eq!(bystander.call(FLUSH, 0, 0, 0).error, 0);
    fixture.wait_until(|| fixture.server().connections().open == 1);
    assert_eq!(fixture.server().connections().rejected, 4);
}

#[test]
fn abort_is_acknowledged() {
    let mut client = Client::connect(&Fixture::new());
    assert_eq!(client.outcome(OPT_ABORT, b"ignored"), ACK);
    client.assert_closed();
}

#[test]
fn wildcards_list_the_allocation_context_but_do_not_select_it() {
    let mut client = Client::connect(&Fixture::new());
    assert_eq!(client.outcome(OPT_STRUCTURED_REPLY, &[]), ACK);
    let cases: [(&[&str], bool, bool); 4] = [
        (&[], true, false),
        (&["base:"], true, false),
        (&["qemu:dirty-bitmap:x", "base:other", "", "base"], false, false),
        (&["base:allocation", "x-a:b", "base:allocation"], true, true),
    ];
    for (asked, listed, selected) in cases {
        for (code, found) in [(OPT_LIST_META_CONTEXT, listed), (OPT_SET_META_CONTEXT, selected)] {
            let mut replies = client.option(code, &queries("disk", asked));
            assert_eq!(replies.pop(), Some((ACK, vec![])));
            let names: Vec<_> = replies.iter().map(|(_, data)| &data[4..]).collect();
            assert_eq!(names, vec![b"base:allocation"; found.into()], "{asked:?}");
        }
    }
}

#[test]
fn block_status_needs_the_last_selection_to_be_for_the_same_export() {
    let fixture = Fixture::new();
    let cases = [
        (OPT_LIST_META_CONTEXT, queries("other", &[]), 0),
        (OPT_SET_META_CONTEXT, queries("other", &["base:allocation"]), EINVAL),
        (OPT_SET_META_CONTEXT, queries("disk", &[]), EINVAL),
        (OPT_SET_META_CONTEXT, vec![1], EINVAL),
    ];
    for (code, data, error) in cases {
        let mut client = Client::connect(&fixture);
        client.option(OPT_STRUCTURED_REPLY, &[]);
        client.option(OPT_SET_META_CONTEXT, &queries("disk", &["base:allocation"]));
        client.option(code, &data);
        assert_eq!(client.simple().call(BLOCK_STATUS, 0, 0, 512).error, error);
    }
}
