//! Writes the JSON files of the host configuration.

use anyhow::{Context, Result};
use serde::Serialize;
use std::io::Write;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

/// Writes a JSON file durably, replacing any existing file atomically.
pub fn write<T: Serialize>(dir: &Path, name: &str, what: &T) -> Result<()> {
    let path = dir.join(name);
    // Several processes, and several threads of each, may write the file concurrently.
    static WRITES: AtomicU64 = AtomicU64::new(0);
    let tmp = dir.join(format!("{name}.{}.{}", std::process::id(), WRITES.fetch_add(1, Ordering::Relaxed)));
    let text = serde_json::to_string_pretty(what)?;
    let save = || -> std::io::Result<()> {
        let mut f = std::fs::File::create(&tmp)?;
        f.write_all(text.as_bytes())?;
        f.write_all(b"\n")?;
        f.sync_all()?;
        std::fs::rename(&tmp, &path)?;
        std::fs::File::open(dir)?.sync_all()
    };
    save().with_context(|| format!("failed to write `{}`", path.display()))
}
