//! The quotas of directories.

use crate::Observer;
use anyhow::Result;
use input::config::Assignment;
use session::bail_as;
use session::error::{ErrorKind, OrError};
use session::link::Link;
use terminal::units;
use types::InodeId;
use types::plural;
use wire::details::{Quota, Space, Usage};
use wire::names::{MetaError, MetaOp, MetaOutcome};
use wire::owner_quotas::UNLIMITED;

/// The limits to change. 0 removes one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct QuotaChange {
    pub bytes: Option<u64>,
    pub files: Option<u64>,
}

impl QuotaChange {
    /// Parses the quota attributes, and returns the others.
    pub fn extract(changes: &[String]) -> crate::Result<(QuotaChange, Vec<String>)> {
        let (mut quota, mut others) = (QuotaChange::default(), Vec::new());
        for text in changes {
            let assignment = Assignment::parse(text).ok();
            match assignment.as_ref().map(|a| (a.name.as_str(), a.value)) {
                Some(("quota-bytes", value)) if value.eq_ignore_ascii_case("none") => quota.bytes = Some(0),
                Some(("quota-files", value)) if value.eq_ignore_ascii_case("none") => quota.files = Some(0),
                Some(("quota-bytes", value)) => {
                    let bytes = input::size::bytes(value).ok().filter(|bytes| *bytes > 0);
                    let error =
                        || format!("invalid quota-bytes `{value}`: expected a size above 0 such as 10G, or `none`");
                    quota.bytes = Some(bytes.or_error(ErrorKind::InvalidInput, error)?);
                }
                Some(("quota-files", value)) => {
                    let error = || format!("invalid quota-files `{value}`: expected a number above 0, or `none`");
                    quota.files =
                        Some(value.parse().ok().filter(|files| *files > 0).or_error(ErrorKind::InvalidInput, error)?);
                }
                _ => others.push(text.clone()),
            }
        }
        Ok((quota, others))
    }
    /// Parses the limits of a user or group, for which `unlimited` overrides the default.
    pub fn parse_for_owner(changes: &[String]) -> crate::Result<QuotaChange> {
        let mut quota = QuotaChange::default();
        for text in changes {
            let unlimited = Assignment::parse(text).ok().filter(|a| a.value.eq_ignore_ascii_case("unlimited"));
            let change = match unlimited.as_ref().map(|a| a.name.as_str()) {
                Some("quota-bytes") => QuotaChange { bytes: Some(UNLIMITED), files: None },
                Some("quota-files") => QuotaChange { bytes: None, files: Some(UNLIMITED) },
                _ => QuotaChange::extract(std::slice::from_ref(text))?.0,
            };
            let error = || format!("`{text}` does not apply to a user or group: expected quota-bytes or quota-files");
            let change = Some(change).filter(|change| !change.is_empty()).or_error(ErrorKind::InvalidInput, error)?;
            quota = QuotaChange { bytes: change.bytes.or(quota.bytes), files: change.files.or(quota.files) };
        }
        Ok(quota)
    }
    pub fn is_empty(self) -> bool {
        self == QuotaChange::default()
    }
    /// Applies the change, and warns if the directory already holds more.
    pub(super) fn apply(self, link: &mut Link, ino: InodeId, path: &str, observer: &dyn Observer) -> Result<()> {
        match link.meta(MetaOp::SetQuota { ino, bytes: self.bytes, files: self.files })? {
            Err(MetaError::NotDir) => {
                bail_as!(InvalidInput, "`{path}` is not a directory; set the quota on the directory that holds it")
            }
            result => {
                result.map_err(|e| ErrorKind::from(&e).error(format!("cannot set the quota of `{path}`: {e}")))?
            }
        };
        if let Some(QuotaReport { used, .. }) = QuotaReport::fetch(link, ino)?.filter(QuotaReport::is_exceeded) {
            let (bytes, files) = (units::bytes(used.bytes), used.files);
            observer.note(&format!(
                "`{path}` is over its quota, with {bytes} in {}; it cannot grow until some are deleted",
                plural::count(files, "file")
            ));
        }
        Ok(())
    }
}

/// The quota and the use of a directory, or of one owner below it.
#[derive(Clone, Copy, Debug)]
pub struct QuotaReport {
    /// 0 stands for no limit.
    pub limit: Usage,
    pub used: Usage,
    /// The bytes and the files that remain: the least that this directory's quota and those above it leave.
    pub left: (Option<u64>, Option<u64>),
}

impl QuotaReport {
    /// Returns `None` if the leader's release has no quotas.
    pub(super) fn fetch(link: &mut Link, ino: InodeId) -> Result<Option<QuotaReport>> {
        let MetaOutcome::Space(Space { used, quotas, .. }) = link.meta(MetaOp::Space { ino })?? else {
            return Ok(None);
        };
        // Only a quota's own figure includes the charge for large metadata.
        let own = quotas.iter().find(|quota| quota.directory == ino);
        let (limit, used) = own.map_or((Usage::default(), used), |quota| (quota.limit, quota.used));
        Ok(Some(QuotaReport::new(limit, used, &quotas)))
    }
    pub(super) fn new(limit: Usage, used: Usage, quotas: &[Quota]) -> QuotaReport {
        let left =
            (quotas.iter().filter_map(Quota::bytes_left).min(), quotas.iter().filter_map(Quota::files_left).min());
        QuotaReport { limit, used, left }
    }
    pub(super) fn is_exceeded(&self) -> bool {
        let is_over = |used, limit| limit > 0 && used > limit;
        is_over(self.used.bytes, self.limit.bytes) || is_over(self.used.files, self.limit.files)
    }
}
