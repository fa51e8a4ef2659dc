//! The shares that a running server cannot serve, because no directory is at their path.
//!
//! The server keeps an empty file for each in [`SHARES_DIRECTORY`]. `status` therefore needs neither the definitions nor a lookup
//! of each path, which could wait for the holder of a directory lease.

use crate::cluster::ClusterSpec;
use crate::link::Link;
use crate::records;
use anyhow::Result;
use std::time::{Duration, Instant};
use wire::file_shares::SHARES_DIRECTORY;

/// No share's name has this character.
const SEPARATOR: char = '+';

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct UnservedShare {
    /// The name of the server's HA service. The report is outdated unless that service runs.
    pub server: String,
    pub share: String,
}

impl UnservedShare {
    pub fn file_name(&self) -> String {
        format!("{}{SEPARATOR}{}", self.server, self.share)
    }

    fn from_file_name(name: &str) -> Option<UnservedShare> {
        let (server, share) = name.split_once(SEPARATOR)?;
        Some(UnservedShare { server: server.into(), share: share.into() })
    }
}

pub fn list(link: &mut Link) -> Result<Vec<UnservedShare>> {
    let files = records::list_files(link, SHARES_DIRECTORY)?;
    Ok(files.iter().filter_map(|(name, _)| UnservedShare::from_file_name(name)).collect())
}

/// The last listing, with the version of the directory at that time.
#[derive(Default)]
pub(crate) struct Cache {
    version: Option<u64>,
    pub shares: Vec<UnservedShare>,
}

impl Cache {
    /// Opens a session if the directory has changed to `version`. After a failure, the next call tries again.
    pub fn refresh(&mut self, at: &ClusterSpec, version: Option<u64>, limit: Duration) {
        if version == self.version {
            return;
        }
        let deadline = Instant::now() + limit;
        let read = |mut link: Link| {
            link.set_deadline(Some(deadline));
            let shares = list(&mut link)?;
            link.close().map(|()| shares)
        };
        let listed = if version.is_some() { Link::open(at, limit).and_then(read) } else { Ok(Vec::new()) };
        if let Ok(shares) = listed {
            *self = Cache { version, shares };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_unchanged() {
        let unserved = UnservedShare { server: "docs".into(), share: "sales-2.a".into() };
        assert_eq!(unserved.file_name(), "docs+sales-2.a");
        assert_eq!(UnservedShare::from_file_name("docs+sales-2.a"), Some(unserved));
        assert_eq!(UnservedShare::from_file_name("docs"), None);
    }
}
