//! The volumes and directories that a scoped key reaches, and its rights to them.

use serde::{Deserialize, Serialize};

const PATTERNS_MAX: usize = 32;
const PATTERN_MAX: usize = 128;

/// A set of rights. Each constant includes the rights that it needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Rights(pub u8);

impl Rights {
    pub const NONE: Rights = Rights(0);
    /// List volumes, and read them and their snapshots.
    pub const READ: Rights = Rights(1);
    pub const WRITE: Rights = Rights(2).with(Rights::READ);
    /// Take, schedule and delete snapshots.
    pub const SNAPSHOT: Rights = Rights(4).with(Rights::READ);
    /// Create, clone, resize, rename, attach and delete volumes.
    pub const MANAGE: Rights = Rights(8).with(Rights::WRITE);
    /// Read the status and the events of the whole cluster.
    pub const MONITOR: Rights = Rights(16);
    /// Send the messages that only directories need. It is never part of a scope; see [`Scope::certified_rights`].
    pub const DIRECTORIES: Rights = Rights(32);
    pub const NAMED: [(&str, Rights); 5] = [
        ("read", Rights::READ),
        ("write", Rights::WRITE),
        ("snapshot", Rights::SNAPSHOT),
        ("manage", Rights::MANAGE),
        ("monitor", Rights::MONITOR),
    ];

    pub const fn with(self, other: Rights) -> Rights {
        Rights(self.0 | other.0)
    }

    pub const fn contains(self, other: Rights) -> bool {
        self.0 & other.0 == other.0
    }

    pub fn names(self) -> Vec<&'static str> {
        Rights::NAMED.into_iter().filter(|(_, right)| self.contains(*right)).map(|(name, _)| name).collect()
    }
}

impl core::str::FromStr for Rights {
    type Err = ScopeError;
    /// Parses names that are separated by commas.
    fn from_str(list: &str) -> Result<Rights, ScopeError> {
        list.split(',').map(str::trim).try_fold(Rights::NONE, |all, name| {
            let known = Rights::NAMED.into_iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
            known.map(|(_, right)| all.with(right)).ok_or_else(|| ScopeError::Right(name.into()))
        })
    }
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ScopeError {
    #[error("unknown right `{0}`; the rights are read, write, snapshot, manage and monitor")]
    Right(String),
    #[error("invalid pattern `{0}`: use 1 to {PATTERN_MAX} letters, digits, `.`, `-` and `_`, with `*` for any text")]
    Pattern(String),
    #[error("a key can have at most {PATTERNS_MAX} patterns")]
    TooManyPatterns,
    #[error("these rights need at least one pattern of volume names")]
    NoVolumes,
    #[error("these rights give no access to volumes; add `read`, or name no volumes")]
    NoRights,
    #[error(
        "invalid directory pattern `{0}`: use a path such as `/teams/a-*` of at most {PATTERN_MAX} characters. Its names consist \
         of letters, digits, `.`, `-` and `_`, and start with a letter or digit. Only the last name may have a `*`"
    )]
    DirectoryPattern(String),
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Scope {
    /// Volume names in which `*` stands for any text. An entry that starts with `/` is a pattern of directories instead.
    pub volumes: Vec<String>,
    pub rights: Rights,
}

impl Scope {
    pub fn check(&self) -> Result<(), ScopeError> {
        if let Some(pattern) = self.volume_patterns().find(|pattern| !is_valid_pattern(pattern)) {
            return Err(ScopeError::Pattern(pattern.into()));
        }
        if let Some(pattern) = self.directory_patterns().find(|pattern| !is_valid_directory_pattern(pattern)) {
            return Err(ScopeError::DirectoryPattern(pattern.into()));
        }
        match (self.volumes.len(), self.rights.contains(Rights::READ)) {
            (0, true) => Err(ScopeError::NoVolumes),
            (0, false) if self.rights == Rights::MONITOR => Ok(()),
            (_, false) => Err(ScopeError::NoRights),
            (..=PATTERNS_MAX, true) => Ok(()),
            (_, true) => Err(ScopeError::TooManyPatterns),
        }
    }

    /// Whether it includes the volume with this name.
    pub fn includes(&self, name: &[u8]) -> bool {
        self.volume_patterns().any(|pattern| matches_entry(pattern, name))
    }

    pub fn volume_patterns(&self) -> impl Iterator<Item = &str> {
        self.volumes.iter().map(String::as_str).filter(|pattern| !pattern.starts_with('/'))
    }

    pub fn directory_patterns(&self) -> impl Iterator<Item = &str> {
        self.volumes.iter().map(String::as_str).filter(|pattern| pattern.starts_with('/'))
    }

    pub fn has_directories(&self) -> bool {
        self.directory_patterns().next().is_some()
    }

    /// The rights in the key's certificate, which decide on the messages that it may send.
    pub fn certified_rights(&self) -> Rights {
        if self.has_directories() { self.rights.with(Rights::DIRECTORIES) } else { self.rights }
    }
}

fn is_valid_directory_pattern(pattern: &str) -> bool {
    let is_valid_name = |name: &str| is_valid_pattern(name) && !name.starts_with(['.', '-', '_']);
    pattern.len() <= PATTERN_MAX
        && pattern.split('/').skip(1).all(is_valid_name)
        && pattern.rsplit_once('/').is_some_and(|(parent, _)| !parent.contains('*'))
}

/// Whether the name of a volume or directory matches a pattern. It has to start with a letter or digit, so that no pattern
/// matches the cluster's own directories or a temporary name.
pub fn matches_entry(pattern: &str, name: &[u8]) -> bool {
    name.first().is_some_and(u8::is_ascii_alphanumeric) && str::from_utf8(name).is_ok_and(|name| matches(pattern, name))
}

pub fn is_valid_pattern(pattern: &str) -> bool {
    (1..=PATTERN_MAX).contains(&pattern.len())
        && pattern.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-*".contains(&byte))
}

/// Whether a name matches a pattern in which `*` stands for any text.
pub fn matches(pattern: &str, name: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == name };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    let between = name.strip_prefix(first).and_then(|name| name.strip_suffix(last));
    between
        .and_then(|between| middle.split('*').try_fold(between, |rest, part| Some(rest.split_once(part)?.1)))
        .is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_for_any_text() {
        for (pattern, yes, no) in [
            ("vm", "vm", "vm1"),
            ("vm-*", "vm-", "vm"),
            ("*-disk", "a-disk", "a-disk2"),
            ("ab*ba", "abba", "aba"),
            ("a*b*c*d", "a.bb.c.d", "a.c.b.d"),
            ("*", "x", ".x.new"),
        ] {
            let scope = Scope { volumes: vec![pattern.into()], rights: Rights::READ };
            assert!(scope.includes(yes.as_bytes()) && !scope.includes(no.as_bytes()), "{pattern}");
        }
    }

    #[test]
    fn a_right_includes_those_that_it_needs() {
        assert_eq!("Manage, monitor".parse().map(Rights::names), Ok(vec!["read", "write", "manage", "monitor"]));
        assert_eq!("read,all".parse::<Rights>(), Err(ScopeError::Right("all".into())));
    }
}
