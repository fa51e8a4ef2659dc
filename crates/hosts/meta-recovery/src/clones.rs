//! Finds the files that share the damage of other files, because they are clones of them.

use anyhow::Result;
use session::cluster::ClusterSpec;
use session::link::Link;
use std::collections::BTreeSet;
use std::time::Duration;
use volume_admin::snapshots::native;
use volume_admin::volumes;
use volume_admin::volumes::inventory::Inventory;
use wire::admin::{AffectedFile, FileProblem};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

fn is_damaged_base(file: &AffectedFile) -> bool {
    match file.problem {
        FileProblem::Lost | FileProblem::Salvaged => true,
        // An outage can affect too many files to ask about each. Volumes and their stores are in hidden directories, or in
        // none if they are kept only for their clones.
        FileProblem::Offline => file.path.as_ref().is_none_or(|path| path.starts_with(b"/.")),
        // Writes after a backup have not changed its snapshots.
        FileProblem::Modified | FileProblem::Unconfirmed => false,
    }
}

/// Names the files that read from a snapshot of a damaged one, directly or through other clones: volumes by their names, and
/// the others by their paths in `files`, or else by their inode numbers.
pub fn of(at: &ClusterSpec, files: &[AffectedFile]) -> Result<Vec<String>> {
    let mut bases = Vec::from_iter(files.iter().filter(|file| is_damaged_base(file)).map(|file| file.ino));
    if bases.is_empty() {
        return Ok(Vec::new());
    }
    let (volumes, mut link) = (Inventory::open(at)?.volumes()?, Link::open_for_queries(at, CONNECT_TIMEOUT)?);
    let (mut clones, mut csnap_clones) = (BTreeSet::new(), None);
    while let Some(base) = bases.pop() {
        let mut found = Vec::from_iter(native::clones(&mut link, base)?.into_iter().map(|(_, clone)| clone));
        if let Some(store) = volumes::marks(&mut link, base)?.origin {
            if csnap_clones.is_none() {
                let marked =
                    volumes.iter().map(|volume| Ok((volumes::marks(&mut link, volume.ino)?.clone, volume.ino)));
                csnap_clones = Some(marked.collect::<Result<Vec<_>>>()?);
            }
            let own = csnap_clones.iter().flatten().filter(|(base, _)| base.is_some_and(|(other, _)| other == store));
            found.extend(own.map(|(_, clone)| *clone));
        }
        bases.extend(found.into_iter().filter(|clone| clones.insert(*clone)));
    }
    let named = volumes.iter().filter(|volume| clones.remove(&volume.ino));
    let names = Vec::from_iter(named.map(|volume| terminal::escape::bytes(&volume.name)));
    let listed = files.iter().filter_map(|file| file.path.as_ref().filter(|_| clones.remove(&file.ino)));
    let paths = Vec::from_iter(listed.map(|path| terminal::escape::bytes(path)));
    Ok(names.into_iter().chain(paths).chain(clones.iter().map(|ino| format!("inode {ino}"))).collect())
}
