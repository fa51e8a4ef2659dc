//! Sends every type of message with every role and right, and compares who gets past the link layer with `messages.tsv`.
//!
//! The samples are those that pin the wire format. After adding a message, run the test with `PIN_MESSAGES=1` and review its row.

use super::Cluster;
use super::peer::{Peer, new_client};
use connect::cluster::client_address;
use std::collections::BTreeMap;
use std::path::Path;
use trust::key::NewKey;
use wire::frame::FrameHeader;
use wire::{FromMds, Msg, ToMds};

/// Returns a sample of each message, by the names of its outer variants.
fn samples() -> BTreeMap<String, Msg> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../crates/base/wire/tests/golden/messages");
    let mut all = BTreeMap::new();
    for file in std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        let opcode = file.file_stem().unwrap().to_str().unwrap().parse().unwrap();
        for line in std::fs::read_to_string(file).unwrap().lines() {
            let columns = Vec::from_iter(line.split('\t'));
            let body = data_encoding::HEXLOWER.decode(columns[1].as_bytes()).unwrap();
            let header =
                FrameHeader { opcode, body_len: body.len() as u32, payload_len: 0, body_crc: checksum::crc32c(&body) };
            // Some replies are invalid without their payload, and no client may send their siblings either.
            let Ok(message) = Msg::decode(&header, &body, Default::default()) else { continue };
            let outer = columns[3].split([' ', ')', '[', '"']).next().unwrap().split('(');
            let mut names = Vec::from_iter(outer.take(3).filter(|name| name.starts_with(char::is_uppercase)));
            if let Msg::ToMds(ToMds::Meta { .. }) = message {
                names.extend(columns[3].split_once("op: ").unwrap().1.split([' ', '(', ',']).next());
            }
            all.entry(names.join(" ")).or_insert(message);
        }
    }
    all
}

#[test]
fn each_role_can_send_only_the_messages_in_the_table() {
    let cluster = Cluster::start("messages");
    let client = connect::access::redeem(&cluster.token("--role client"), "client", NewKey::generate()).unwrap();
    let mut keys = vec![("storage", cluster.key("first")), ("client", client)];
    keys.extend(["read", "write", "snapshot", "manage", "monitor"].map(|right| (right, cluster.scoped_key(right))));
    let address = client_address((cluster.0.address(0), 2510).into());
    let mut peers = Vec::from_iter(keys.iter().map(|_| None));
    let mut table = String::new();
    for (id, (name, message)) in (1000..).zip(samples()) {
        let mut accepted = Vec::new();
        for ((role, key), open) in keys.iter().zip(&mut peers) {
            let mut peer = open.take().unwrap_or_else(|| Peer::connect(address, key, new_client(key)));
            let is_reply =
                |reply| matches!(reply, Msg::FromMds(FromMds::Status { id: echoed, .. }) if echoed == id).then_some(());
            if peer.call(&[message.clone(), Msg::ToMds(ToMds::Status { id })], is_reply).is_some() {
                accepted.push(*role);
                *open = Some(peer);
            }
        }
        table += &format!("{name}\t{}\n", if accepted.is_empty() { "-".into() } else { accepted.join(" ") });
    }
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/servers/access/messages.tsv");
    if std::env::var_os("PIN_MESSAGES").is_some() {
        std::fs::write(&path, &table).unwrap();
    }
    let expected = std::fs::read_to_string(path).unwrap();
    table.lines().zip(expected.lines()).for_each(|(row, expected)| assert_eq!(row, expected));
    assert_eq!(table.lines().count(), expected.lines().count());
}
