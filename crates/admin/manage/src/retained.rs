//! Retained files: deleted volumes and files that remain for the clones of their snapshots. They are in no directory, so
//! operations reach them through those clones.

use crate::Observer;
use crate::encoding::Setter;
use crate::files::tree::Entry;
use crate::holders::find_bases;
use crate::layout::{Change, FailureDomain, Layout};
use crate::volumes::Volumes;
use anyhow::Result;
use session::error::{ErrorKind, OrError};
use session::leader::Leader;
use session::link::Link;
use session::monitor::Connection;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use types::InodeId;
use wire::names::MetaError;
use wire::volume::DIRECTORY;
use wire::volume::deleted::{DELETED_DIRECTORY, DeletedName};

pub use wire::bases::BaseSummary;

#[derive(Clone, Debug)]
pub struct RetainedFile {
    pub summary: BaseSummary,
    /// The names of the volumes that read from it at any depth. Other files are named by their inodes.
    pub clones: Vec<String>,
}

/// Returns the name that a base has or had as a volume.
pub fn volume_name(base: &BaseSummary) -> Option<&str> {
    match base.path.as_deref()?.strip_prefix('/')?.split_once('/')? {
        (DIRECTORY, name) => Some(name),
        (DELETED_DIRECTORY, entry) => entry.get(entry.len() - DeletedName::parse(entry.as_bytes())?.volume.len()..),
        _ => None,
    }
}

/// Names a retained file in messages.
pub fn label(base: &BaseSummary) -> String {
    match volume_name(base).or(base.path.as_deref()) {
        Some(name) => format!("inode {} (deleted {})", base.ino, terminal::escape::text(name)),
        None => format!("inode {} (deleted)", base.ino),
    }
}

impl Volumes<'_> {
    /// Lists the deleted volumes and files that remain for their clones, by inode number. A scoped key is shown none.
    pub fn retained(&self) -> crate::Result<Vec<RetainedFile>> {
        let mut leader = Leader::open(&self.0.at)?;
        let mut bases = leader.bases()?.or_error(ErrorKind::Unsupported, || {
            "the metadata leader runs a release that does not list retained data; upgrade the metadata servers first".to_owned()
        })?;
        bases.retain(|base| base.is_retained);
        let volumes = match bases.is_empty() {
            true => Vec::new(),
            false => leader.call(Connection::serves_volumes, |leader| leader.volumes().map(Some))?,
        };
        let mut names =
            BTreeMap::from_iter(volumes.iter().map(|volume| (volume.ino, String::from_utf8_lossy(&volume.name))));
        if !bases.is_empty() {
            let deleted = leader.deleted_volume_names()?.into_iter();
            names.extend(deleted.map(|(ino, name)| (ino, format!("{name} (deleted)").into())));
        }
        let describe = |summary: BaseSummary| {
            let name = |ino: &InodeId| names.get(ino).map_or_else(|| format!("inode {ino}"), |name| name.to_string());
            let mut clones = Vec::from_iter(summary.clones.iter().map(|(ino, _)| name(ino)));
            clones.sort();
            RetainedFile { summary, clones }
        };
        Ok(bases.into_iter().map(describe).collect())
    }
}

/// Returns none if the leader's release does not list them.
pub(crate) fn list(link: &Link) -> Result<Vec<BaseSummary>> {
    Ok(Leader::of(link)?.bases()?.into_iter().flatten().filter(|base| base.is_retained).collect())
}

/// Takes a change that a file or tree has received to the retained files from which it reads. Returns the number of changed
/// files. The clones have changed by now, so a refusal is only a warning.
pub(crate) fn follow_clones(link: &mut Link, root: Entry, change: Change, observer: &dyn Observer) -> Result<u64> {
    let part = |base: &BaseSummary| shared_part(change, &base.layout, &base.clones);
    let (mut due, mut done) = (list(link)?, 0);
    due.retain(|base| !part(base).is_empty());
    if due.is_empty() {
        return Ok(0);
    }
    for base in find_bases(link, root, due, |_, _| Ok(ControlFlow::Continue(())))? {
        let (change, what) = (part(&base), format!("the retained {}", label(&base)));
        match Setter::new(link, change, observer)?.apply_to(link, base.ino, base.layout, &what) {
            Ok(Ok(())) => done += 1,
            Ok(Err(MetaError::NotFound)) => {}
            Ok(Err(e)) => observer.warn(&format!("cannot set {change} on {what}: {e}")),
            Err(e) => observer.warn(&format!("cannot set {change} on {what}: {e:#}")),
        }
    }
    Ok(done)
}

/// Returns the attributes of a change that all clones of a retained file have now, and the file lacks. Its data serves all
/// these clones, so it does not follow one of them against the others.
fn shared_part(change: Change, base: &Layout, clones: &[(InodeId, Layout)]) -> Change {
    fn shared<T: PartialEq>(
        new: Option<T>,
        base: &Layout,
        clones: &[(InodeId, Layout)],
        of: fn(&Layout) -> Option<T>,
    ) -> Option<T> {
        (of(base) != new && clones.iter().all(|(_, clone)| of(clone) == new)).then_some(new).flatten()
    }
    let mut part = Change {
        replicas: shared(change.replicas, base, clones, |layout| Some((layout.norm, layout.min))),
        tier: shared(change.tier, base, clones, |layout| Some(layout.tier)),
        failure_domain: shared(change.failure_domain, base, clones, FailureDomain::of),
        encoding: shared(change.encoding, base, clones, |layout| {
            Some(layout.encoding().map(|encoding| encoding.scheme))
        }),
        encode_after: shared(change.encode_after, base, clones, |layout| {
            layout.encoding().map(|encoding| encoding.after)
        }),
        // The clones have the same encoding.
        allows_less_redundancy: true,
        ..Change::default()
    };
    if part.of(*base).encoding().is_none() {
        part.encode_after = None;
    }
    part
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retained_data_takes_the_attributes_on_which_all_its_clones_agree() {
        let parse = |text: &str| Change::parse(&Vec::from_iter(text.split(' ').map(String::from))).unwrap();
        let (base, change) =
            (Layout::default(), parse("replicas=3:2 tier=1 encoding=4+2 encode-after=1h chunk-size=1M"));
        let part = |other: &str| {
            let clones = [change.of(base), parse(other).of(base)].map(|layout| (InodeId(2), layout));
            shared_part(change, &base, &clones).to_string()
        };
        assert_eq!(
            part("replicas=3:2 tier=1 encoding=4+2 encode-after=1h"),
            "replicas=3:2 tier=1 encoding=4+2 encode-after=1h"
        );
        assert_eq!(part("replicas=3:1 tier=1"), "tier=1");
        assert_eq!(part("encoding=2+2 encode-after=1h"), "");
    }
}
