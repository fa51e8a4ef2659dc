//! The tag that describes a directory of a backup, so that a listing needs no tree.

use crate::images::layout::escape;

pub const TAG_PREFIX: &str = "pstorage-directory/";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirectorySummary {
    pub path: String,
    /// The sum of the sizes of its files, with their holes. A file with several links counts once.
    pub size: u64,
    /// The number of entries of all kinds below it.
    pub files: u64,
    /// Distinguishes it from other directories that have had its path.
    pub inode: u64,
    /// The number of its files that had lost data before they were read.
    pub damaged: u64,
}

impl DirectorySummary {
    /// Whether `path` is this directory, or lies below it.
    pub fn contains(&self, path: &str) -> bool {
        contains(&self.path, path)
    }

    pub(crate) fn to_tag(&self) -> String {
        let damaged = if self.damaged > 0 { format!("/{}", self.damaged) } else { String::new() };
        format!("{TAG_PREFIX}{}/{}/{}/{}{damaged}", escape(&self.path), self.size, self.files, self.inode)
    }

    pub(crate) fn from_tag(tag: &str) -> Option<Self> {
        let mut fields = tag.strip_prefix(TAG_PREFIX)?.split('/');
        Some(Self {
            path: percent_encoding::percent_decode_str(fields.next()?).decode_utf8().ok()?.into(),
            size: fields.next()?.parse().ok()?,
            files: fields.next()?.parse().ok()?,
            inode: fields.next()?.parse().ok()?,
            damaged: fields.next().map_or(Ok(0), str::parse).ok()?,
        })
    }
}

pub fn contains(directory: &str, path: &str) -> bool {
    path.strip_prefix(directory).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The tag of every backup that has an [`incomplete_tag`]. restic can filter by it.
pub const INCOMPLETE_TAG: &str = "incomplete";

/// Returns the tag of a backup that lacks files of the directory with this path, because they could not be read or stored.
pub fn incomplete_tag(path: &str) -> String {
    format!("pstorage-incomplete/{}", escape(path))
}
