//! The files and subdirectories that a backup of a directory leaves out.

use std::collections::BTreeSet;
use wire::access::matches;

/// Stands for any number of names, including none.
const ANY_DEPTH: &str = "**";
const PATTERN_BYTES_MAX: usize = 200;

/// Absolute paths in which `*` stands for any part of one name, and the name `**` for any number of names.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Exclusions(Vec<Vec<String>>);

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum InvalidExclusion {
    #[error(
        "invalid exclusion {0:?}: give a path below `/` of at most {PATTERN_BYTES_MAX} bytes without `.` and `..`, such as \
         `/staff/*/.cache` or `/**/*.iso`"
    )]
    Syntax(String),
    #[error("`{0}` excludes nothing, because it lies in none of the directories that are backed up")]
    Outside(String),
}

fn names(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').skip(1)
}

/// Returns the positions in a pattern that can follow the names of a path.
fn positions_after(pattern: &[String], path: &str, is_match: fn(&str, &str) -> bool) -> BTreeSet<usize> {
    let is_any_depth = |position: usize| pattern.get(position).is_some_and(|name| name == ANY_DEPTH);
    let skip_any_depth = |start| std::iter::successors(Some(start), move |at| is_any_depth(*at).then_some(at + 1));
    names(path).fold(skip_any_depth(0).collect(), |positions: BTreeSet<usize>, name| {
        let advance = |position: usize| match is_any_depth(position) {
            true => Some(position),
            false => is_match(pattern.get(position)?, name).then_some(position + 1),
        };
        positions.into_iter().filter_map(advance).flat_map(skip_any_depth).collect()
    })
}

impl Exclusions {
    /// Each pattern must be able to match something below one of the `directories`, which may themselves have a `*`.
    pub fn new(patterns: &[&str], directories: &[&str]) -> Result<Exclusions, InvalidExclusion> {
        let mut all = Vec::new();
        for &text in patterns {
            let pattern = Vec::from_iter(names(text).map(String::from));
            let has_plain_names = pattern.iter().all(|name| !matches!(name.as_str(), "" | "." | ".."));
            let is_short_line = text.len() <= PATTERN_BYTES_MAX && !text.contains(char::is_control);
            if !text.starts_with('/') || !has_plain_names || !is_short_line {
                return Err(InvalidExclusion::Syntax(text.into()));
            }
            let may_match = |pattern: &str, name: &str| name.contains('*') || matches(pattern, name);
            let reaches_below = |directory: &&str| {
                positions_after(&pattern, directory, may_match).first().is_some_and(|next| *next < pattern.len())
            };
            // A directory can also name a schedule itself.
            if pattern[0] != ANY_DEPTH && !directories.iter().any(reaches_below) {
                return Err(InvalidExclusion::Outside(text.into()));
            }
            all.push(pattern);
        }
        Ok(Exclusions(all))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, path: &str) -> bool {
        self.0.iter().any(|pattern| positions_after(pattern, path, matches).contains(&pattern.len()))
    }
}
