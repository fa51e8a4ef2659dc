//! Mounts directories of the cluster's file system, and mounts them again when their process has died.
//!
//! The kubelet does not notice a dead mount, and gives it to every container that it starts. A running container keeps the dead
//! one, unless its mount has the propagation `HostToContainer`.

use super::Node;
use super::mounts::{self, CLUSTER_FILE_SYSTEM};
use super::staging::{check_unpublished, create_directory};
use crate::completeness;
use crate::error::{Error, Result};
use crate::operations::step;
use crate::plan::capability::Capability;
use crate::plan::names::{DIRECTORIES, Storage};
use anyhow::Context;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

const RECORD: &str = ".json";
/// The process has this file locked as its standard input, which shows that it runs. Asking its mount could hang.
const LOCK: &str = ".lock";

/// How a directory should be mounted. A plug-in of another version may read this, so fields are only added, with defaults.
#[derive(Serialize, Deserialize)]
struct Record {
    point: PathBuf,
    options: Vec<String>,
    /// The pods' paths, and whether each is read-only.
    targets: BTreeMap<PathBuf, bool>,
}

impl Record {
    /// Returns the pods' paths that do not show the present mount.
    fn stale_targets(&self) -> anyhow::Result<Vec<(&Path, bool)>> {
        let table = mounts::table()?;
        let number = |point: &Path| table.iter().rfind(|mount| mount.point == point).map(|mount| &mount.number);
        let stale = self.targets.iter().filter(|(target, _)| number(target) != number(&self.point));
        Ok(stale.map(|(target, is_read_only)| (target.as_path(), *is_read_only)).collect())
    }
}

impl Node {
    pub(super) fn directory_source(&self, name: &str) -> Result<String> {
        Ok(format!("pstorage://{}/{DIRECTORIES}/{name}", self.cluster.name()?))
    }

