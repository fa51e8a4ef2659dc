//! The JSON of the `volume` commands, apart from snapshots.

use super::{with_released, with_released_times};
use crate::resources::{attachments, deleted_volumes, retained, volumes};
use manage::retained::RetainedFile;
use manage::volumes::{Attachment, DeletedSummary, DeletedVolume, VolumeDetails, VolumeInfo};
use overview::volumes::{attachment_json, details_json, info_json};
use serde_json::{Value, json};
use terminal::units;

pub fn volume(info: &VolumeInfo) -> Value {
    with_released_times(volumes::Volume::from(info.clone()), info_json(info), &["created"])
}

pub fn details(details: &VolumeDetails, warnings: Vec<String>) -> Value {
    with_released_times(volumes::VolumeDetails::new(details.clone(), warnings), details_json(details), &["created"])
}

pub fn attachment(attachment: &Attachment) -> Value {
    let output = attachments::Attachment::from(attachment.clone());
    with_released_times(output, attachment_json(attachment), &["owner_since"])
}

pub fn deleted_summary(volume: &DeletedSummary) -> Value {
    let released =
        json!({ "id": volume.ino, "deleted": units::time(volume.name.time), "expires": units::time(volume.expires) });
    with_released_times(deleted_volumes::DeletedVolume::from(volume), released, &["deleted", "expires"])
}

pub fn deleted(volume: &DeletedVolume) -> Value {
    let usage = json!({ "used": volume.usage.bytes, "used_is_exact": volume.usage.is_exact });
    with_released(deleted_summary(&volume.summary), usage)
}

pub fn retained(file: &RetainedFile) -> Value {
    let released = json!({ "inode": file.summary.ino, "deleted": file.summary.deleted.map(units::time) });
    with_released_times(retained::RetainedFile::from(file.clone()), released, &["deleted"])
}
