//! The documents outlive an upgrade, and pass between managers of different releases.

use crate::simulation;
use data_encoding::HEXLOWER;
use ha::documents::{AttributeChange, Orders, Report, Request, Requests, decode, encode};
use serde::Serialize;
use serde::de::DeserializeOwned;

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/managers/documents-v1.tsv");

fn check<T: Serialize + DeserializeOwned + Default + std::fmt::Debug>(bytes: &[u8]) -> String {
    let document: T = decode(bytes).unwrap();
    assert_eq!(encode(&document), bytes);
    assert!((1..bytes.len()).all(|length| decode::<T>(&bytes[..length]).is_err()));
    format!("{document:?}")
}

fn line(kind: &str, bytes: &[u8]) -> String {
    let meaning = match kind {
        "orders" => check::<Orders>(bytes),
        "report" => check::<Report>(bytes),
        _ => check::<Requests>(bytes),
    };
    format!("{kind}\t{}\t{meaning}\n", HEXLOWER.encode(bytes))
}

#[test]
fn stored_documents_keep_their_meaning() {
    if std::env::var_os("PIN_DOCUMENTS").is_some() {
        let mut requests = Requests::default();
        requests.add(Request::Move { resource: "db".into(), node: "n1".into() });
        requests.add(Request::Cleanup { primitives: vec!["disk".into()], node: Some("n2".into()) });
        // Each sample shows a name that no earlier one has.
        let (mut text, mut names) = (line("requests", &encode(&requests)), std::collections::BTreeSet::new());
        for (kind, bytes) in (0..40).flat_map(simulation::documents).filter(|(_, bytes)| !bytes.is_empty()) {
            let (line, known) = (line(kind, &bytes), names.len());
            let words = line.split(|c: char| !c.is_alphabetic()).filter(|word| word.starts_with(char::is_uppercase));
            names.extend(words.map(String::from));
            text.extend((names.len() > known).then_some(line));
        }
        std::fs::write(FILE, text).unwrap();
    }
    for pinned in std::fs::read_to_string(FILE).unwrap().lines() {
        let [kind, hex, _] = pinned.split('\t').collect::<Vec<_>>()[..] else { panic!("malformed line") };
        let bytes: Vec<u8> = HEXLOWER.decode(hex.as_bytes()).unwrap();
        assert_eq!(line(kind, &bytes).trim_end(), pinned);
    }
}

#[test]
fn an_older_release_reads_a_change_of_an_attribute_as_a_cleanup_on_no_node() {
    let stored = |request: Request| encode(&Requests { last: 1, open: [(1, request)].into() });
    for value in [None, Some(""), Some("HS:sync")] {
        let (manager, name) = (types::Incarnation(17), "state".into());
        let change = Request::SetAttribute(AttributeChange { manager, name, value: value.map(String::from) });
        let words = ["#set-attribute", "17", "state"].into_iter().chain(value).map(String::from);
        let bytes = stored(Request::Cleanup { primitives: words.collect(), node: Some(String::new()) });
        assert_eq!(stored(change.clone()), bytes);
        assert_eq!(decode::<Requests>(&bytes).unwrap().open[&1], change);
    }
}
