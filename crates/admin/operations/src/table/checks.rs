//! Fails if a row of the table forgets a part of its description. The `pstorage` binary compares the rows with its commands.

use super::ALL;
use crate::Part;
use crate::secrets::UNLOGGED_FIELDS;
use schemars::SchemaGenerator;
use std::collections::BTreeSet;

/// An operation with one of these words in its id, or with the method `DELETE`, is presumed to destroy something.
const DESTRUCTIVE_WORDS: [&str; 12] =
    ["delete", "remove", "purge", "prune", "revoke", "roll", "destroy", "discard", "clear", "erase", "wipe", "drop"];

/// The operations that look destructive but are not, with the reason.
const NOT_DESTRUCTIVE: &[(&[&str], &str)] = &[
    (
        &["end_maintenance", "cancel_drain", "cancel_host_removal", "end_standby", "resume_job"],
        "It ends a state that another operation can start again.",
    ),
    (&["detach_volume", "unfence_node"], "It changes who may write, and removes nothing."),
    (
        &["delete_schedule", "delete_initiator", "delete_portal", "remove_site_preference", "reset_setting"],
        "It removes a setting that has neither data nor a secret.",
    ),
    (&["clear_damage"], "It changes no data, and the leader records it in the audit log."),
    (&["delete_directory_schedule"], "The schedule's snapshots stay."),
    (&["remove_disk"], "It first moves the data to other disks, and refuses if it cannot."),
    (&["revoke_join_token"], "A join token is addressed by its id, and hosts that have used it keep their keys."),
];

#[test]
fn an_operation_that_removes_something_is_destructive_or_has_a_reason() {
    let exempt = BTreeSet::from_iter(NOT_DESTRUCTIVE.iter().flat_map(|(ids, _)| ids.iter().copied()));
    let undeclared = ALL.iter().filter(|operation| {
        let has_word = operation.id.split('_').any(|word| DESTRUCTIVE_WORDS.contains(&word));
        (has_word || operation.method == "DELETE") && !operation.is_destructive
    });
    let undeclared = BTreeSet::from_iter(undeclared.map(|operation| operation.id));
    let different = Vec::from_iter(undeclared.symmetric_difference(&exempt));
    assert!(different.is_empty(), "declare {different:?} with `destroys`, or update the list of exceptions");
}

#[test]
fn only_queries_and_previews_leave_no_audit_record() {
    for operation in ALL.iter() {
        assert_eq!(operation.is_read, operation.method == "GET" || operation.id == "preview", "{}", operation.id);
    }
}

#[test]
fn an_action_names_only_values_that_every_request_has() {
    let mut generator = SchemaGenerator::default();
    for operation in ALL.iter() {
        let mut mandatory = BTreeSet::new();
        for part in &operation.parts {
            let (Part::Path(fields) | Part::Query(fields) | Part::Body(fields)) = part else { continue };
            let schema = (fields.definition)(&mut generator).to_value();
            let names = schema["required"].as_array().into_iter().flatten().filter_map(|name| name.as_str());
            let is_secret = |name: &&str| matches!(part, Part::Body(_)) && UNLOGGED_FIELDS.contains(name);
            mandatory.extend(names.filter(|name| !is_secret(name)).map(String::from));
        }
        for piece in operation.template.unwrap_or_default().split('{').skip(1) {
            let name = piece.split_once('}').unwrap().0;
            assert!(mandatory.contains(name), "{} has no mandatory `{name}` that may be logged", operation.id);
        }
    }
}

#[test]
fn ids_and_routes_are_unique() {
    assert_eq!(BTreeSet::from_iter(ALL.iter().map(|operation| operation.id)).len(), ALL.len());
    assert_eq!(BTreeSet::from_iter(ALL.iter().map(|operation| (operation.method, operation.path))).len(), ALL.len());
}
