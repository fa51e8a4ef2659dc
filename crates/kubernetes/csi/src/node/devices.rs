//! Maps and unmaps volumes.

use super::Node;
use crate::error::{Error, Result};
use crate::operations::step;
use crate::plan::attachment::place_of;
use crate::plan::names::Storage;
use blockdev::{Mapping, State, Target};
use daemon::notify::mappings_dir;
use manage::volumes::VolumeState;
use std::path::PathBuf;
use std::time::Duration;

const UNMAP_TIMEOUT: Duration = Duration::from_secs(60);
const RESUME_INTERVAL: Duration = Duration::from_secs(2);

impl Node {
    fn mappings(&self) -> anyhow::Result<Vec<Mapping>> {
        let cluster = self.cluster.name()?;
        Ok(blockdev::list(&mappings_dir())?.into_iter().filter(|mapping| mapping.cluster == cluster).collect())
    }

    pub(super) fn mapping(&self, volume: &str) -> anyhow::Result<Option<Mapping>> {
        Ok(self.mappings()?.into_iter().find(|mapping| mapping.volume == volume))
    }

    /// Whether a device has lost the volume to a fence, after which it fails all I/O.
    pub(super) fn is_fenced(&self, mapping: &Mapping, volume: &VolumeState) -> bool {
        let has_writer = place_of(&volume.attachment, &self.id).is_some_and(|place| place.writer.is_some());
        !mapping.read_only && mapping.state != State::Starting && !has_writer
    }

    /// Creates a device, or resumes a paused one.
    pub(super) fn map(&self, volume: &str, is_read_only: bool) -> Result<PathBuf> {
        let mut command = self.daemons.command()?;
        command.args(["map", volume, "--foreground", "--owner", &self.id]).args(is_read_only.then_some("--read-only"));
        command.args(self.driver.into_iter().flat_map(|driver| ["--driver", driver.name()]));
        let device = || Ok(self.mapping(volume)?.filter(|m| m.state == State::Running).and_then(|m| m.device));
        let device = self.daemons.start(volume, command, device).map_err(Error::pending)?;
        step(format_args!("mapped volume {volume} as {}", device.display()));
        Ok(device)
    }

    /// Removes a device that nothing uses. Only if its data can never be written is that done by force.
    pub(super) fn unmap(&self, mapping: &Mapping) -> Result<()> {
        let target = Target::Volume { cluster: mapping.cluster.clone(), volume: mapping.volume.clone() };
        let unmap = |force| match blockdev::unmap(&mappings_dir(), &target, force, UNMAP_TIMEOUT) {
            Ok(_) | Err(blockdev::Error::NotMapped(_)) => Ok(()),
            Err(e) => Err(e),
        };
        match unmap(false) {
            Err(e @ blockdev::Error::Daemon(_)) => {
                let volume = self.cluster.volumes().state(&mapping.volume)?;
                if volume.is_some_and(|volume| !self.is_fenced(mapping, &volume))
                    && self.mapping(&mapping.volume)?.is_some()
                {
                    return Err(e.into());
                }
                tracing::warn!("volume {} could not be flushed: {e}", mapping.volume);
                unmap(true)?;
            }
            result => result?,
        }
        step(format_args!("unmapped volume {}", mapping.volume));
        Ok(())
    }

    /// Restarts the process of each ublk or NBD device that has lost it. The device holds its I/O until then.
    pub fn resume_paused_devices(&self) -> ! {
        let is_paused = |mapping: &Mapping| mapping.state == State::Paused;
        loop {
            let paused = self.mappings().unwrap_or_default().into_iter().filter(is_paused);
            for Mapping { volume, read_only, .. } in paused {
                if let Some(Storage::Volume(_)) = self.prefix.storage(&volume)
                    && let Ok(_guard) = self.in_progress.begin(&volume)
                    && self.mapping(&volume).is_ok_and(|now| now.as_ref().is_some_and(is_paused))
                    && let Err(e) = self.map(&volume, read_only)
                {
                    tracing::warn!("cannot resume the device of volume {volume}: {}", e.message);
                }
            }
            std::thread::sleep(RESUME_INTERVAL);
        }
    }
}
