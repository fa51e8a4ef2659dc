//! Backups to a directory that all hosts see, and mirrors to a second cluster.

use super::layout::{HOSTS, PEER_HOST};
use super::site::Site;
use super::{operator, volumes};
use anyhow::Result;
use std::path::Path;
use testkit::snapshots::Writer;

/// Each has a mirror of the same name.
const VOLUMES: [&str; 2] = ["native", "lun"];
/// The schedule prunes its target, which would make the other backups wait.
const TARGETS: [&str; 2] = ["manual", "scheduled"];

/// Returns a script that backs up a volume or directory, and one that begins the command that restores this backup. That names it
/// by its id, because the hosts' clocks jump.
fn backup_scripts(source: &str) -> [String; 2] {
    [
        format!("pstorage backup create -q {source} -t manual --json >backup.json"),
        format!("pstorage backup restore -q {source} -t manual --backup $(jq -r .backup.id backup.json)"),
    ]
}

/// Starts a backup schedule and the mirrors. The peer keeps this package.
pub fn set_up(site: &Site, package: &Path) -> Result<()> {
    for target in TARGETS {
        let add = format!("echo $PASSWORD | pstorage backup target add {target} $SHARED/{target} -P");
        site.sh(1, &format!("mkdir {target}; {add}"))?;
    }
    let sources = VOLUMES.join(" ");
    site.sh(1, &format!("pstorage backup schedule set often {sources} /files -t scheduled --every 2m --keep 3"))?;

    site.sh(PEER_HOST, "mount_system")?;
    operator::install(site, PEER_HOST, package)?;
    site.sh(PEER_HOST, "set_up_peer")?;
    let token =
        site.retry("the peer's agent", || site.sh(PEER_HOST, "pstorage mirror peer token soak --volumes '*'"))?;
    site.retry("the pairing", || site.sh(1, &format!("echo {} | pstorage mirror peer add peer", token.trim())))?;
    VOLUMES
        .iter()
        .try_for_each(|name| site.sh(1, &format!("pstorage mirror add {name} --name {name} --every 1m")).map(drop))
}

/// Backs up and mirrors a volume under its writer. Each copy must show an instant of its command.
pub fn verify(site: &Site, name: &str, writer: &Writer) -> Result<()> {
    let image = || std::fs::read(site.dir.join("copy.img"));
    let [create, restore] = backup_scripts(name);
    let mut expected = writer.around(|| volumes::run(site, &create))?;
    volumes::run(site, &format!("rm -f copy.img; {restore} --to-file copy.img"))?;
    expected.verify_image(&image()?, &format!("the backup of {name}"))?;

    // A scheduled transfer may follow the one that was asked for, until the clone exists.
    let mut expected = writer.around(|| {
        volumes::run(site, &format!("pstorage mirror sync -q {name}"))?;
        site.sh(PEER_HOST, &format!("pstorage mirror test -q {name}")).map(drop)
    })?;
    let export = format!("pstorage volume export -q {name}-test copy.img; pstorage volume delete {name}-test --purge");
    site.sh(PEER_HOST, &format!("rm copy.img; {export}"))?;
    expected.verify_image(&image()?, &format!("the mirror of {name}"))
}

/// Checks all backups after the workloads have ended, and removes what keeps snapshots in the cluster.
pub fn check_and_remove(site: &Site) -> Result<()> {
    let run = |script: &str| site.retry(script, || site.sh(site.pick(HOSTS), script)).map(drop);
    run("pstorage backup schedule run often")?;
    run("pstorage backup schedule remove often")?;
    let [create, restore] = backup_scripts("/files");
    run(&create)?;
    site.sh(1, &format!("{restore} --as /restored; diff -r $MOUNT/files $MOUNT/restored; rm -r $MOUNT/restored"))?;
    for target in TARGETS {
        run(&format!("pstorage backup verify --read-data -t {target}"))?;
        run(&format!("pstorage backup target remove {target} --yes"))?;
    }
    VOLUMES.iter().try_for_each(|name| run(&format!("pstorage mirror remove {name} --yes")))
}
