//! A target in a local or mounted directory.

use crate::counts::Counter;
use crate::{Error, ErrorKind, MAX_LISTED_OBJECTS, Object, RequestCounts, Target, name};
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

/// Objects are written here and then renamed, so that no listing shows an incomplete one.
const STAGING: &str = "tmp";
const STAGING_PREFIX: &str = "pstorage-upload-";
/// A staged file that has not changed for this long has no writer any more.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);
/// This object differs between repositories, and never changes.
const IDENTITY: &str = "config";
const IDENTITY_BYTES: u64 = 4096;

#[derive(Debug)]
pub struct Directory {
    root: PathBuf,
    /// The start of [`IDENTITY`], once it has been seen.
    identity: OnceLock<Vec<u8>>,
    counter: Counter,
}

impl Directory {
    /// The directory is never created, because its absence may mean that a file system is not mounted.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into(), identity: OnceLock::new(), counter: Counter::default() }
    }

    fn access<T>(&self, name: &str, action: impl FnOnce(&Path) -> Result<T, ErrorKind>) -> Result<T, Error> {
        if let Ok(false) = self.root.try_exists() {
            return Err(ErrorKind::MissingDirectory.at(self.root.display()));
        }
        let path = self.root.join(name);
        self.check_identity()?;
        let result = name::check(name).and_then(|()| action(&path)).map_err(|kind| kind.at(path.display()));
        self.check_identity().and(result)
    }

    /// An unmounted file system leaves an empty mount point. It would accept the packs of a backup that then lacks them, and
    /// would show a prune no backups.
    fn check_identity(&self) -> Result<(), Error> {
        let mut start = Vec::new();
        let read =
            File::open(self.root.join(IDENTITY)).and_then(|file| file.take(IDENTITY_BYTES).read_to_end(&mut start));
        match (self.identity.get(), if_present(read)) {
            (None, Ok(Some(_))) => _ = self.identity.set(start),
            (None, _) => {}
            (Some(known), Ok(Some(_))) if *known == start => {}
            (Some(_), Ok(_)) => return Err(ErrorKind::Replaced.at(self.root.display())),
            (Some(_), Err(error)) => return Err(ErrorKind::from(error).at(self.root.join(IDENTITY).display())),
        }
        Ok(())
    }

    fn read_at(&self, file: &File, offset: u64, length: usize) -> Result<Vec<u8>, ErrorKind> {
        let mut data = vec![0; length];
        file.read_exact_at(&mut data, offset)?;
        self.counter.lock().bytes_read += length as u64;
        Ok(data)
    }

    fn walk(&self, directory: &str, objects: &mut Vec<Object>) -> Result<(), ErrorKind> {
        for entry in if_present(fs::read_dir(self.root.join(directory)))?.into_iter().flatten() {
            let entry = entry?;
            let name = format!("{directory}/{}", entry.file_name().to_string_lossy());
            match if_present(fs::metadata(entry.path()))? {
                None => {}
                Some(metadata) if metadata.is_dir() => self.walk(&name, objects)?,
                Some(_) if objects.len() == MAX_LISTED_OBJECTS => return Err(ErrorKind::TooLarge),
                Some(metadata) => {
                    let modified = metadata.modified().ok().and_then(|time| time.try_into().ok());
                    objects.push(Object { name, size: metadata.len(), modified, is_archived: false });
                }
            }
        }
        Ok(())
    }

    /// Creates a directory and its parents, but never the root, which may have disappeared since it was checked.
    fn create_directory(&self, directory: &Path) -> io::Result<()> {
        let mut path = self.root.clone();
        for component in directory {
            path.push(component);
            if !path.is_dir() {
                let created = DirBuilder::new().mode(0o700).create(&path);
                created.or_else(|e| if path.is_dir() { Ok(()) } else { Err(e) })?;
            }
        }
        Ok(())
    }

    /// Flushes every directory that leads to the object, because any of them may be new.
    fn sync_parents(&self, name: &str) -> io::Result<()> {
        Path::new(name).ancestors().skip(1).try_for_each(|parent| File::open(self.root.join(parent))?.sync_all())
    }
}

impl Target for Directory {
    fn create(&self, name: &str, data: &[u8]) -> Result<(), Error> {
        self.counter.lock().writes += 1;
        self.access(name, |path| {
            let staging = self.root.join(STAGING);
            self.create_directory(Path::new(STAGING))?;
            Path::new(name).parent().map_or(Ok(()), |parent| self.create_directory(parent))?;
            let mut file = tempfile::NamedTempFile::with_prefix_in(STAGING_PREFIX, staging)?;
            file.write_all(data)?;
            file.as_file().sync_all()?;
            file.persist_noclobber(path).map_err(|failure| match failure.error.kind() {
                io::ErrorKind::AlreadyExists => ErrorKind::AlreadyExists,
                _ => failure.error.into(),
            })?;
            self.sync_parents(name)?;
            self.counter.lock().bytes_written += data.len() as u64;
            Ok(())
        })
    }

    fn read(&self, name: &str, limit: usize) -> Result<Vec<u8>, Error> {
        self.counter.lock().reads += 1;
        self.access(name, |path| {
            let file = File::open(path)?;
            match file.metadata()?.len() {
                size if size > limit as u64 => Err(ErrorKind::TooLarge),
                size => self.read_at(&file, 0, size as usize),
            }
        })
    }

    fn read_range(&self, name: &str, offset: u64, length: usize) -> Result<Vec<u8>, Error> {
        self.counter.lock().reads += 1;
        self.access(name, |path| self.read_at(&File::open(path)?, offset, length))
    }

    fn list(&self, directory: &str) -> Result<Vec<Object>, Error> {
        self.counter.lock().listings += 1;
        let mut objects = Vec::new();
        self.access(directory, |_| self.walk(directory, &mut objects))?;
        Ok(objects)
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        self.counter.lock().deletions += 1;
        self.access(name, |path| match if_present(fs::remove_file(path))? {
            Some(()) => Ok(self.sync_parents(name)?),
            None => Ok(()),
        })
    }

    fn remove_partial_uploads(&self) -> Result<(), Error> {
        let prefix = format!("{STAGING}/{STAGING_PREFIX}");
        for object in self.list(STAGING)?.iter().filter(|object| object.name.starts_with(&prefix)) {
            let modified = fs::metadata(self.root.join(&object.name)).and_then(|metadata| metadata.modified());
            if modified.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > ABANDONED_AFTER)) {
                self.delete(&object.name)?;
            }
        }
        Ok(())
    }

    fn request_counts(&self) -> RequestCounts {
        *self.counter.lock()
    }
}

fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
