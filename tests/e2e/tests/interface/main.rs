//! Checks that every released command, flag, exit code, JSON key, event kind, setting, mount option, metric and HTTP
//! route still works, as `docs/reference/compatibility.md` guarantees.
//!
//! The files in `released/` were recorded from releases 0.1 (commit a4571e1), 0.3 (commit f275ac54) and 0.4 (commit 7e85a855).
//! Never change or remove a line. [`unrecorded`] finds what they lack, and adds it for a new release.
//!
//! [`typed_input`] checks the forms that options and files accept, [`web`] the dashboard's API, [`rest_api`] the
//! REST API, and [`nouns_and_verbs`] that the current names of commands do what the released ones do.

mod cluster;
mod command_line;
mod definitions;
#[allow(dead_code, reason = "other tests use the rest of the fixture")]
#[path = "../fixture/mod.rs"]
mod fixture;
mod help;
mod manual;
mod nouns_and_verbs;
mod observed;
mod openapi;
mod recorded;
mod records;
mod rest_api;
mod scenario;
mod script;
mod stored;
mod typed_input;
mod unrecorded;
mod volumes_and_nodes;
mod web;
mod wire_names;

/// Returns the lines of a file in `released/`, without comments.
fn entries(file: &str) -> impl Iterator<Item = &str> {
    file.lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
}

#[track_caller]
fn assert_none_missing(what: &str, missing: &[String]) {
    assert!(missing.is_empty(), "these released {what} no longer work:\n  {}", missing.join("\n  "));
}
