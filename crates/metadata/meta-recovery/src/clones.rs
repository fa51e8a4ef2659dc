//! Finds the volumes that share the damage of other files, because they are clones of them.

use anyhow::Result;
use connect::cluster::ClusterSpec;
use connect::inventory::Inventory;
use connect::link::Link;
use connect::snapshots::{native, registry};
use std::collections::BTreeSet;
use std::time::Duration;
use wire::admin::{AffectedFile, FileProblem};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the names of the volumes that read from a snapshot of one of the damaged files, directly or through other clones.
pub fn of(at: &ClusterSpec, files: &[AffectedFile]) -> Result<Vec<String>> {
    // Volumes and snapshot stores are in hidden directories, and a deleted volume that is kept for its clones is in none.
    let may_be_base = |file: &&AffectedFile| file.path.as_ref().is_none_or(|path| path.starts_with(b"/."));
    // Writes after a backup, known or not, have not changed its snapshots.
    let damaged = files.iter().filter(|file| !matches!(file.problem, FileProblem::Modified | FileProblem::Unconfirmed));
    let mut bases = Vec::from_iter(damaged.filter(may_be_base).map(|file| file.ino));
    if bases.is_empty() {
        return Ok(Vec::new());
    }
    let (volumes, mut link) = (Inventory::open(at)?.volumes()?, Link::open_for_queries(at, CONNECT_TIMEOUT)?);
    let (mut clones, mut csnap_clones) = (BTreeSet::new(), None);
    while let Some(base) = bases.pop() {
        let mut found = Vec::from_iter(native::clones(&mut link, base)?.into_iter().map(|(_, clone)| clone));
        if let Some(store) = registry::marks(&mut link, base)?.origin {
            if csnap_clones.is_none() {
                let marked =
                    volumes.iter().map(|volume| Ok((registry::marks(&mut link, volume.ino)?.clone, volume.ino)));
                csnap_clones = Some(marked.collect::<Result<Vec<_>>>()?);
            }
            let own = csnap_clones.iter().flatten().filter(|(base, _)| base.is_some_and(|(other, _)| other == store));
            found.extend(own.map(|(_, clone)| *clone));
        }
        bases.extend(found.into_iter().filter(|clone| clones.insert(*clone)));
    }
    let named = volumes.iter().filter(|volume| clones.contains(&volume.ino));
    Ok(named.map(|volume| terminal::escape::bytes(&volume.name)).collect())
}
