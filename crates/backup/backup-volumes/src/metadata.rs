//! Stores a backup of the cluster's metadata in a target, as an image whose name no volume can have.

use crate::create::{Created, Origin};
use crate::error::classify;
use crate::targets::Target;
use anyhow::{Context, Result};
use backup_repository::{Backup, BackupRequest, Changes, Image, Sink, Source, create_image_file};
use session::cluster::ClusterSpec;
use session::link::with_link;
use std::fs::{File, Permissions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The name of the metadata among the images of a backup.
pub const METADATA: &str = ".metadata";

/// Writes a backup of the metadata to a file, as `pstorage metadata backup` does.
pub type SaveMetadata<'a> = &'a (dyn Fn(&Path) -> Result<()> + Sync);

pub fn create_metadata(at: &ClusterSpec, target: &Target, save: SaveMetadata, origin: &Origin) -> Result<Created> {
    let (time, cluster) = (origin.now(), with_link(at, |link| Ok(link.cluster))?);
    let source = WholeFile::of(save).context("cannot back up the metadata")?;
    target.observer.enable_cancellation()?;
    let tags = origin.tags(at, cluster)?;
    let request = BackupRequest {
        images: &[Image { name: METADATA, source: &source, settings: &[] }],
        tags: &Vec::from_iter(tags.iter().map(String::as_str)),
        time: Some(time),
        ..BackupRequest::default()
    };
    let report = target.repository.back_up(&request, &target.monitor(&*target.observer)).map_err(classify);
    Ok(Created::new(report.with_context(|| format!("cannot back up to target `{}`", target.name))?, target))
}

impl Target {
    /// Writes the metadata in the backup with this id, or else the newest, to a file for `pstorage metadata restore`.
    pub fn restore_metadata(&self, id: Option<&str>, path: &Path) -> Result<Backup> {
        let (backup, monitor) = (self.select(METADATA, id)?, self.monitor(&*self.observer));
        self.observer.enable_cancellation()?;
        let image = self.repository.open_image(backup.id, METADATA, &monitor).map_err(classify)?;
        let _patience = crate::recovery::Patience::new(&self.objects, self.restore_options);
        create_image_file(path, image.size(), |file: &dyn Sink| image.restore(file, &monitor)).map_err(classify)?;
        Ok(backup)
    }

    /// Passes the newest metadata to `read` as a temporary file.
    pub fn read_metadata<T>(&self, read: impl FnOnce(&Path) -> Result<T>) -> Result<(Backup, T)> {
        let directory = private_directory()?;
        let path = directory.path().join("backup");
        Ok((self.restore_metadata(None, &path)?, read(&path)?))
    }
}

fn private_directory() -> Result<tempfile::TempDir> {
    // The metadata can be too large for a `/tmp` in memory.
    let parent = std::env::var_os("TMPDIR").filter(|dir| !dir.is_empty()).map_or("/var/tmp".into(), PathBuf::from);
    let mut builder = tempfile::Builder::new();
    let created = builder.prefix("pstorage-metadata-").permissions(Permissions::from_mode(0o700)).tempdir_in(&parent);
    created.with_context(|| format!("cannot create a directory in `{}`; choose another with TMPDIR", parent.display()))
}

pub(crate) struct WholeFile {
    file: File,
    size: u64,
}

impl WholeFile {
    /// The file has the cluster's secrets, so it loses its name at once.
    pub fn of(save: SaveMetadata) -> Result<WholeFile> {
        let directory = private_directory()?;
        let path = directory.path().join("backup");
        save(&path)?;
        let file = File::open(path)?;
        Ok(WholeFile { size: file.metadata()?.len(), file })
    }
}

impl Source for WholeFile {
    fn size(&self) -> u64 {
        self.size
    }

    /// A backup of the metadata has no parent, so its version is never compared.
    fn version(&self) -> String {
        String::new()
    }

    fn allocated(&self, visit: &mut dyn FnMut(Range<u64>)) -> io::Result<()> {
        visit(0..self.size);
        Ok(())
    }

    fn changed_since(&self, _: &str, _: &mut dyn FnMut(Range<u64>)) -> io::Result<Changes> {
        Ok(Changes::Unknown)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }
}
