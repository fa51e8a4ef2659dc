//! What is written reads back the same, and is valid.

use crate::{CONSTRAINTS, EXAMPLE, HEARTBEAT, HISTORY, read};
use ha_policy::model::{NodeState, Probed, ResourceHistory};

#[test]
fn a_current_document_reads_back_unchanged() {
    for document in [EXAMPLE, HISTORY] {
        let cluster = read(document);
        assert_eq!(read(cib::write(&cluster)), cluster);
    }
}

#[test]
fn converted_documents_have_valid_unique_ids_and_are_stable() {
    for document in [HEARTBEAT, CONSTRAINTS] {
        let written = cib::write(&read(document));
        // A duplicate ID would be a finding.
        assert_eq!(cib::write(&read(&written)), written);
        assert!(!written.contains("<nvpair id=\"1\""), "an XML ID cannot start with a digit");
    }
    let device = read(cib::write(&read(CONSTRAINTS))).configuration.resources.remove(2);
    assert_eq!(device.primitives()[0].description.as_deref(), Some("<&\n"));
}

#[test]
fn probes_are_summarised_when_read_and_spelled_out_when_written() {
    let mut cluster = read(EXAMPLE);
    let probed = Probed::AllExcept(["web-disk".to_string()].into());
    let resources = cluster.configuration.primitives().take(1).map(ResourceHistory::clean_probe).collect();
    cluster.state.nodes =
        vec![NodeState { probed, ..NodeState::online("node1") }, NodeState { resources, ..NodeState::online("node2") }];
    let written = cib::write(&cluster);
    assert_eq!(written.matches("<lrm_rsc_op ").count(), 11 + 1);
    assert_eq!(read(&written), cluster);
    assert_eq!(read(written.replace('"', "'")), cluster, "single quotes take the reader's slow path");

    // The last probe is written like the others, but has found the resource active.
    let last = written.find(r#"<lrm_resource id="queue-daemon""#).unwrap();
    let found = written[..last].to_string() + &written[last..].replacen(r#"rc-code="7""#, r#"rc-code="0""#, 1);
    assert_eq!(read(found).state.nodes[0].resources[0].id, "queue-daemon");
}
