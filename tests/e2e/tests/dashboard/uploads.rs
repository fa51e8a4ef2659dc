//! Uploads of disk images.

use crate::browser::Network;
use crate::can_run;
use crate::cluster;
use anyhow::Result;

#[test]
fn an_upload_continues_after_a_lost_connection_and_a_reload() -> Result<()> {
    if !can_run() {
        return Ok(());
    }
    let c = cluster::small("upload")?;
    let mut b = cluster::browse(&c)?;
    c.sh("(head -c 1M /dev/zero; head -c 40M /dev/urandom) >disk.raw; qemu-img convert -O qcow2 disk.raw 'my disk.qcow2'")?;
    c.sh("head -c 20M 'my disk.qcow2' >cut.qcow2; qemu-img create -f qcow2 -F raw -b $PWD/disk.raw overlay.qcow2")?;
    c.sh("zstd --long=30 <disk.raw >greedy.zst")?;
    let path = |name| c.path(name).display().to_string();
    b.go("volumes")?;
    b.set_network(Network::Slow)?;
    b.click("Upload image")?;
    b.submit(&[("name", "debian"), ("file", &path("my disk.qcow2"))])?;
    b.wait("document.querySelector('[role=progressbar]')?.ariaValueNow > 0")?;
    b.reload()?;
    c.refused("volume info debian", "does not exist")?;
    b.refused("Upload image", &[("name", "debian"), ("file", &path("my disk.qcow2"))], "continue or cancel it")?;
    b.click("Continue: my disk.qcow2")?;
    b.fill(&[("file", &path("disk.raw"))])?;
    b.click("Continue")?;
    b.wait_for_text("dialog .bad", &["another file"])?;
    b.fill(&[("file", &path("my disk.qcow2"))])?;
    b.click("Continue")?;
    b.set_network(Network::Offline)?;
    b.shows(&["does not answer"])?;
    b.set_network(Network::Fast)?;
    b.notice("Upload of debian is complete")?;
    b.refused("Upload image", &[("name", "debian"), ("file", &path("cut.qcow2"))], "already exists")?;
    c.refused("volume import debian disk.raw --new", "already exists")?;
    c.sh("pstorage volume export debian - | cmp - disk.raw")?;

    for (file, cause) in [("cut.qcow2", "truncated"), ("overlay.qcow2", "backing file"), ("greedy.zst", "memory")] {
        b.click("Upload image")?;
        b.submit(&[("name", "bad"), ("file", &path(file))])?;
        b.wait_for_text("#notices .bad", &["Upload of bad has failed", cause, "no volume was created"])?;
        b.close_notices()?;
    }
    b.set_network(Network::Slow)?;
    b.click("Upload image")?;
    b.submit(&[("name", "bad"), ("file", &path("disk.raw")), ("raw", "")])?;
    b.click("Stop: Upload of bad")?;
    b.click("Stop")?;
    b.wait_for_text("#notices", &["was cancelled"])?;
    c.refused("volume info bad", "does not exist")
}
