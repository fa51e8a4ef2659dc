//! The check of a store's catalog after a restore of the metadata.

use csnap::restore::Backup;
use csnap_store::{Catalog, CloneRecord, CloneState, Snapshot};

fn catalog() -> Catalog {
    let snapshot = |id: u32, created| Snapshot {
        id,
        uuid: id.into(),
        name: format!("s{id}"),
        size: 1,
        created,
        priority: 0,
        schedule: None,
        is_deleted: false,
    };
    let clone = |id: u32, base| CloneRecord { id, base, device: [id as u8; 16], state: CloneState::Linked };
    let snapshots = vec![snapshot(1, 100), snapshot(4, 990), snapshot(6, 1000)];
    Catalog { last_id: 7, snapshots, clones: vec![clone(2, 1), clone(7, 6)], ..Catalog::default() }
}

fn backup() -> Backup {
    Backup { time: 1000, generation: Some(4), clones: vec![(2, [2; 16]), (3, [3; 16])], origin_has_gaps: false }
}

#[test]
fn clones_must_be_known_to_both_sides() {
    let result = backup().reconcile(catalog());
    let states: Vec<_> = result.catalog.clones.iter().map(|clone| clone.state).collect();
    assert_eq!(states, [CloneState::Linked, CloneState::Deleted]);
    assert_eq!((&result.unknown_clones[..], result.removed.len()), (&[[3; 16]][..], 0));
    assert_eq!(backup().reconcile(result.catalog.clone()), result);
}

#[test]
fn later_snapshots_are_removed_if_the_origin_has_gaps() {
    let removed = |backup: Backup| Backup { origin_has_gaps: true, ..backup }.reconcile(catalog()).removed;
    assert_eq!(removed(backup()), ["s6"]);
    assert_eq!(removed(Backup { generation: None, clones: vec![], ..backup() }), ["s4", "s6"]);
    assert_eq!(removed(Backup { generation: None, clones: vec![(5, [5; 16])], ..backup() }), ["s6"]);
}
