//! Compares smbtorture's results on a share with those of the same Samba and configuration on a local directory.

use super::{Shares, can_share};
use anyhow::{Result, ensure};
use std::collections::BTreeSet;
use std::time::Duration;
use testkit::prerequisite::has;

const SHARE: &str = "192.168.0.51";
const REFERENCE: &str = "192.168.0.1";
/// The others are benchmarks, scan the protocol, wait for a person, or need several channels.
const GROUPS: &str = "acls acls_non_canonical async_dosmode charset compound compound_async compound_find connect create \
    create_no_streams credits delete-on-close-perms deny dir dosmode durable-open durable-v2-open ea fileid getinfo ioctl \
    ioctl-on-stream kernel-oplocks lease lock mangle maximum_allowed mkdir notify notify-inotify openattr oplock read rename \
    replay rw samba3misc sdread secleak session session-id setinfo sharemode streams tcon timestamp_resolution timestamps twrp \
    winattr";
/// These times lie after 2262, as `docs/reference/posix.md` says.
const KNOWN: [&str; 2] = ["smb2.timestamps.time_t_10000000000", "smb2.timestamps.time_t_15032385535"];
/// Some tests allow the server only a second.
const ATTEMPTS: u32 = 3;
const GROUP_TIMEOUT: Duration = Duration::from_secs(1800);

/// Starts a second Samba on `$files`, with a copy of the share's configuration and accounts.
const START_REFERENCE: &str = r#"
    share=/proc/$(pgrep -ox smbd)/root; share=$share/run/pstorage-share; own=/run/reference
    mkdir -p $own/private $own/lock $own/state $own/cache $own/files; mkdir -m 777 $files; mount --bind $files $own/files
    cp $share/passwd $share/group $own; cp $share/private/smbpasswd $own/private
    sed "s#/run/pstorage-share#$own#; s/ glusterfs_fuse//; s/192.168.0.51/192.168.0.1/" $share/smb.conf >$own/smb.conf
    unshare -m sh -ec "mount --bind $own/passwd /etc/passwd; mount --bind $own/group /etc/group; exec smbd -s $own/smb.conf" \
        >/dev/null 2>&1"#;

impl Shares {
    /// Returns the full names of the group's tests that pass.
    fn passed(&mut self, smbtorture: &str, server: &str, group: &str) -> Result<BTreeSet<String>> {
        let mut command = self.nodes.hosts.bridge().command("sh");
        command.args(["-c", "cd /mnt; exec \"$@\"", "sh", smbtorture, "-s", "/dev/null", "-U", "ann%secret-1"]);
        command.args([format!("//{server}/docs"), format!("smb2.{group}")]);
        let output = self.nodes.hosts.host(1).run(command, GROUP_TIMEOUT)?.stdout;
        // Samba may still be deleting files whose connections have ended.
        self.admin("until find docs /run/reference/files -mindepth 1 -delete; do sleep 1; done")?;
        let names = output.lines().filter_map(|line| line.strip_prefix("success: "));
        Ok(names.map(|name| format!("smb2.{group}.{name}")).collect())
    }
}

#[test]
#[ignore = "takes long; run by `cargo xtask soak smbtorture`"]
fn smbtorture_passes_all_that_it_passes_on_a_local_directory() -> Result<()> {
    let smbtorture = std::env::var("PSTORAGE_SMBTORTURE").unwrap_or_default();
    if !can_share() || !has("PSTORAGE_SMBTORTURE", !smbtorture.is_empty()) {
        return Ok(());
    }
    let mut s = Shares::start("smbtorture")?;
    s.admin(
        "mkdir -m 777 docs; p share add smb /docs --address 192.168.0.51
         echo secret-1 | p share user add docs ann --uid 1200 -P
         for host in host2 host3; do until p ha node standby $host; do sleep 1; done; done",
    )?;
    s.expect("smb ann%secret-1 ls", true, "blocks")?;
    let files = s.nodes.hosts.host(1).disk().join("reference");
    s.admin(&format!("files={}{START_REFERENCE}", files.display()))?;
    s.expect(&format!("smbclient -s /dev/null //{REFERENCE}/docs -U ann%secret-1 -c ls"), true, "blocks")?;

    let (mut total, mut failed) = (0, BTreeSet::new());
    for group in std::env::var("PSTORAGE_SMBTORTURE_GROUPS").as_deref().unwrap_or(GROUPS).split_whitespace() {
        let mut left = s.passed(&smbtorture, REFERENCE, group)?;
        let expected = left.len();
        left.retain(|name| !KNOWN.contains(&name.as_str()));
        for _ in 0..ATTEMPTS {
            if !left.is_empty() {
                left = &left - &s.passed(&smbtorture, SHARE, group)?;
            }
        }
        println!("smb2.{group}: {expected} tests pass locally; on the share, these fail: {left:?}");
        total += expected;
        failed.append(&mut left);
    }
    ensure!(total > 0, "`{smbtorture}` has passed no test on the local directory");
    ensure!(failed.is_empty(), "these pass only on the local directory: {failed:?}");
    Ok(())
}
