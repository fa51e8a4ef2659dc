//! An encoded volume keeps the writes from after the backup, as a replicated one does.

use crate::cluster;
use crate::snapshots::io;
use anyhow::Result;

#[test]
fn writes_over_known_and_later_stripes_survive() -> Result<()> {
    let mut c = cluster("restore-encoded", 1, 3, "2:1")?;
    c.sh("pstorage set-attr -p / chunk-size=1M; pstorage volume create v --size 4M --encoding 2+1")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    io(&c, "v", "-c 'write -P 1 0 4M'")?;
    c.sh("pstorage volume snapshot v@one; pstorage encode --volume v --now --wait; pstorage metadata backup backup")?;
    io(&c, "v", "-c 'write -P 2 1M 8k' -c 'write -P 2 2M 8k'")?;
    c.ok("encode --volume v --now --wait")?;
    io(&c, "v", "-c 'write -P 3 2M 4k' -c 'write -P 3 3M 4k'")?;

    // The second time, the replicas have seen the first restore.
    for pattern in [4, 5] {
        c.kill("mds1 nbd")?;
        c.sh("rm -r mds1; pstorage metadata restore backup -r mds1")?;
        c.start("mds1")?;
        c.wait_status("the restore to finish", |status| status["metadata"]["restore"]["is_finished"] == true)?;
        c.start_gateway("nbd", "nbd --socket nbd.sock")?;
        let reads = ["1 0 1M", "2 1M 8k", "1 1032k 1016k", "3 2M 4k", "2 2052k 4k", "1 2056k 1016k", "3 3M 4k"];
        io(&c, "v", &reads.map(|read| format!("-c 'read -P {read}'")).join(" "))?;
        io(&c, "v@one", "-c 'read -P 1 0 4M'")?;
        io(&c, "v", &format!("-c 'read -P {} 3076k 4k' -c 'write -P {pattern} 3076k 4k'", [1, 4][pattern - 4]))?;
    }
    c.ok("encode --volume v --now --wait")?;
    io(&c, "v", "-c 'read -P 3 3M 4k' -c 'read -P 5 3076k 4k' -c 'read -P 1 3080k 1016k'").map(drop)
}
