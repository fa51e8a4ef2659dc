//! The quota attributes of `get-attr` and `set-attr`.

use anyhow::{Context, Result, anyhow, bail};
use connect::link::Link;
use input::config::Assignment;
use serde_json::{Value, json};
use terminal::units;
use types::InodeId;
use wire::details::{Quota, Space, Usage};
use wire::names::{MetaError, MetaOp, MetaOutcome};

/// The limits to change. 0 removes one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct QuotaChange {
    bytes: Option<u64>,
    files: Option<u64>,
}

impl QuotaChange {
    /// Parses the quota attributes, and returns the others.
    pub fn extract(changes: &[String]) -> Result<(QuotaChange, Vec<String>)> {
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
                    quota.bytes = Some(bytes.with_context(error)?);
                }
                Some(("quota-files", value)) => {
                    let error = || format!("invalid quota-files `{value}`: expected a number above 0, or `none`");
                    quota.files = Some(value.parse().ok().filter(|files| *files > 0).with_context(error)?);
                }
                _ => others.push(text.clone()),
            }
        }
        Ok((quota, others))
    }
    pub fn is_empty(self) -> bool {
        self == QuotaChange::default()
    }
    /// Applies the change, and warns if the directory already holds more.
    pub fn apply(self, link: &mut Link, ino: InodeId, path: &str) -> Result<()> {
        match link.meta(MetaOp::SetQuota { ino, bytes: self.bytes, files: self.files })? {
            Err(MetaError::NotDir) => {
                bail!("`{path}` is not a directory; set the quota on the directory that holds it")
            }
            result => result.map_err(|e| anyhow!("cannot set the quota of `{path}`: {e}"))?,
        };
        let is_exceeded = |used, limit| limit > 0 && used > limit;
        if let Some(QuotaReport { limit, used, .. }) = QuotaReport::fetch(link, ino)?
            && (is_exceeded(used.bytes, limit.bytes) || is_exceeded(used.files, limit.files))
        {
            let (bytes, files) = (units::bytes(used.bytes), used.files);
            eprintln!(
                "pstorage: `{path}` is over its quota, with {bytes} in {files} files; it cannot grow until some are deleted"
            );
        }
        Ok(())
    }
}

/// The quota and the use of a directory.
pub struct QuotaReport {
    limit: Usage,
    used: Usage,
    /// The least that this directory's quota and those above it leave.
    left: (Option<u64>, Option<u64>),
}

impl QuotaReport {
    /// Returns `None` if the leader's release has no quotas.
    pub fn fetch(link: &mut Link, ino: InodeId) -> Result<Option<QuotaReport>> {
        let MetaOutcome::Space(Space { used, quotas, .. }) = link.meta(MetaOp::Space { ino })?? else {
            return Ok(None);
        };
        let limit = quotas.iter().find(|quota| quota.directory == ino).map(|quota| quota.limit).unwrap_or_default();
        let left =
            (quotas.iter().filter_map(Quota::bytes_left).min(), quotas.iter().filter_map(Quota::files_left).min());
        Ok(Some(QuotaReport { limit, used, left }))
    }
    /// Returns the names and values. Null stands for no limit.
    pub fn fields(&self) -> [(&'static str, Value); 6] {
        let limit = |limit: u64| json!((limit > 0).then_some(limit));
        [
            ("quota-bytes", limit(self.limit.bytes)),
            ("quota-files", limit(self.limit.files)),
            ("used-bytes", json!(self.used.bytes)),
            ("used-files", json!(self.used.files)),
            ("available-bytes", json!(self.left.0)),
            ("available-files", json!(self.left.1)),
        ]
    }
}
