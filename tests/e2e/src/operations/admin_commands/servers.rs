//! Tests the commands that manage services, host access, cluster membership and data placement.

use super::{CLIENT_HOST, metric_script};
use anyhow::{Result, ensure};
use testkit::hosts::{Operator, PASSWORD};

pub fn test_service(o: &mut Operator) -> Result<String> {
    let pid = |o: &mut Operator| o.json(3, "pstorage list-services -C --json").map(|all| all[0]["pid"].clone());
    let first = pid(o)?;
    o.run_ok(3, &format!("grep -qa csd /proc/{first}/cmdline"))?;
    o.run_ok(3, "echo 'log-level = 3' >> /etc/pstorage/cs.config; pstorage service csd reload mycl")?;
    o.retry(3, &format!("test $({}) = 3", metric_script(2530, "log_level")))?;
    ensure!(pid(o)? == first, "`reload` restarted the server");
    o.run_ok(3, "pstorage service csd stop ./cs")?;
    o.retry(3, &format!("test ! -e /proc/{first}"))?;
    ensure!(pid(o)?.is_null(), "a stopped server is still listed with a process id");
    o.retry(1, "pstorage stat | grep '1027 *inactive'")?;
    o.run_ok(3, "pstorage service csd start")?;
    o.retry(1, "pstorage stat | grep '1027 *active'")?;
    Ok("service and list-services agree with /proc".into())
}

pub fn test_auth_node(o: &mut Operator) -> Result<String> {
    // Simulate a new host that has no configuration and knows only the password.
    let stranger = |line: &str| format!("mkdir -p stranger; export PSTORAGE_CONFIG=$PWD/stranger; {line}");
    let list = stranger("pstorage -c mycl fs ls /");
    o.retry(CLIENT_HOST, &stranger("pstorage discover | grep mycl"))?;
    o.expect_output(CLIENT_HOST, &list, 1, "auth login")?;
    o.run_ok(CLIENT_HOST, &stranger(&format!("echo {PASSWORD} | pstorage -c mycl auth-node -P --host guest")))?;
    o.run_ok(CLIENT_HOST, &list)?;
    o.run_ok(1, "pstorage auth-node --revoke guest")?;
    o.expect_output(CLIENT_HOST, &list, 1, "auth login")?;
    Ok("discover finds the cluster, auth-node grants and revokes access".into())
}

pub fn test_membership(o: &mut Operator) -> Result<String> {
    o.run_ok(1, "seq 1000000 > /mnt/mycl/kept; sync /mnt/mycl/kept")?;
    o.add_cs(CLIENT_HOST)?;
    o.retry(1, "pstorage stat -n | grep '1028 *active.*192.168.0.4:'")?;
    o.run_ok(1, "pstorage set-attr /mnt/mycl/kept replicas=4:2")?;
    o.expect_output(2, "pstorage get-attr -p /kept", 0, "replicas=4:2")?;
    o.retry(CLIENT_HOST, "grep -rqa '^999999$' cs/store")?;
    o.run_ok(1, "pstorage set-attr -p -R / replicas=3:2; pstorage rm-cs --wait 1027")?;
    o.run_ok(CLIENT_HOST, "pstorage -c mycl make-mds -a 192.168.0.4 -r mds; pstorage service mdsd start")?;
    o.retry(1, "pstorage rm-mds 3")?;
    o.retry(3, "test $(pstorage list-services | grep -c running) = 0")?;
    o.retry(1, r#"test $(pstorage stat --json | grep -o '"voter":true' | wc -l) = 3"#)?;
    // A quorum and two replicas survive only if the new servers really have replaced the old ones.
    [2, 3].into_iter().try_for_each(|n| o.hosts.kill(n))?;
    o.run_ok(CLIENT_HOST, "echo 1000001 >> /mnt/mycl/kept; sync /mnt/mycl/kept; seq 1000001 | cmp - /mnt/mycl/kept")?;
    Ok("after make-cs, set-attr, rm-cs, make-mds and rm-mds a file survives the loss of two of the original \
         three hosts"
        .into())
}
