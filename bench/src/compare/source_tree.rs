//! Generates a directory tree that resembles source code, and verifies copies of it.

use anyhow::{Context, Result, ensure};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{Read, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};
use testkit::file_ops::for_each_path;
use testkit::rng::Rng;

/// A word that occurs once in every tenth file, on its last line.
pub const NEEDLE: &str = "deprecated";
pub const FILE_MODE: u32 = 0o644;
/// The modification time of every file, in seconds since the epoch.
pub const MTIME: i64 = 1_700_000_000;
const DIRECTORY_MODE: u32 = 0o755;
const FILES_PER_DIRECTORY: usize = 12;
const SUBDIRECTORIES: usize = 6;
/// File sizes are log-normal, with this median in bytes and this standard deviation of their logarithm.
const MEDIAN_SIZE: f64 = 4096.0;
const SIGMA: f64 = 1.4;
const MAX_SIZE: usize = 1 << 20;
const VERIFY_THREADS: usize = 4;
const WORDS: [&str; 8] = ["static", "int", "return", "struct", "if", "buffer", "length", "error"];

/// The content of a tree, which depends only on the number of files. Paths are relative to the tree's root.
pub struct SourceTree {
    /// Parents precede their children. The first is the root.
    directories: Vec<PathBuf>,
    files: BTreeMap<PathBuf, Vec<u8>>,
}

/// What a copy of the tree must have besides its names.
#[derive(Clone, Copy)]
pub struct Expected {
    /// The permissions of the files.
    pub mode: Option<u32>,
    pub mtime: Option<i64>,
    pub has_content: bool,
}

impl SourceTree {
    pub fn generate(count: usize) -> SourceTree {
        let rng = Rng::seeded(1);
        let mut directories = vec![PathBuf::new()];
        for n in 1..count / FILES_PER_DIRECTORY {
            directories.push(directories[(n - 1) / SUBDIRECTORIES].join(format!("module{n}")));
        }
        let file = |n: usize| {
            let directory = &directories[rng.below(directories.len() as u64) as usize];
            let mut content = text(&rng, size(&rng));
            if n.is_multiple_of(10) {
                content.extend(format!("// {NEEDLE}\n").bytes());
            }
            (directory.join(format!("source{n}.c")), content)
        };
        let files = (0..count).map(file).collect();
        SourceTree { directories, files }
    }

    pub fn file_count(&self) -> usize {
        self.files.len()
    }

    /// Returns the number of lines that contain [`NEEDLE`].
    pub fn needle_count(&self) -> usize {
        self.files.len().div_ceil(10)
    }

    /// Creates the tree as the new directory `root`.
    pub fn write(&self, root: &Path) -> Result<()> {
        for directory in &self.directories {
            fs::create_dir(root.join(directory))?;
            fs::set_permissions(root.join(directory), Permissions::from_mode(DIRECTORY_MODE))?;
        }
        for (path, content) in &self.files {
            let mut file = File::create_new(root.join(path))?;
            file.write_all(content)?;
            file.set_permissions(Permissions::from_mode(FILE_MODE))?;
            file.set_modified(UNIX_EPOCH + Duration::from_secs(MTIME.unsigned_abs()))?;
        }
        Ok(())
    }

    /// Fails unless `root` holds exactly this tree, apart from `.git`. Evicts the files that it reads from the page
    /// cache.
    pub fn verify(&self, root: &Path, expected: Expected) -> Result<()> {
        let mut entries = 0;
        for directory in self.directories.iter().map(|directory| root.join(directory)) {
            for entry in
                fs::read_dir(&directory).with_context(|| format!("failed to list `{}`", directory.display()))?
            {
                entries += usize::from(entry?.file_name() != ".git");
            }
        }
        let wanted = self.files.len() + self.directories.len() - 1;
        ensure!(entries == wanted, "`{}` has {entries} entries instead of {wanted}", root.display());
        let paths: Vec<PathBuf> = self.files.keys().cloned().collect();
        let verify = |path: &Path| {
            verify_file(&root.join(path), &self.files[path], expected)
                .with_context(|| format!("failed to verify `{}`", root.join(path).display()))
        };
        for_each_path(&paths, VERIFY_THREADS, verify).map(drop)
    }
}

fn verify_file(path: &Path, content: &[u8], expected: Expected) -> Result<()> {
    let found = fs::symlink_metadata(path)?;
    let (mode, mtime) = (found.mode() & 0o7777, found.mtime());
    ensure!(found.len() == content.len() as u64, "it has {} bytes instead of {}", found.len(), content.len());
    ensure!(expected.mode.is_none_or(|wanted| wanted == mode), "its mode {mode:o} is wrong");
    ensure!(expected.mtime.is_none_or(|wanted| wanted == mtime), "its modification time {mtime} is wrong");
    if expected.has_content {
        let (mut file, mut read) = (File::open(path)?, vec![0; content.len()]);
        file.read_exact(&mut read)?;
        ensure!(read == content, "its content is wrong");
        posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
    }
    Ok(())
}

fn size(rng: &Rng) -> usize {
    // The sum of twelve uniform numbers is close to a normal distribution with a variance of one.
    let normal = (0..12).map(|_| rng.next() as f64 / u64::MAX as f64).sum::<f64>() - 6.0;
    ((MEDIAN_SIZE * (SIGMA * normal).exp()) as usize).clamp(1, MAX_SIZE)
}

/// Returns `size` bytes of lines, which compress about as well as code.
fn text(rng: &Rng, size: usize) -> Vec<u8> {
    let mut text = Vec::with_capacity(size);
    while text.len() < size {
        let bits = rng.next();
        let word = |shift: u32| WORDS[(bits >> shift) as usize % WORDS.len()];
        text.extend_from_slice(format!("    {} {}_{:x}({});\n", word(0), word(8), bits >> 48, word(16)).as_bytes());
    }
    text.truncate(size - 1);
    text.push(b'\n');
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_those_of_source_code() {
        let rng = Rng::seeded(1);
        let mut sizes: Vec<usize> = (0..4000).map(|_| size(&rng)).collect();
        sizes.sort_unstable();
        assert!((3500..4700).contains(&sizes[2000]), "median {}", sizes[2000]);
        assert!((9000..13_000).contains(&(sizes.iter().sum::<usize>() / sizes.len())));
        assert_eq!(SourceTree::generate(30).files, SourceTree::generate(30).files);
    }

    #[test]
    fn every_difference_fails_the_verification() {
        let root = std::env::temp_dir().join(format!("bench-tree-{}", std::process::id()));
        let tree = SourceTree::generate(40);
        let all = Expected { mode: Some(FILE_MODE), mtime: Some(MTIME), has_content: true };
        let fails = |expected, why: &str| {
            let error = format!("{:#}", tree.verify(&root, expected).unwrap_err());
            assert!(error.contains(why), "{error}");
        };
        tree.write(&root).unwrap();
        tree.verify(&root, all).unwrap();
        fails(Expected { mode: Some(0o664), ..all }, "mode");
        let (path, content) = tree.files.first_key_value().unwrap();
        fs::write(root.join(path), vec![0; content.len()]).unwrap();
        fails(all, "modification time");
        fails(Expected { mtime: None, ..all }, "content");
        fs::write(root.join(path), "").unwrap();
        fails(all, "0 bytes");
        fs::remove_file(root.join(path)).unwrap();
        fails(all, "entries");
        fs::remove_dir_all(&root).unwrap();
    }
}
