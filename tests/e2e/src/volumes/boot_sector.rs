//! A guest that consists of a boot sector. It shows within a second whether QEMU can read and write a disk.

use anyhow::{Result, ensure};
use std::path::Path;
use std::time::{Duration, Instant};
use testkit::block_client::{BlockClient, NbdClient, Request};
use testkit::manual_cluster::{ManualCluster, TIMEOUT};

/// Writes a new count to the second sector at each timer tick, and stops for good after an I/O error.
const PROGRAM: &[&[u8]] = &[
    &[0x31, 0xc0],                   // xor ax, ax
    &[0x8e, 0xc0],                   // mov es, ax
    &[0x8e, 0xd8],                   // mov ds, ax
    &[0xfb],                         // sti
    &[0x66, 0xff, 0x06, 0x00, 0x7e], // again: inc dword [0x7e00]
    &[0xbb, 0x00, 0x7e],             // mov bx, 0x7e00
    &[0xb8, 0x01, 0x03],             // mov ax, 0x0301 ; write one sector
    &[0xb9, 0x02, 0x00],             // mov cx, 2      ; cylinder 0, sector 2
    &[0xb6, 0x00],                   // mov dh, 0      ; head 0
    &[0xcd, 0x13],                   // int 0x13
    &[0x72, 0x03],                   // jc stop
    &[0xf4],                         // hlt
    &[0xeb, 0xe9],                   // jmp again
    &[0xf4],                         // stop: hlt
    &[0xeb, 0xfd],                   // jmp stop
];
const SECTOR: usize = 512;
const SIGNATURE: [u8; 2] = [0x55, 0xaa];
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Writes an image with the boot sector.
pub fn write_image(path: &Path) -> Result<()> {
    let mut image = PROGRAM.concat();
    image.resize(SECTOR - SIGNATURE.len(), 0);
    image.extend(SIGNATURE);
    image.resize(16 << 20, 0);
    Ok(std::fs::write(path, image)?)
}

/// Replaces the content of a volume with the boot sector.
pub fn install(cluster: &ManualCluster, volume: &str) -> Result<()> {
    write_image(&cluster.path("boot.raw"))?;
    cluster.ok(&format!("volume import {volume} boot.raw")).map(drop)
}

/// Waits until the guest has written to `volume` twice more, as seen through another gateway. `check` runs in between,
/// and its error ends the wait.
pub fn wait_for_writes(
    cluster: &mut ManualCluster,
    volume: &str,
    mut check: impl FnMut(&mut ManualCluster) -> Result<()>,
) -> Result<()> {
    cluster.start_gateway("observer", "nbd --read-only --socket observer.sock")?;
    let mut client = NbdClient::connect(&cluster.path("observer.sock"), volume)?;
    let (started, mut counts) = (Instant::now(), Vec::new());
    while counts.len() < 3 {
        ensure!(started.elapsed() < TIMEOUT, "the guest does not write to volume `{volume}`");
        check(cluster)?;
        counts.push(client.run(Request::Read { offset: SECTOR as u64, length: SECTOR as u32 })?);
        counts.dedup();
        std::thread::sleep(POLL_INTERVAL);
    }
    drop(client);
    cluster.stop("observer")
}
