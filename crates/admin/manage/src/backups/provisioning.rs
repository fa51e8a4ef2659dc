//! Restores volumes for a program that must recognise its own work after a crash.

use super::{Backups, VolumeBackup, configure};
use crate::Result;
use crate::volumes::provisioning::{require_placeable, set_label};
use crate::volumes::{Settings, VolumeFile};
use backup_volumes::Resumption;
use csnap_engine::ENGINES;
use session::ensure_as;
use session::link::Link;
use volume_admin::volumes::encryption;

/// Where a restored volume gets the settings from that are not given.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Defaults {
    Backup,
    /// As for a new volume. An encrypted volume stays encrypted. This serves claims, which can be deleted at any time, so an
    /// interrupted restore leaves nothing behind.
    Cluster,
}

impl Backups<'_> {
    /// Like [`Self::restore`], with the label and the check of [`crate::volumes::Volumes::provision_if_placeable`]. As for a
    /// clone, [`Settings::encryption_key`] replaces the key that protects an encrypted volume.
    pub fn provision(
        &self,
        backup: &VolumeBackup,
        name: &str,
        settings: &Settings,
        defaults: Defaults,
        label: &str,
    ) -> Result<VolumeFile> {
        let observer = self.0.observer();
        let prepare = |link: &mut Link, file: &VolumeFile| {
            if let Some(key) = settings.encryption_key {
                ensure_as!(
                    InvalidInput,
                    encryption::rewrap(link, file.ino, key)?.is_some(),
                    "volume `{}` was not encrypted, so it cannot be restored with an encryption key",
                    backup.name
                );
            }
            match defaults {
                Defaults::Backup => configure(link, file, &backup.settings, settings, observer)?,
                Defaults::Cluster => settings.apply(link, file, observer)?,
            }
            require_placeable(link, file.ino, name)?;
            set_label(link, file.ino, label)
        };
        let resumption = if defaults == Defaults::Backup { Resumption::Enabled } else { Resumption::Disabled };
        let (file, losses) = backup.restore(ENGINES, &self.0.at, name, &prepare, resumption, observer)?;
        losses.check_none(&format!("volume `{name}`"))?;
        Ok(file)
    }
}
