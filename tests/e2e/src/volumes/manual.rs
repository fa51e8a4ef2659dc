//! Takes the examples out of the manual, so that tests run what a reader would.

use anyhow::{Context, Result};
use std::path::Path;

pub const README: &str = include_str!("../../../../README.md");
pub const VOLUMES: &str = include_str!("../../../../docs/guide/volumes.md");
pub const ISCSI: &str = include_str!("../../../../docs/guide/iscsi.md");
pub const MULTIPATH: &str = include_str!("../../../../docs/guide/multipath.md");
pub const LIBVIRT: &str = include_str!("../../../../docs/guide/libvirt.md");

/// Returns the first code block of `page` that contains `text`, with continued lines joined.
pub fn example(page: &str, text: &str) -> Result<String> {
    let mut blocks = page.split("```").skip(1).step_by(2).filter_map(|block| Some(block.split_once('\n')?.1));
    let block = blocks.find(|block| block.contains(text));
    Ok(block.with_context(|| format!("the manual has no example with `{text}`"))?.replace("\\\n", ""))
}

/// Returns the QEMU options with which the guide attaches the volume `vm1`, from the option `first` on, for a gateway at
/// `socket`.
pub fn qemu_disk_options(first: &str, socket: &Path) -> Result<String> {
    let example = example(VOLUMES, first)?;
    let options = &example[example.find(first).unwrap_or(0)..];
    let (before, path) = options.split_once("path=").context("the guide's QEMU command names no socket")?;
    let (_, after) = path.split_once(".sock").context("the guide's socket does not end in `.sock`")?;
    Ok(format!("{before}path={}{after}", socket.display()))
}
