//! The read cache of a mount, as the command line and fstab ask for it.

use anyhow::{Context, Result, bail};
use mount::Cache;
use mount::read_cache::CacheFile;
use std::path::PathBuf;

/// Largest cache, MiB.
const MOST_MIB: u64 = 4 << 20;

// Not a doc comment: clap would make it the description of the whole command.
#[derive(clap::Args, Clone)]
pub struct CacheArgs {
    /// Keep what is read in this file on a fast local device; as an option: cache=/PATH.
    #[arg(short = 'C', long, value_name = "FILE")]
    cache_file: Option<PathBuf>,
    /// Size of that file, MiB; as an option: cachesize=MIB.
    #[arg(short = 'R', long, value_name = "MIB")]
    cache_size: Option<u64>,
}

impl CacheArgs {
    /// Takes a mount option; false = it is about something else.
    pub fn take(&mut self, option: &str) -> Result<bool> {
        match option.split_once('=') {
            Some(("cache", path)) if path.contains('/') => self.cache_file = Some(path.into()),
            Some(("cachesize", mib)) => {
                self.cache_size = Some(mib.parse().with_context(|| format!("-o {option}: give a number of MiB"))?);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
    /// Refuses what cannot work on any host.
    pub fn check(&self, kernel: Cache) -> Result<()> {
        match (&self.cache_file, self.cache_size) {
            (None, None) => Ok(()),
            (Some(_), Some(_)) if kernel == Cache::None => {
                bail!("a mount with cache=none keeps nothing, also not in a file: leave out one of the two")
            }
            (Some(_), Some(1..=MOST_MIB)) => Ok(()),
            (Some(_), Some(mib)) => bail!("a read cache of {mib} MiB: give 1 to {MOST_MIB}"),
            _ => bail!("a read cache needs a file and a size: give -C FILE -R MIB, or -o cache=/PATH,cachesize=MIB"),
        }
    }
    /// The file, if one is wanted and can be had: a dead cache device must not keep a host from its data.
    pub fn open(&self, mut warn: impl FnMut(&str)) -> Option<CacheFile> {
        let (path, mib) = self.cache_file.as_ref().zip(self.cache_size)?;
        let opened = CacheFile::open(path, mib << 20);
        opened.inspect_err(|e| warn(&format!("mounting without the read cache `{}`: {e}", path.display()))).ok()
    }
}
