//! Tips for the commands that other storage systems have. The most similar name here is often another feature.

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue};
use std::ffi::OsString;

const TAKE: &str = "`pstorage volume snapshot VOLUME@NAME` takes a snapshot";
const LIST: &str = "`pstorage volume snapshots VOLUME` lists a volume's snapshots";
const DELETE: &str = "`pstorage volume delete VOLUME@NAME` deletes a snapshot";
const ROLL_BACK: &str = "`pstorage volume rollback VOLUME@NAME` returns a volume to a snapshot";
const UNDELETE: &str = "`pstorage volume undelete VOLUME` restores a deleted volume";
const RESTORE: &str = "`pstorage backup restore` restores a backup";
const CLONE: &str = "`pstorage volume clone VOLUME@NAME NEW` creates a volume from a snapshot";
const FLATTEN: &str = "`pstorage volume flatten NEW` makes the clone an independent copy";
const DIRECTORIES: &str = "`pstorage fs snapshot --help` describes the snapshots of files and directories";

/// `before` and `after` are the arguments next to the unknown word.
fn tips(before: &str, word: &str, after: &str) -> &'static [&'static str] {
    match (before, word, after) {
        ("volume", "copy" | "cp", _) => &[TAKE, CLONE, FLATTEN],
        ("volume", "restore", _) => &[UNDELETE, ROLL_BACK, RESTORE],
        ("volume", "health" | "status", _) => &["`pstorage volume list` shows the health of each volume"],
        ("fs", "snap", _) => &[DIRECTORIES],
        (_, "snap" | "snapshot", "create" | "add" | "take") => &[TAKE, DIRECTORIES],
        (_, "snap" | "snapshot", "list" | "ls") | (_, "snapshots", _) => &[LIST, DIRECTORIES],
        (_, "snap" | "snapshot", "delete" | "remove" | "rm") => &[DELETE, DIRECTORIES],
        (_, "snap" | "snapshot", "rollback" | "restore") => &[ROLL_BACK, DIRECTORIES],
        (_, "snap" | "snapshot", _) => &[TAKE, LIST, DIRECTORIES],
        (_, "health", _) => &["`pstorage status` shows whether data is safe and available"],
        (_, "df", _) => &["`pstorage disk list` shows the space of each disk"],
        _ => &[],
    }
}

/// Replaces the suggestion for an unknown command, if that is one of the usual guesses.
pub fn with_better_tip(mut error: clap::Error, args: &[OsString]) -> clap::Error {
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) else { return error };
    let Some(position) = args.iter().skip(1).position(|arg| arg == word.as_str()) else { return error };
    let text_at = |index: usize| args.get(index).and_then(|arg| arg.to_str()).unwrap_or_default();
    // `position` does not count the program's name.
    let tips = tips(text_at(position), word, text_at(position + 2));
    if !tips.is_empty() {
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips.iter().map(StyledStr::from).collect()));
    }
    error
}