    fn load(&self, name: &str) -> anyhow::Result<Option<Record>> {
        let path = self.file_of(name, RECORD)?;
        let record = match fs::read(&path) {
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
            bytes => bytes.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)),
        };
        record.map(Some).with_context(|| format!("failed to read `{}`; remove the file", path.display()))
    }

    fn save(&self, name: &str, record: &Record) -> anyhow::Result<()> {
        let path = self.file_of(name, RECORD)?;
        trust::key::write_secret(&path, &serde_json::to_vec(record)?)
            .with_context(|| format!("failed to write `{}`", path.display()))
    }

    fn is_served(&self, name: &str, point: &Path) -> anyhow::Result<bool> {
        let is_running = File::open(self.file_of(name, LOCK)?).is_ok_and(|file| file.try_lock_shared().is_err());
        Ok(is_running && mounts::at(point)?.is_some())
    }

    pub(super) fn stage_directory(&self, name: &str, point: &Path, capability: &Capability) -> Result<()> {
        let mut options = capability.mount_options.clone();
        options.extend(capability.is_read_only().then(|| "ro".into()));
        let earlier = self.load(name)?;
        let is_same = earlier.as_ref().is_none_or(|earlier| earlier.point == point && earlier.options == options);
        require!(is_same, AlreadyExists, "directory `{name}` is staged on another path, or with other options");
        if earlier.is_none()
            && let Some(directory) = self.cluster.files().subdirectory(DIRECTORIES, name)?
        {
            completeness::check(&self.cluster, name, directory.quota)?;
        }
        let record = earlier.unwrap_or(Record { point: point.into(), options, targets: BTreeMap::new() });
        self.restore_directory(name, &record)?;
        Ok(self.save(name, &record)?)
    }

    fn restore_directory(&self, name: &str, record: &Record) -> Result<()> {
        let source = self.directory_source(name)?;
        let clear = |point: &Path| {
            while let Some(mount) = mounts::at(point)? {
                require!(mount.source == *source, AlreadyExists, "`{}` has another mount", point.display());
                mounts::detach(point)?;
            }
            Ok(())
        };
        if !self.is_served(name, &record.point)? {
            clear(&record.point)?;
            self.mount_directory(name, record)?;
        }
        // A mount on top of the dead one would propagate to the other pods, and ignore which of them are read-only.
        for (target, is_read_only) in record.stale_targets()? {
            clear(target)?;
            if target.is_dir() {
                mounts::bind(&record.point, target, is_read_only)?;
            }
        }
        Ok(())
    }

    fn mount_directory(&self, name: &str, Record { point, options, .. }: &Record) -> Result<()> {
        let exists = self.cluster.files().subdirectory(DIRECTORIES, name)?.is_some();
        require!(exists, NotFound, "directory `/{DIRECTORIES}/{name}` does not exist");
        create_directory(point)?;
        // The process of an interrupted call may hold the earlier file.
        let path = self.file_of(name, LOCK)?;
        _ = fs::remove_file(&path);
        let lock = File::create(&path).and_then(|file| file.lock().map(|()| file));
        let (mut command, source) = (self.daemons.command()?, self.directory_source(name)?);
        command.stdin(lock.with_context(|| format!("failed to lock `{}`", path.display()))?);
        // A StorageClass also serves volumes, so the options of their file systems are ignored.
        command.args(["mount", "-f", "-s", &source]).arg(point);
        // The source and the type identify the mount, so no option may change them.
        let identity = format!("fsname={source},subtype=pstorage");
        command.args(options.iter().chain([&identity]).flat_map(|option| ["-o", option]));
        self.daemons.start(name, command, || mounts::at(point)).map_err(Error::pending)?;
        mounts::mark_as_network_mount(point, point);
        step(format_args!("mounted directory {name} on {}", point.display()));
        Ok(())
    }

    /// Records whether a pod's path is read-only, or with `None` that it is no longer needed.
    pub(super) fn record_target(&self, name: &str, target: &Path, is_read_only: Option<bool>) -> anyhow::Result<()> {
        let Some(mut record) = self.load(name)? else { return Ok(()) };
        record.targets.remove(target);
        record.targets.extend(is_read_only.map(|is_read_only| (target.into(), is_read_only)));
        self.save(name, &record)
    }

    pub(super) fn unstage_directory(&self, name: &str, point: &Path) -> Result<()> {
        let source = self.directory_source(name)?;
        let mut all = mounts::table()?;
        all.retain(|mount| mount.kind == CLUSTER_FILE_SYSTEM && mount.source == *source);
        // A subPath can keep a dead mount, and another node's plug-in on the same host has one of its own.
        let staged = Vec::from_iter(all.iter().filter(|mount| mount.point == point).map(|mount| mount.number.clone()));
        all.retain(|mount| staged.contains(&mount.number));
        check_unpublished(point, &all)?;
        for suffix in [RECORD, LOCK] {
            _ = fs::remove_file(self.file_of(name, suffix)?);
        }
        // The process of an interrupted call may have added a second mount.
        Ok(staged.iter().try_for_each(|_| mounts::unmount_everywhere(point, None))?)
    }

    /// Mounts each directory again whose process has died, and returns the failures.
    pub fn restore_directories(&self) -> Vec<String> {
        let files = self.daemons.runtime_dir().ok().and_then(|dir| fs::read_dir(dir).ok());
        let names = files.into_iter().flatten().filter_map(|file| file.ok()?.file_name().into_string().ok());
        let restore = |name: &str| {
            let Some(record) = self.load(name)? else { return Ok(()) };
            if self.is_served(name, &record.point)? && record.stale_targets()?.is_empty() {
                return Ok(());
            }
            let Ok(_guard) = self.in_progress.begin(&Storage::Directory(name).id()) else { return Ok(()) };
            self.load(name)?.map_or(Ok(()), |record| self.restore_directory(name, &record))
        };
        let failure = |file: String| {
            let name = file.strip_suffix(RECORD).filter(|name| self.prefix.storage(name).is_some())?;
            restore(name).err().map(|e| format!("cannot mount {name} again: {}", e.message))
        };
        names.filter_map(failure).collect()
    }
}
