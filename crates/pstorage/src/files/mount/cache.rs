//! The read cache options of a mount, from the command line or fstab.

use anyhow::{Result, anyhow, bail};
use mount::Cache;
use std::path::PathBuf;

/// Maximum cache size, in MiB.
const MAX_MIB: u64 = 4 << 20;

// Not a doc comment: clap would make it the description of the whole command.
#[derive(clap::Args, Clone)]
pub struct CacheArgs {
    /// Cache reads in this file on a fast local device. Same as -o cache=/PATH.
    #[arg(short = 'C', long, value_name = "FILE")]
    cache_file: Option<PathBuf>,
    /// Size of the cache file, such as 10G, or a number of MiB. Same as -o cachesize=SIZE.
    #[arg(short = 'R', long, value_name = "SIZE", value_parser = input::size::mebibytes)]
    cache_size: Option<u64>,
}

impl CacheArgs {
    /// Applies a mount option. Returns false if it is not a read cache option.
    pub fn parse_option(&mut self, option: &str) -> Result<bool> {
        match option.split_once('=') {
            Some(("cache", path)) if path.contains('/') => self.cache_file = Some(path.into()),
            Some(("cachesize", size)) => {
                self.cache_size =
                    Some(input::size::mebibytes(size).map_err(|e| anyhow!("invalid option -o {option}: {e}"))?);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
    /// Rejects option combinations that cannot work on any host.
    pub fn check(&self, kernel: Cache) -> Result<()> {
        match (&self.cache_file, self.cache_size) {
            (None, None) => Ok(()),
            (Some(_), Some(_)) if kernel == Cache::None => {
                bail!("a read cache file cannot be combined with cache=none; remove one of the two options")
            }
            (Some(_), Some(1..=MAX_MIB)) => Ok(()),
            (Some(_), Some(mib)) => bail!("invalid read cache size {mib} MiB: expected 1 to {MAX_MIB}"),
            _ => {
                bail!(
                    "a read cache needs both a file and a size; use -C FILE -R SIZE, or -o cache=/PATH,cachesize=SIZE"
                )
            }
        }
    }
    /// Returns the cache file and its size in bytes, if one is configured.
    pub fn file(self) -> Option<(PathBuf, u64)> {
        self.cache_file.zip(self.cache_size.map(|mib| mib << 20))
    }
}
