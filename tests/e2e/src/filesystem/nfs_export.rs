//! Exports a mount with the NFS server of a guest's kernel. A client in the same guest unpacks, lists and removes a tree of
//! `--size` files. During each step the NFS server and the mount are restarted, so that no file handle or directory offset is
//! known any more.

use anyhow::{Context, Result, ensure};
use guest::{Image, Machine, Options, TIMEOUT};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::manual_cluster::{ManualCluster, NAME};
use testkit::product::Product;
use testkit::work_dir::WorkDir;

const FILES: u64 = 5000;
/// `across` passes a command's output through a pipe that is not read during a restart, so the command waits halfway.
const FUNCTIONS: &str = r#"
    start() {
        pstorage -c $CLUSTER mount -l /tmp/mount.log /mnt
        exportfs -o rw,fsid=1,no_subtree_check,no_root_squash 127.0.0.1:/mnt
        rpc.nfsd --port 2049 --no-nfs-version 3 --no-udp --grace-time 15 4
    }
    restart() {
        rpc.nfsd 0; exportfs -ua; exportfs -f
        for try in $(seq 30); do umount /mnt && break; sleep 1; done
        start
    }
    across() {
        { status=0; "$@" || status=$?; echo $status >/tmp/status; } | {
            for n in $(seq $((FILES / 3))); do read -r line; echo "$line"; done
            restart >&2 </dev/null
            test -e /tmp/status && echo early >/tmp/early
            cat
        } >/tmp/output
        test "$(cat /tmp/status)" = 0 && rm /tmp/status
    }"#;
const SET_UP: &str = r#"
    modprobe -a nfsd nfsv4 overlay; touch /etc/exports
    mount -t nfsd nfsd /proc/fs/nfsd; mount -t rpc_pipefs pipes /var/lib/nfs/rpc_pipefs
    nfsdcld; rpc.mountd --no-nfs-version 2 --no-nfs-version 3
    start
    mkdir /nfs /tmp/source; cd /tmp/source; mkdir -p tree/wide tree/a/b/c
    long=with-a-name-that-is-long-enough-to-fill-a-pipe
    for n in $(seq $FILES); do
        case $n in *00) echo $n >tree/a/b/c/file-$n ;; *) : >tree/wide/file-$n-$long ;; esac
    done
    seq 100000 >tree/a/large
    tar -cf ../tree.tar tree; find tree | sort >../names
    mount -t nfs4 -o vers=4.2,addr=127.0.0.1,clientaddr=127.0.0.1,timeo=50 127.0.0.1:/mnt /nfs"#;
/// Each NFS call takes tens of milliseconds on the emulated CPU, so most files are empty, and tar restores no attributes.
const STEPS: [&str; 3] = [
    "cd /nfs; across tar -xvom --overwrite --no-same-permissions -f /tmp/tree.tar
     diff -r tree/a /tmp/source/tree/a; diff -r /mnt/tree/a /tmp/source/tree/a",
    "sync; echo 3 >/proc/sys/vm/drop_caches; cd /nfs; across find tree; sort /tmp/output | cmp - /tmp/names",
    "sync; echo 3 >/proc/sys/vm/drop_caches; cd /nfs; across rm -rv tree; test -z \"$(ls /mnt)\"",
];
/// What else depends on the kernel's version.
const FEATURES: &str = r#"
    cd /mnt; mkdir lower upper work /merged; echo old >lower/a
    mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay /merged
    mv /merged/a /merged/b; test -c upper/a; umount /merged
    setfacl -d -m u:1234:r lower; touch lower/new; getfacl -n lower/new | grep -q user:1234:r--
    chattr +i lower/new; if rm -f lower/new 2>/dev/null; then exit 1; fi
    echo 0 >/proc/sys/fs/leases-enable; flock /nfs/locked pstorage -c $CLUSTER locks | grep -q 'fcntl *write'
    uname -r"#;

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut cluster = ManualCluster::new(&work_dir.dir().join("cluster"), product.exe())?;
    cluster.keep_files();
    let result = export(&mut cluster, a.size.unwrap_or(FILES));
    drop(cluster);
    work_dir.finish(&[("export", result)])
}

fn export(cluster: &mut ManualCluster, files: u64) -> Result<String> {
    cluster.create(1, 1, "1:1")?;
    let status = cluster.json("status")?;
    let cs = status["report"]["cs"][0]["addr"].as_str().and_then(|addr| addr.parse::<SocketAddr>().ok());
    let host_ports = vec![2510, 2511, cs.context("`status` lists no chunk server")?.port()];
    let options = Options { memory_mib: 768, host_address: cluster.address(1), host_ports, ..Options::default() };
    let tools = ["setfacl", "getfacl", "chattr", "flock"].map(|name| Path::new("/usr/bin").join(name));
    let programs: Vec<&Path> = tools.iter().map(PathBuf::as_path).chain([cluster.program()]).collect();
    let image = Image::with_nfs(&cluster.path("guest"), &programs)?;
    let mut machine = Machine::start(&image, &options)?;
    let timeout = TIMEOUT.saturating_add(Duration::from_secs(files));
    let mut step =
        |script: &str| machine.run_ok(&format!("CLUSTER={NAME} FILES={files}{FUNCTIONS}\n{script}"), timeout);
    let config = format!("/etc/pstorage/clusters/{NAME}");
    step(&format!("mkdir -p {config}; echo {}:2510 >{config}/bs.list{SET_UP}", cluster.address(1)))?;
    STEPS.into_iter().try_for_each(|script| step(script).map(drop))?;
    let is_early = step("cat /tmp/early 2>/dev/null || true")? == "early";
    ensure!(files < FILES || !is_early, "a command ended before the restart");
    let kernel = step(FEATURES)?;
    machine.quit()?;
    Ok(format!("unpacked, listed and removed {files} files, each across a restart, on Linux {kernel}"))
}
