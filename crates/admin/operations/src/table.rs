//! The table of operations.
//!
//! A row has the route, the id, the rights and the handler. The commands and the [effect](crate::effect) follow, and then the
//! text for the OpenAPI document.

/// Appends a group of operations to `$all`.
macro_rules! operations {
    ($all:ident, $tag:literal: $(
        $line:literal, $id:ident, $needs:ident, $handler:path,
        [$($command:literal),*], $effect:expr,
        $text:literal;
    )+) => {$(
        let row = crate::operation::Row {
            tag: $tag,
            line: $line,
            id: stringify!($id),
            needs: $needs,
            commands: &[$($command),*],
            text: $text,
        };
        $all.push(crate::Operation::new(row, $handler, $effect));
    )+};
}

mod access;
mod backups;
#[cfg(test)]
mod checks;
mod cluster;
mod files;
mod ha;
mod mirrors;
mod notifications;
mod requests;
mod snapshots;
mod targets;
mod volumes;

use crate::{Needs, Operation};
use manage::access::Rights;
use std::sync::LazyLock;

const READ: Needs = Needs::Rights(Rights::READ);
const SNAPSHOT: Needs = Needs::Rights(Rights::SNAPSHOT);
pub(crate) const MANAGE: Needs = Needs::Rights(Rights::MANAGE);
pub(crate) const WRITE_AND_SNAPSHOT: Needs = Needs::Rights(Rights::WRITE.with(Rights::SNAPSHOT));
pub(crate) const MANAGE_AND_SNAPSHOT: Needs = Needs::Rights(Rights::MANAGE.with(Rights::SNAPSHOT));
const UNSCOPED: Needs = Needs::NoScope;
pub(crate) const ADMINISTRATOR: Needs = Needs::Administrator;
const OWN_PASSWORD: Needs = Needs::OwnPassword;

pub static ALL: LazyLock<Vec<Operation>> = LazyLock::new(|| {
    let mut all = Vec::new();
    volumes::add(&mut all);
    snapshots::add(&mut all);
    files::add(&mut all);
    backups::add(&mut all);
    mirrors::add(&mut all);
    requests::add(&mut all);
    targets::add(&mut all);
    access::add(&mut all);
    notifications::add(&mut all);
    cluster::add(&mut all);
    ha::add(&mut all);
    all
});

/// An operation, with the decoded values in the path that has led to it.
pub struct Found {
    pub operation: &'static Operation,
    pub values: Vec<(&'static str, String)>,
}

/// Returns the operations of all methods that have this path, which is below [`crate::PREFIX`] and still percent-encoded.
pub fn matching(path: &str) -> impl Iterator<Item = Found> {
    ALL.iter().filter_map(move |operation| Some(Found { operation, values: operation.matches(path)? }))
}
