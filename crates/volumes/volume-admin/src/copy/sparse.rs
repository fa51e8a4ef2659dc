//! Exports a very sparse volume to qcow2 in sections, because `qemu-img` would ask about its holes 2 GiB at a time.

use super::image;
use super::pipeline::Pipeline;
use crate::volumes::VolumeFile;
use anyhow::{Result, ensure};
use block::Access;
use session::observer::Observer;
use std::ffi::{OsStr, OsString};
use std::ops::Range;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;
use std::process::Command;
use volume_stack::{Volume, VolumeStack};

/// Passing over a hole of this length takes about as long as starting `qemu-img` again.
pub const LONG_HOLE: u64 = 256 << 30;
/// A multiple of the image's cluster size.
const ALIGNMENT: u64 = 1 << 20;

/// Writes the image to the absolute `path`. The volume stays open on `second`, so that it cannot be replaced between two
/// sections.
pub fn export(
    (mut storage, second): (VolumeStack, VolumeStack),
    file: &VolumeFile,
    path: &Path,
    observer: &dyn Observer,
) -> Result<VolumeStack> {
    let mut create = Command::new("qemu-img");
    let created = create.args(["create", "-f", "qcow2"]).arg(path).arg(file.size.to_string()).output();
    let created = created.map_err(disk_image::Error::NoQemu)?;
    ensure!(created.status.success(), "`qemu-img create` failed: {}", String::from_utf8_lossy(&created.stderr).trim());

    let volume = Volume::open_in(second, &file.name, Access::ReadOnly)?;
    for Range { start, end } in sections(&Pipeline::new(&volume, observer), file.size)? {
        let section = format!("driver=raw,offset={start},size={}", end - start);
        let source = with_option(&format!("{section},{},file.export", image::file_options()), file.name.as_ref());
        let target = with_option(&format!("{section},file.driver=qcow2,file.file.filename"), path.as_os_str());
        let mut arguments = ["-n", "--target-is-zero", "--image-opts", "--target-image-opts"].map(OsStr::new).to_vec();
        arguments.extend([&*source, &*target]);
        storage = image::convert(storage, image::read_only(&file.name), &arguments, observer)?;
    }
    volume.close()?.close()?;
    Ok(storage)
}

/// Returns the parts between the long holes.
fn sections(pipeline: &Pipeline<'_>, size: u64) -> Result<Vec<Range<u64>>> {
    let mut sections = Vec::<Range<u64>>::new();
    let mut at = 0;
    while at < size {
        for extent in pipeline.extents(at..size)? {
            at = extent.offset + extent.length;
            let end = at.next_multiple_of(ALIGNMENT).min(size);
            match sections.last_mut() {
                _ if !extent.allocated => {}
                Some(last) if extent.offset < last.end + LONG_HOLE => last.end = end,
                _ => sections.push(extent.offset - extent.offset % ALIGNMENT..end),
            }
        }
    }
    Ok(sections)
}

/// Completes a list of QEMU options that ends with a key. A comma in a value is doubled.
fn with_option(options: &str, value: &OsStr) -> OsString {
    let escaped = Vec::from_iter(value.as_bytes().split(|byte| *byte == b',')).join(&b",,"[..]);
    OsString::from_vec([options.as_bytes(), b"=", &escaped].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comma_in_a_path_does_not_start_another_option() {
        assert_eq!(with_option("driver=raw,name", OsStr::new("a,size=1,")), "driver=raw,name=a,,size=1,,");
    }
}
