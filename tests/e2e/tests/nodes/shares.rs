//! NFS and SMB shares on hosts in namespaces, with clients in user space on the bridge.

mod office;
mod torture;

use crate::networks::Nodes;
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::time::Duration;
use testkit::prerequisite::{can_mount, has, has_root};
use testkit::process::wait_until;

/// A command may have to wait for a start that fails, a stop and another start. The HA manager allows each 60 s.
const TIMEOUT: Duration = Duration::from_secs(180);
/// `nfs PATH` is a URL of the NFS share, and `smb USER%PASSWORD COMMANDS` uses the SMB share. libnfs 4.0 cannot write
/// more than 4 KiB over NFS 4.
const CLIENTS: &str = r#"
    nfs() { echo "nfs://192.168.0.50/data/$1?version=4"; }
    smb() { smbclient -s /dev/null //192.168.0.51/docs -U "$1" -c "$2"; }
    cd /mnt; seq 100000 >numbers; seq 500 >small"#;
const LOCK: &str = "import fcntl, sys; fcntl.lockf(open(sys.argv[1], 'a'), fcntl.LOCK_EX | fcntl.LOCK_NB)";
/// Prints a file's handle, which is the same in every mount.
const PRINT_HANDLE: &str = "import ctypes, sys
handle = ctypes.create_string_buffer((12).to_bytes(4, sys.byteorder), 20)
assert ctypes.CDLL(None).name_to_handle_at(-100, sys.argv[1].encode(), handle, ctypes.create_string_buffer(4), 0) == 0
print(handle.raw.hex())";
/// Opens a handle as the NFS server does when a client has sent it.
const OPEN_HANDLE: &str = "import ctypes, os, sys
share = os.open('/run/pstorage-share/files', 0)
sys.exit(ctypes.CDLL(None).open_by_handle_at(share, bytes.fromhex(sys.argv[1]), os.O_PATH) < 0)";
/// Ends the session of the mount at `$files`, by revoking a lock that it holds.
const END_SESSION: &str = "flock $files/lock sh -c 'touch /run/held; exec sleep 600' >/dev/null 2>&1 &
    until test -e /run/held; do sleep 0.1; done; $p fs revoke -p --force /data/lock";

struct Shares {
    nodes: Nodes,
    /// Where the first host has mounted the cluster.
    root: String,
}

impl Shares {
    fn start(test: &str) -> Result<Shares> {
        let mut nodes = Nodes::start(test)?;
        let root = nodes.cluster.mount(&mut nodes.hosts, 1, "")?.display().to_string();
        Ok(Shares { nodes, root })
    }

    /// Runs a script on the bridge, and returns whether it has succeeded, and its output.
    fn try_client(&mut self, script: &str) -> Result<(bool, String)> {
        let mut command = self.nodes.hosts.bridge().command("sh");
        command.args(["-ec", &format!("exec 2>&1{CLIENTS}\n{script}")]);
        let output = self.nodes.hosts.host(1).run(command, TIMEOUT)?;
        Ok((output.status.success(), output.stdout))
    }

    /// Repeats a script until it succeeds or fails as wanted, with `text` in its output.
    fn expect(&mut self, script: &str, succeeds: bool, text: &str) -> Result<()> {
        let mut last = (false, String::new());
        let waited = wait_until(script, TIMEOUT, || {
            last = self.try_client(script).unwrap_or_else(|e| (!succeeds, e.to_string()));
            last.0 == succeeds && last.1.contains(text)
        });
        waited.map(drop).with_context(|| format!("{last:?}"))
    }

    /// Runs a script in the mount of the first host, where `p` is the program.
    fn admin(&mut self, script: &str) -> Result<String> {
        let program = self.nodes.cluster.exe().display().to_string();
        let script = format!("p() {{ {program} \"$@\"; }}; cd {}; {script}", self.root);
        Ok(self.nodes.hosts.host(1).run_ok(&["sh", "-ec", &script], TIMEOUT)?.stdout)
    }

    fn refused(&mut self, args: &str, text: &str) -> Result<()> {
        let output = self.admin(&format!("! echo secret-1 | p share {args} 2>&1"))?;
        ensure!(output.contains(text), "{args}: {output}");
        Ok(())
    }

    fn share(&mut self, name: &str) -> Result<Value> {
        let list: Value = self.nodes.run(1, "share list --json")?.parse()?;
        list["shares"]
            .as_array()
            .into_iter()
            .flatten()
            .find(|share| share["name"] == name)
            .cloned()
            .context("not listed")
    }

    fn nfs_host(&mut self) -> Result<usize> {
        let host = self.share("data")?["node"].as_str().and_then(|node| node.strip_prefix("host")?.parse().ok());
        host.context("the share has no node")
    }

    fn can_lock(&mut self) -> bool {
        self.admin(&format!("python3 -c \"{LOCK}\" data/lock")).is_ok()
    }

    fn mistakes_are_refused(&mut self) -> Result<()> {
        for (args, text) in [
            ("add nfs /data --address 192.168.0.60", "--allow"),
            ("add nfs /data --address 192.168.0.60 --allow 192.168.0.7/24", "192.168.0.0/24"),
            ("add smb /data --address 192.168.0.60", "exists"),
            ("add smb /data --address 192.168.0.50 --name other", "already uses"),
            ("add smb / --address 192.168.0.60", "cannot be shared"),
            ("add smb /.shares/docs --address 192.168.0.60 --name other", "cannot be shared"),
            ("add smb /none --address 192.168.0.60", "does not exist"),
            ("set docs --root-squash no", "only --allow"),
            ("set docs --allow", "needs a list"),
            ("user add data writer --uid 5 -P", "has no users"),
            ("user add docs second --uid 1200 -P", "uid 1200"),
            ("user add docs second --uid 0 -P", "must be from 1"),
            ("add smb /data --name other --server data", "is an NFS share"),
            ("set data --option Squash=none", "who has access"),
            ("set data --profile basic", "only to SMB"),
            ("set data --path /none", "does not exist"),
            ("remove other", "there is no share"),
        ] {
            self.refused(args, text)?;
        }
        Ok(())
    }

    fn nfs_admits_only_its_networks(&mut self) -> Result<()> {
        self.expect("nfs-ls $(nfs '')", false, "NFS4ERR")?;
        self.admin("p share set data --allow-read 192.168.0.254")?;
        self.expect("nfs-cat $(nfs first)", true, "from a mount")?;
        self.expect("nfs-cp small $(nfs refused)", false, "NFS4ERR_ROFS")?;
        self.admin("p share set data --allow-read --allow 192.168.0.0/24")?;
        self.expect("nfs-cp small $(nfs by-nfs)", true, "copied")?;
        ensure!(self.admin("seq 500 | cmp - data/by-nfs; stat -c %u data/by-nfs")? == "65534\n");
        Ok(())
    }

    fn smb_admits_only_its_users(&mut self) -> Result<()> {
        self.expect("smb writer%secret-1 'put numbers by-smb'", true, "putting")?;
        ensure!(self.admin("seq 100000 | cmp - data/by-smb; stat -c %u:%g data/by-smb")? == "1200:1300\n");
        self.expect("smb writer%wrong ls", false, "LOGON_FAILURE")?;
        self.expect("smb % ls", false, "ACCESS_DENIED")?;
        self.expect("smb writer%secret-1 ls", true, "by-smb")?;
        self.admin("p share set docs --allow 192.168.1.0/24")?;
        self.expect("smb writer%secret-1 ls", false, "negotiation failed")?;
        self.admin("p share set docs --allow 0.0.0.0/0,::/0")?;
        self.admin("echo secret-2 | p share user add docs reader --uid 1201 --read-only -P")?;
        self.expect("smb reader%secret-2 'get first -'", true, "from a mount")?;
        self.expect("smb reader%secret-2 'put numbers refused'", false, "ACCESS_DENIED")?;
        self.admin("p share user remove docs reader; echo secret-3 | p share user password docs writer -P")?;
        self.expect("smb writer%secret-3 ls", true, "by-nfs")?;
        self.expect("smb reader%secret-2 ls", false, "LOGON_FAILURE")?;
        ensure!(
            !self.admin("p share list --json; p ha export; getfattr -dm - .shares/docs 2>&1 || true")?.contains("hash")
        );
        Ok(())
    }

    fn snapshots_are_previous_versions(&mut self) -> Result<()> {
        self.admin("mkdir data/sub; echo old >data/sub/file; p fs snapshot /data@monday; echo new >data/sub/file")?;
        self.expect("nfs-cat $(nfs .snapshots/monday/sub/file)", true, "old")?;
        self.expect("nfs-ls $(nfs .snapshots)", true, "monday")?;
        let version = "$(smb writer%secret-3 'allinfo sub/file' | grep -m1 '^@GMT-')";
        self.expect(&format!("v={version}; smb writer%secret-3 \"get $v/sub/file -\""), true, "old")?;
        self.expect("smb writer%secret-3 'get sub/file -'", true, "new")?;
        self.admin("mv data/sub data/renamed")?;
        self.expect("smb writer%secret-3 'get .snapshots/monday/sub/file -'", true, "old")?;
        self.refused("add nfs /data/.snapshots/monday --address 192.168.0.60 --allow ::1", "is in a snapshot")
    }

    /// NFS-Ganesha records each client as a directory. It removes records meanwhile, so the metadata is well above its limit.
    fn clients_are_recorded_while_the_metadata_is_full(&mut self) -> Result<()> {
        self.admin(
            "touch $(seq -f filler%g 36); setfattr -n user.a -v $(printf %032000d 0) filler*; p config set mds.memory.limit=1
             mkdir refused 2>&1 | grep 'No space'; mkdir .shares/data/v4recov/client; rmdir .shares/data/v4recov/client
             p config set mds.memory.limit=0; rm filler*",
        )
        .map(drop)
    }

    fn clients_are_recorded_while_the_root_is_at_its_quota(&mut self) -> Result<()> {
        self.admin(
            "p attr set -p / quota-files=1
             mkdir refused 2>&1 | grep 'quota exceeded'; mkdir .shares/data/v4recov/client; rmdir .shares/data/v4recov/client
             p attr set -p / quota-files=none",
        )
        .map(drop)
    }

    fn handles_cannot_leave_the_share(&mut self) -> Result<()> {
        // The new mount has nothing in its cache.
        self.admin("p ha restart data")?;
        let host = self.nfs_host()?;
        for (path, is_inside) in [
            // The kernel has to find the names of a directory's parents, although no listing has `.snapshots`.
            ("data/.snapshots/monday/sub", true),
            ("data/unseen", true),
            ("data/linked", true),
            ("data/.snapshots/monday/first", true),
            ("outside", false),
            (".shares/data", false),
        ] {
            let handle =
                self.admin(&format!("test -e {path} || touch {path}; python3 -c \"{PRINT_HANDLE}\" {path}"))?;
            let script = format!("nsenter -m -t $(pidof ganesha.nfsd) python3 -c \"{OPEN_HANDLE}\" {handle}");
            let result = self.nodes.sh(host, &script);
            ensure!(result.is_ok() == is_inside, "{path}: {result:?}");
        }
        Ok(())
    }

    fn other_hosts_get_no_lock_until_the_share_has_returned(&mut self) -> Result<()> {
        wait_until("the end of the restart's grace period", TIMEOUT, || self.can_lock())?;
        self.admin("p ha stop data")?;
        ensure!(!self.can_lock() && self.share("data")?["grace_period"] == true);
        self.admin("p ha start data")?;
        wait_until("the end of the grace period", TIMEOUT, || self.can_lock())?;
        self.expect("nfs-cat $(nfs by-smb) | cmp - numbers", true, "")
    }

    /// The process that would kill the server is stopped meanwhile, so the server could pass any error on.
    fn the_nfs_server_gets_no_error_after(&mut self, fault: &str) -> Result<()> {
        self.expect("nfs-cat $(nfs first)", true, "from a mount")?;
        wait_until("the share's node", TIMEOUT, || self.nfs_host().is_ok())?;
        let (host, program) = (self.nfs_host()?, self.nodes.cluster.exe().display().to_string());
        let script = format!(
            "p={program}; server=$(pidof -s ganesha.nfsd); files=/proc/$server/root/run/pstorage-share/files
             mount=$(pgrep -f 'nfs-shar[e] data'); parent=$(ps -o ppid= $mount); kill -STOP $parent
             {fault}
             until ps -o stat= $mount | grep -q Z; do sleep 0.1; done
             ls $files >/dev/null 2>&1 &
             until grep -q 'fuse\\|request_wait' /proc/$!/wchan; do kill -0 $!; sleep 0.1; done
             kill -CONT $parent; while ps -o stat= $parent | grep -qv Z; do sleep 0.1; done"
        );
        self.nodes.sh(host, &script).with_context(|| fault.to_owned())?;
        self.nodes.wait_for(1, "ha status", "the mount has exited")?;
        // The next fault must report a failure of its own.
        self.admin("p ha cleanup data; while p ha status | grep -q 'the mount has exited'; do sleep 0.2; done")
            .map(drop)
    }

    fn the_nfs_share_follows_its_path(&mut self) -> Result<()> {
        self.admin("mkdir new; touch new/replacement; mv data old; mv new data")?;
        self.expect("nfs-ls $(nfs '')", true, "replacement")
    }

    /// NFS-Ganesha only logs an invalid export, and listens all the same.
    fn an_nfs_server_without_its_export_has_failed(&mut self) -> Result<()> {
        self.admin("p share set data --option MaxRead=invalid")?;
        self.nodes.wait_for(1, "ha status", "does not export")?;
        self.admin("p share set data --option MaxRead=65536 --option NFSv4.Slot_Table_Size=32; p ha cleanup data")?;
        self.expect("nfs-ls $(nfs '')", true, "replacement")
    }
}

fn can_share() -> bool {
    let programs = ["/usr/bin/ganesha.nfsd", "/usr/bin/nfs-cp", "/usr/sbin/smbd", "/usr/bin/smbclient"];
    has_root() && can_mount() && programs.iter().all(|path| has(path, std::path::Path::new(path).exists()))
}

#[test]
#[ignore = "waits for the watchdog; run by `cargo xtask soak share-hangs`"]
fn a_server_or_mount_that_hangs_is_restarted_unless_it_waits_for_the_cluster() -> Result<()> {
    if !can_share() {
        return Ok(());
    }
    let mut s = Shares::start("share-hangs")?;
    s.admin(
        "mkdir -m 777 data; echo from a mount >data/first
         p share add nfs /data --address 192.168.0.50 --allow 192.168.0.254 --lease 5s
         p share add smb /data --address 192.168.0.51 --name docs --allow 192.168.0.254
         echo secret-1 | p share user add docs writer --uid 1200 -P
         for host in host2 host3; do until p ha node standby $host; do sleep 1; done; done
         until pgrep ganesha.nfsd && pgrep -x smbd; do sleep 1; done",
    )?;
    let servers = "echo $(pgrep -o ganesha.nfsd) $(pgrep -ox smbd)";
    let (first, patience) = (s.admin(servers)?, Duration::from_secs(45));
    std::thread::sleep(patience);
    ensure!(s.admin(servers)? == first, "a healthy server was restarted");

    let (ganesha, samba) = first.trim().split_once(' ').context("two servers")?;
    // A lock that another mount holds keeps a request pending on the mount of the SMB share.
    let holder = s.admin("(flock 9; touch data/held; exec sleep 1000) 9>data/lock >/dev/null 2>&1 & echo $!")?;
    s.admin(&format!(
        "until test -e data/held; do sleep 1; done; kill -STOP {ganesha} {samba}
         flock /proc/{samba}/root/run/pstorage-share/files/lock true >/dev/null 2>&1 &"
    ))?;
    std::thread::sleep(patience);
    s.nodes.wait_for(1, "ha status", "has not answered")?;
    s.expect("nfs-cat $(nfs first)", true, "from a mount")?;
    let second = s.admin(servers)?;
    ensure!(second != first && second.trim().ends_with(&format!(" {samba}")), "{first} became {second}");

    // The count of unanswered probes begins only now.
    s.admin(&format!("kill {holder}"))?;
    std::thread::sleep(patience);
    s.expect("smb writer%secret-1 'get first -'", true, "from a mount")?;

    // Samba goes on answering the probes, which need no file.
    s.admin("kill -STOP $(pgrep -f 'snapshot-name[s]=gmt')")?;
    std::thread::sleep(patience);
    s.nodes.wait_for(1, "ha status", "the mount has been hanging")?;
    s.expect("smb writer%secret-1 'get first -'", true, "from a mount")
}

#[test]
fn a_directory_is_shared_over_nfs_and_smb() -> Result<()> {
    if !can_share() {
        return Ok(());
    }
    let mut s = Shares::start("shares")?;
    // The third host lacks a package.
    s.nodes.sh(3, "mount -t tmpfs tmpfs /usr/lib/*/ganesha")?;
    s.admin(
        "mkdir -m 777 data; echo from a mount >data/first; touch data/linked; ln data/linked linked
         p share add nfs /data --address 192.168.0.50 --allow 192.168.1.0/24,fd00::/64 --lease 5s
         p share add smb /data --address 192.168.0.51/24 --name docs
         echo secret-1 | p share user add docs writer --uid 1200 --gid 1300 -P",
    )?;
    s.nodes.wait_for(1, "ha status", "on host3 failed: NFS-Ganesha is not installed")?;
    ensure!(s.share("data")?["lease_seconds"] == 8, "Linux cannot keep a lease of 5 s");
    s.mistakes_are_refused()?;
    s.nfs_admits_only_its_networks()?;
    s.smb_admits_only_its_users()?;
    s.snapshots_are_previous_versions()?;
    s.handles_cannot_leave_the_share()?;
    s.clients_are_recorded_while_the_metadata_is_full()?;
    s.clients_are_recorded_while_the_root_is_at_its_quota()?;
    s.admin("p ha move docs")?;
    s.expect("smb writer%secret-3 'get by-smb copy'; cmp copy numbers", true, "")?;
    s.other_hosts_get_no_lock_until_the_share_has_returned()?;
    s.the_nfs_server_gets_no_error_after(END_SESSION)?;
    s.the_nfs_server_gets_no_error_after("kill -9 $mount")?;

    s.the_nfs_share_follows_its_path()?;
    s.an_nfs_server_without_its_export_has_failed()
        .with_context(|| s.nodes.run(1, "event list --lines 30").unwrap_or_default())?;

    s.admin("p share remove data; p share remove docs; test -z \"$(ls .shares)\"; test -e old/by-nfs")?;
    ensure!(s.can_lock());
    (1..=3).try_for_each(|host| s.nodes.sh(host, "! pidof ganesha.nfsd smbd").map(drop))
}
