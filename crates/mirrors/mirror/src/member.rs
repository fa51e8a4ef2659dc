//! Names the members of a mirror. A member keeps its name when its volume is renamed, and no later volume gets that name.
//!
//! | Form | Volume |
//! |---|---|
//! | `db` | It had this name when the mirror was added. |
//! | `db+1a2b3c4d` | It was added later. |
//! | Either, followed by `~5e6f7a8b` | It has replaced that member, and cannot share a copy with it, because its volume key differs. |

use wire::volume::check_name;

const LATER: char = '+';
const REPLACED: char = '~';
const SUFFIXES_MAX: usize = 18;

/// Returns the member for a volume that is added to an existing mirror.
pub fn added(volume: &str, random: u32) -> String {
    format!("{volume}{LATER}{random:08x}")
}

pub fn replacement(member: &str, random: u32) -> String {
    format!("{}{REPLACED}{random:08x}", slot(member))
}

/// Returns the part that a member shares with its replacements.
pub fn slot(member: &str) -> &str {
    member.split_once(REPLACED).map_or(member, |(slot, _)| slot)
}

/// Returns the name that the member's volume had at first.
pub fn first_name(member: &str) -> &str {
    member.split_once([LATER, REPLACED]).map_or(member, |(name, _)| name)
}

/// Whether the mirror has had the member from its start.
pub fn is_original(member: &str) -> bool {
    first_name(member) == member
}

pub(crate) fn is_valid(member: &str) -> bool {
    let (name, suffixes) = member.split_at(first_name(member).len());
    check_name(name).is_ok()
        && suffixes.len() <= SUFFIXES_MAX
        && suffixes.chars().all(|c| c.is_ascii_hexdigit() || c == LATER || c == REPLACED)
}
