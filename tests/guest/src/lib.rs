//! Runs a Debian guest under QEMU's software emulation, for tests that need their own kernel.
//!
//! An [`Image`] holds a kernel and a small ext4 root file system. A [`Machine`] boots it and runs shell commands in it.
//! The guest has busybox, fio, e2fsprogs, open-iscsi and a few util-linux tools. `modprobe` can load `nbd`, `ublk_drv`,
//! `loop`, `iscsi_tcp`, `sd_mod` and `virtio_scsi`; FUSE and ext4 are always present.
//!
//! ```no_run
//! # fn main() -> anyhow::Result<()> {
//! let image = guest::Image::build(&std::env::temp_dir().join("guest"), &[])?;
//! let mut machine = guest::Machine::start(&image, &guest::Options::default())?;
//! println!("{}", machine.run_ok("modprobe nbd; ls /dev/nbd0", guest::TIMEOUT)?);
//! machine.power_off()
//! # }
//! ```
#![forbid(unsafe_code)]

mod image;
mod machine;
mod qmp;
mod shell;

pub use image::Image;
pub use machine::{HOST_ADDRESS, KERNEL_ARGUMENTS, Machine, Options, QEMU};
pub use shell::Output;

/// A timeout for one step. It is generous because CPU emulation is slow.
pub const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(300);
