//! The empty files among the hosts' records whose extended attributes hold the dashboard's records.

use anyhow::Result;
use session::link::Link;
use session::records;
use types::InodeId;
use wire::volume::HOSTS_DIRECTORY;

pub(crate) fn find(link: &mut Link, name: &str) -> Result<Option<InodeId>> {
    records::find(link, HOSTS_DIRECTORY, name)
}

/// Returns the existing file if another host has just created it.
pub(crate) fn create(link: &mut Link, name: &str) -> Result<InodeId> {
    records::create(link, HOSTS_DIRECTORY, name)
}
