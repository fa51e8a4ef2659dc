//! Runs a container whose root is an overlay with all layers on the mount, while another host writes to the cluster.

use super::{FROM, Fixture, TIMEOUT, TO};
use anyhow::{Context, Result, ensure};
use testkit::tools;

const ROUNDS: usize = 50;
/// Each round copies a file up, hides a lower file and a lower directory, and works in a sticky directory as another user.
const INIT: &str = r#"
for n in $(seq $1); do
    echo upper >>/etc/$n
    mv /etc/$n /etc/$n.moved
    rm -r /var/$n; mkdir /var/$n
    su nobody -c "echo $n >/tmp/$n && mv /tmp/$n /tmp/last"
    test "$(cat /etc/$n.moved /tmp/last | xargs)" = "lower upper $n"
    test ! -e /etc/$n -a ! -e /var/$n/file
    sleep 0.05
done"#;
/// Changes the directory that holds the layers and the mount point, and reads the upper layer.
const NEIGHBOUR: &str = r#"cd "$0/box"
while :; do echo line >>log; mkdir new; ls -l upper/etc >/dev/null 2>&1 || true; rmdir new; echo written; done"#;

pub(super) fn run(fx: &mut Fixture) -> Result<String> {
    tools::require_program("busybox", "busybox-static")?;
    let image = format!(
        "mkdir -p box/lower box/upper box/work box/root; cd box/lower; mkdir bin etc proc tmp; chmod 1777 tmp
         cp /bin/busybox bin; chroot . /bin/busybox --install -s /bin; echo nobody:x:99:99::/:/bin/sh >etc/passwd
         echo nobody:x:99: >etc/group
         for n in $(seq {ROUNDS}); do echo lower >etc/$n; mkdir -p var/$n; touch var/$n/file; done"
    );
    fx.sh(TO, &image)?;
    let mut neighbour = fx.hosts.host(TO).command("sh")?;
    neighbour.args(["-ec", NEIGHBOUR]).arg(fx.cluster.point());
    fx.hosts.host(TO).spawn("neighbour", neighbour)?.wait_for("written", 0, TIMEOUT)?;
    let container = format!(
        "cd box; cat >init <<'END'{INIT}\nEND
         unshare --mount sh -ec 'mount -t overlay overlay -o lowerdir=lower,upperdir=upper,workdir=work root
         unshare --fork --pid --mount-proc --net --uts --ipc --root root /bin/sh -es {ROUNDS} <init'"
    );
    fx.sh(FROM, &container)?;
    let neighbour = fx.hosts.host(TO).process("neighbour").context("the writer was not started")?;
    ensure!(neighbour.try_wait()?.is_none(), "the writer on the other host failed: {}", neighbour.output()?);
    neighbour.kill9()?;
    let written = neighbour.output()?.matches("written").count();
    let whiteouts = fx.sh(TO, "find box/upper/etc -type c | wc -l")?;
    ensure!(whiteouts == ROUNDS.to_string(), "the other host sees {whiteouts} whiteouts instead of {ROUNDS}");
    Ok(format!("{ROUNDS} rounds in an overlay root, during {written} rounds of changes by another host"))
}
