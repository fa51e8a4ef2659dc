//! Tests of the reader and the writer through the crate's interface.

mod dialects;
mod refusals;
mod spellings;
mod writing;

use ha_policy::model::Cluster;

const EXAMPLE: &str = include_str!("../../../../../package/examples/ha-cluster.xml");
const HEARTBEAT: &str = include_str!("../../../../../fuzz/corpus/cib/heartbeat");
const CONSTRAINTS: &str = include_str!("../../../../../fuzz/corpus/cib/constraints");
const HISTORY: &str = include_str!("../../../../../fuzz/corpus/cib/history");

/// Reads a document that must have nothing wrong with it.
#[track_caller]
fn read(document: impl AsRef<[u8]>) -> Cluster {
    let document = cib::read(document.as_ref()).unwrap();
    assert_eq!(document.findings, []);
    document.cluster
}

#[track_caller]
fn edited(document: &str, from: &str, to: &str) -> String {
    assert!(document.contains(from), "`{from}` is not in the document");
    document.replacen(from, to, 1)
}

fn line_of(document: &str, text: &str) -> usize {
    document[..document.find(text).unwrap()].matches('\n').count() + 1
}
