//! Reports the settings, the policy and the damaged files.

use super::files::with_paths;
use crate::context::Context;
use crate::ledger::given_up_key;
use crate::web_tokens::host_file;
use types::InodeId;
use wire::admin::FileProblem;
use wire::admin_records::{AdminRecords, HOST_XATTR, POLICY_FILE};
use wire::names::{MetaOp, MetaOutcome};
use wire::settings::Setting;

/// The number of damaged files that a reply names.
const NAMED_FILES: usize = 5;
/// The number of entries of the report of files that a reply examines.
const EXAMINED_FILES: usize = 20_000;

/// Returns `None` on a follower.
pub(crate) fn admin_records(cx: &Context) -> Option<AdminRecords> {
    cx.leadership?;
    let reported = cx.state.reported_files(InodeId::NONE).take(EXAMINED_FILES);
    let damaged = Vec::from_iter(reported.filter(|(_, problem)| *problem == FileProblem::Salvaged));
    let damaged_files = with_paths(cx, damaged.iter().copied().take(NAMED_FILES));
    Some(AdminRecords {
        settings: cx.state.settings().filter(|(name, _)| Setting::from_name(name).is_some()).collect(),
        policy: policy(cx),
        given_up: cx.state.releasing().filter(|cs| cx.state.setting(&given_up_key(*cs)).is_some()).collect(),
        may_have_more: damaged.len() > damaged_files.len() || cx.state.reported_file_count() > EXAMINED_FILES as u64,
        damaged_files,
    })
}

fn policy(cx: &Context) -> Option<Vec<u8>> {
    let ino = host_file(&cx.state, POLICY_FILE)?.ino;
    match cx.state.query(&MetaOp::Getxattr { ino, name: HOST_XATTR.into() }) {
        Ok(MetaOutcome::Body(json)) => Some(json),
        _ => None,
    }
}
