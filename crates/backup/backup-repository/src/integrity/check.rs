//! Compares the trees of a backup with its tags.

use crate::directories::links::SeenLinks;
use crate::directories::lookup;
use crate::format::pack::BlobKind;
use crate::format::tree::{Node, Tree};
use crate::images::layout::StoredImage;
use crate::storage::blobs::Blobs;
use crate::storage::trees::TreeReader;
use crate::{Backup, Corruption, DirectorySummary, Error, Id, Result};

/// Loads an image, and fails unless it is the one that was backed up. A backup that has lost its tags cannot be checked.
pub fn load_image(blobs: Blobs, backup: &Backup, name: &str) -> Result<StoredImage> {
    let loaded = StoredImage::load(blobs, backup.tree, name);
    let Some(summary) = backup.image(name) else { return loaded };
    let is_same = |image: &StoredImage| {
        image.geometry.size == summary.size
            && image.description() == summary.description
            && backup.layout(name).is_none_or(|digest| digest == image.digest())
    };
    match loaded {
        Ok(image) if is_same(&image) => Ok(image),
        Ok(_) | Err(Error::NoSuchImage(_) | Error::Damaged { cause: Corruption::Malformed, .. }) => {
            Err(Error::Altered(name.into()))
        }
        Err(error) => Err(error),
    }
}

/// Reads all trees of a directory if restic has rewritten the backup. It only removes blobs and entries, and each removal
/// lowers one of the totals.
pub fn check_directory(blobs: Blobs, backup: &Backup, summary: &DirectorySummary) -> Result<()> {
    if !backup.is_rewritten {
        return Ok(());
    }
    let altered = || Error::Altered(summary.path.clone());
    let (mut trees, mut links) = (TreeReader::new(blobs.index), SeenLinks::default());
    let top = lookup::find(&mut trees, blobs, backup.tree, &summary.path)?;
    let mut pending = vec![top.and_then(|node| node.subtree).ok_or_else(altered)?];
    let (mut size, mut files) = (0u64, 0);
    while let Some(tree) = pending.pop() {
        for node in lookup::list(&mut trees, blobs, tree)? {
            pending.extend(node.subtree);
            files += 1;
            if links.insert(&node.entry) {
                size = size.saturating_add(node.entry.size);
            }
        }
    }
    if (size, files) == (summary.size, summary.files) { Ok(()) } else { Err(altered()) }
}

/// Checks all images and directories. This needs no request for a backup whose seal matches.
pub fn check_backup(blobs: Blobs, backup: &Backup) -> Result<()> {
    // Release 0.4 has also repeated an altered tree in new snapshots of unchanged images.
    let must_load = match backup.seal {
        _ if backup.images.is_empty() => false,
        Some(_) => backup.is_rewritten,
        None => !is_written_by_us(blobs, backup.tree)?,
    };
    for image in backup.images.iter().filter(|_| must_load) {
        load_image(blobs, backup, &image.name)?;
    }
    backup.directories.iter().try_for_each(|summary| check_directory(blobs, backup, summary))
}

/// restic writes more fields in each node. The root is much smaller than the trees of the images.
fn is_written_by_us(blobs: Blobs, root: Id) -> Result<bool> {
    let nodes = blobs.read_json::<Tree>(BlobKind::Tree, root)?.nodes.into_iter();
    let nodes = nodes.filter_map(|node| Some(Node::directory(&node.name, node.subtree?))).collect();
    Ok(Id::of(&Tree { nodes }.encode()) == root)
}
