//! The resources that may be active on this node, one file each. It outlives the worker, but need not outlive the boot.

use crate::Site;
use ha::work::Resource;
use serde::{Deserialize, Serialize};
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use types::Nanos;

const DIRECTORY: &str = "held";
const SCAN_INTERVAL: Nanos = Nanos::from_millis(100);

/// A manager of another release may read this, so fields are only added, with defaults.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Entry {
    pub resource: Resource,
    /// It has been seen running.
    pub has_run: bool,
    /// On the boot clock.
    since: Nanos,
    boot: Option<String>,
}

pub struct Ledger {
    dir: PathBuf,
    boot: Option<String>,
}

impl Ledger {
    pub fn open(site: &Site) -> io::Result<Ledger> {
        let dir = site.dir.join(DIRECTORY);
        // Parameters may be secret.
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        Ok(Ledger { dir, boot: connect::node::boot_id().map(|boot| format!("{:032x}", boot.0)) })
    }

    /// The names of resources contain no slash, and do not start with a dot.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name.replace('/', "_"))
    }

    pub fn hold(&self, resource: Resource, has_run: bool) -> io::Result<()> {
        let (path, temporary) = (self.path(&resource.name), self.dir.join(".new"));
        let entry = Entry { resource, has_run, since: host::clock::now(), boot: self.boot.clone() };
        fs::write(&temporary, serde_json::to_vec(&entry)?)?;
        fs::rename(temporary, path)
    }

    pub fn release(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path(name)).or_else(|e| if e.kind() == ErrorKind::NotFound { Ok(()) } else { Err(e) })
    }

    /// The latest first. Entries of another boot are removed, as are those that a power loss has torn.
    pub fn entries(&self) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        for file in fs::read_dir(&self.dir)? {
            let path = file?.path();
            let is_current = |entry: &Entry| {
                path == self.path(&entry.resource.name)
                    && entry.boot.as_ref().zip(self.boot.as_ref()).is_none_or(|(a, b)| a == b)
            };
            match serde_json::from_slice(&fs::read(&path)?).ok().filter(is_current) {
                Some(entry) => entries.push(entry),
                None => fs::remove_file(&path)?,
            }
        }
        entries.sort_by_key(|entry: &Entry| std::cmp::Reverse(entry.since));
        Ok(entries)
    }
}

/// Tells the node's agent whether resources may be active. A node that has been fenced must not rejoin while they are.
pub struct Leftovers {
    dir: PathBuf,
    next_scan: Nanos,
    first: Option<PathBuf>,
}

impl Leftovers {
    pub fn new(cluster: &str, node: &str) -> anyhow::Result<Leftovers> {
        Ok(Leftovers {
            dir: connect::node::ha_dir(cluster, node)?.join(DIRECTORY),
            next_scan: Nanos::ZERO,
            first: None,
        })
    }

    pub fn describe(&mut self) -> Option<String> {
        let now = host::clock::now();
        if now >= self.next_scan {
            let files = fs::read_dir(&self.dir).into_iter().flatten().flatten();
            self.first = files.filter(|file| file.file_name() != ".new").map(|file| file.path()).min();
            self.next_scan = now + SCAN_INTERVAL;
        }
        let path = self.first.as_ref()?;
        let (name, path) = (path.file_name()?.display(), path.display());
        Some(format!("the HA resource {name} has not stopped; if that lasts, stop it yourself and remove `{path}`"))
    }
}
