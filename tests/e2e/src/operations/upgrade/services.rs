//! The backups, mirror, shares, directory snapshot and deleted volume of release 0.4. Its backup scheduler and mirror service
//! keep running during the upgrade, and the mirror's peer is never upgraded.

use super::content::verify_files;
use anyhow::{Context, Result, ensure};
use testkit::manual_cluster::{ManualCluster, TIMEOUT, pattern};

const VOLUME_BYTES: usize = 3 << 20;

/// The schedules are so slow that only the test starts a backup or a transfer. The shares are stopped, because no agent runs.
const CREATE: &str = "pstorage volume import -q saved saved.img --format raw
    cp -a tree $MOUNT/kept; sync -f $MOUNT; pstorage fs snapshot /kept@one
    pstorage attr set --user 1234 -p /kept quota-files=700
    mkdir nas; echo secret | pstorage backup target add nas nas -P
    pstorage backup schedule set yearly saved /kept --every 365d --keep 5 --metadata; pstorage backup schedule run yearly
    rm -r $MOUNT/kept/deep; echo changed >$MOUNT/kept/70000; sync -f $MOUNT
    pstorage mirror peer add west <peer-token; pstorage mirror add saved --every 7d; pstorage mirror sync -q saved
    pstorage fs mkdir /nfs; pstorage share add nfs /nfs --address 192.0.2.50 --allow 192.0.2.0/24 --no-wait
    pstorage fs mkdir /smb; pstorage share add smb /smb --address 192.0.2.51 --no-wait
    pstorage ha stop nfs --no-wait; pstorage ha stop smb --no-wait
    echo share-password | pstorage share user add smb editor --uid 1000 -P
    echo user-password | pstorage web user add olga --role operator; pstorage web token create script
    pstorage config set volume.keep_deleted=1d
    pstorage volume import -q deleted saved.img --format raw; pstorage volume delete deleted";

/// Prints the definitions, with the keys that release 0.4 has for them.
const DESCRIBE: &str = "list() { filter=$1; shift; pstorage \"$@\" --json >list.json; jq -ce \"$filter\" list.json; }
    list '.targets[] | [.name, .location, .shared]' backup target list
    list '.schedules[] | [.name, .target, .every, .keep, .patterns, .metadata, .last_complete]' backup schedule list
    list '.backups[] | [.id, .time, .schedule]' backup list
    list '.peers[] | [.name, .paired, .addresses]' mirror peer list
    list '.mirrors[] | [.name, .role, .peer, .volumes, .every]' mirror status
    list '.shares[] | [.name, .protocol, .path, .address, .allow]' share list
    list '.users[] | [.name, .uid, .read_only]' share user list smb
    list '.users[] | [.name, .role, .created]' web user list
    list '.tokens[] | [.name, .role, .created]' web token list
    list '.snapshots[] | [.name, .uuid, .created]' fs snapshots /kept
    pstorage attr get --user 1234 -p /kept | grep -o quota-files=700";

pub struct Services {
    peer: ManualCluster,
    description: String,
}

impl Services {
    /// Needs the directory `tree`, and a mount.
    pub fn create(c: &mut ManualCluster, mount: &str) -> Result<Services> {
        let mut peer = ManualCluster::new(&c.path("peer"), c.program())?;
        peer.keep_files();
        peer.create(1, 1, "1:1")?;
        start_mirror_service(&mut peer)?;
        start_mirror_service(c)?;
        c.spawn_command("scheduler", c.command("backup scheduler"))?;
        std::fs::write(c.path("peer-token"), peer.ok("mirror peer token east --volumes *")?)?;
        std::fs::write(c.path("saved.img"), pattern(20, VOLUME_BYTES))?;
        c.sh(&format!("MOUNT={mount}; {CREATE}"))?;
        Ok(Services { peer, description: c.sh(DESCRIBE)? })
    }

    /// Checks what the earlier release has stored. Then the current one continues its schedule and its mirror.
    pub fn verify(&mut self, c: &mut ManualCluster) -> Result<()> {
        let description = c.sh(DESCRIBE)?;
        ensure!(description == self.description, "the records have changed from {} to {description}", self.description);
        c.sh("pstorage volume undelete deleted; pstorage volume export -q deleted undeleted.img; cmp saved.img undeleted.img
              pstorage backup restore -q saved --to-file restored.img; cmp saved.img restored.img
              pstorage backup restore -q /kept --as /kept-restored
              pstorage backup restore -q --metadata --to-file restored.metadata; pstorage metadata verify restored.metadata")?;
        c.mount("restored")?;
        verify_files(c, "restored/kept/.snapshots/one").context("the snapshot of a directory")?;
        verify_files(c, "restored/kept-restored").context("the backup of a directory")?;

        c.kill("scheduler mirror")?;
        start_mirror_service(c)?;
        c.spawn_command("scheduler", c.command("backup scheduler"))?;
        c.start_gateway("writer", "nbd --socket writer.sock")?;
        c.sh("qemu-io -f raw 'nbd+unix:///saved?socket=writer.sock' -c 'write -P 7 1M 68k'
              qemu-io -f raw saved.img -c 'write -P 7 1M 68k'
              pstorage backup schedule run yearly; pstorage backup verify --read-data
              pstorage backup restore -q saved --to-file next.img; cmp saved.img next.img
              pstorage mirror sync -q saved")?;
        self.peer.sh(
            "pstorage mirror test -q saved; pstorage volume export -q saved-test copy.img; cmp ../saved.img copy.img",
        )?;
        for name in ["writer", "restored", "scheduler", "mirror"] {
            c.stop(name)?;
        }
        Ok(())
    }
}

fn start_mirror_service(c: &mut ManualCluster) -> Result<()> {
    let command = c.command(&format!("mirror service --listen {}", c.address(1)));
    Ok(c.spawn_command("mirror", command)?.wait_for("is listening", 0, TIMEOUT)?)
}
