//! A disk of a simulated host.

use super::image::Image;
use crate::forgetfs::{ForgetFs, Options};
use anyhow::Result;
use std::path::Path;

/// The directory `disk`. If it loses unsynced data at a power cut, its durable files are in `backing` beside it.
pub(super) struct Disk {
    /// Declared before the image, so that it is unmounted first.
    pub forgetfs: Option<ForgetFs>,
    _image: Option<Image>,
}

impl Disk {
    /// Creates the disk in `dir`. Without a size, it shares the machine's free space.
    pub fn create(dir: &Path, mib: Option<u64>, power_loss: Option<&Options>) -> Result<Disk> {
        let (top, backing) = (dir.join("disk"), dir.join(if power_loss.is_some() { "backing" } else { "disk" }));
        std::fs::create_dir_all(&top)?;
        std::fs::create_dir_all(&backing)?;
        let image = mib.map(|mib| Image::mount(&dir.join("image"), mib, &backing)).transpose()?;
        let forgetfs = power_loss.map(|options| ForgetFs::mount(&backing, &top, options)).transpose()?;
        Ok(Disk { forgetfs, _image: image })
    }

    pub fn power_cut(&self) -> Result<()> {
        if let Some(forgetfs) = &self.forgetfs {
            forgetfs.power_cut()?;
            forgetfs.power_on();
        }
        Ok(())
    }
}
