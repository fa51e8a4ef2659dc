//! Renews certificates and changes the password while three hosts write and verify data. None of them may see an error,
//! and a host that was offline must be told how to authenticate again.

use super::fixture::{Ground, NAME, PASSWORD, PATIENCE, make_key, wall};
use anyhow::{Context, Result, ensure};
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::process::wait_until;
use testkit::tools;
use testkit::verify_load::Verify;
use trust::Role;
use trust::manager::CERT_LIFETIME_SECS;

const HOSTS: [usize; 3] = [1, 2, 3];
/// The host that is offline during the change.
const AWAY: usize = 4;
/// Time from issuing the keys until they are due for renewal. Everything must be running by then.
const START: u64 = 180;
/// Writes per second to each of two files.
const RATE: u32 = 50;

pub(super) fn play(fx: &mut Ground, a: &Arguments) -> Result<String> {
    tools::package("fio", "fio")?;
    fx.found(&["--replicas", "3:2"])?;
    let initial = fx.founders()?;
    for host in [2, 3, AWAY] {
        fx.fed(host, &["auth-node", "-P"], PASSWORD)?;
    }
    let cluster = fx.key(1)?.facts.cluster;
    // Issue keys that will soon reach half their lifetime. All processes started from here on use them.
    let until = wall() + CERT_LIFETIME_SECS / 2 + START;
    for host in HOSTS {
        let key = make_key(&initial, cluster, &format!("host{host}"), Role::Server, until)?;
        key.write(&fx.key_file(host), NAME)?;
    }
    fx.stop(1, "mds")?;
    fx.start(1, "mds")?;
    fx.join(2)?;
    fx.join(3)?;
    HOSTS.into_iter().try_for_each(|host| fx.make_cs(host, "cs"))?;
    fx.settle(1, 3, 3)?;
    fx.says(AWAY, &["fs", "ls", "/"])?;
    fx.hosts.cut_off(AWAY)?;

    let mut loads = vec![];
    for host in HOSTS {
        let mount_point = fx.mount(host)?.join(format!("host{host}"));
        let scratch = fx.repo(host, "scratch");
        loads.push((host, Verify::begin(fx.hosts.host(host), &mount_point, &scratch, RATE)?));
    }
    ensure!(fx.keys(&HOSTS, |k| k.facts.until == until)?, "keys were renewed too early");
    ensure!(
        wall() + CERT_LIFETIME_SECS / 2 < until,
        "the hosts took longer than {START} s to start, so the keys would not be renewed under load"
    );
    while wall() + CERT_LIFETIME_SECS / 2 <= until {
        std::thread::sleep(Duration::from_millis(500));
    }
    // Any trust policy update makes all processes check their certificates, which otherwise happens only hourly.
    let started = Instant::now();
    fx.says(1, &["auth-node", "--revoke", "no-such-host"])?;
    wait_until("renewed certificates", PATIENCE, || fx.keys(&HOSTS, |k| k.facts.until > until).unwrap_or(false))?;
    let renewed = started.elapsed().as_secs_f64();
    std::thread::sleep(Duration::from_secs(a.seconds.unwrap_or(10)));

    let old = fx.key(1)?.authority;
    let started = Instant::now();
    fx.fed(2, &["auth-node", "--change-password", "-P"], "another password")?;
    let changed = started.elapsed().as_secs_f64();
    ensure!(fx.keys(&HOSTS, |k| k.authority != old)?, "not every connected host has a new key");
    std::thread::sleep(Duration::from_secs(a.seconds.unwrap_or(10)));
    let load = || "I/O failed during certificate renewal and password change";
    loads.iter().try_for_each(|(host, l)| l.end(fx.hosts.host(*host))).with_context(load)?;

    fx.hosts.rejoin(AWAY)?;
    let hint = format!("`pstorage -c {NAME} auth-node`");
    fx.refuses(AWAY, &["fs", "ls", "/"], &[&hint])?;
    fx.fed(AWAY, &["auth-node", "-P"], "another password")?;
    fx.says(AWAY, &["fs", "ls", "/"])?;

    // Every service must be able to restart with its host's new key.
    for host in HOSTS {
        let script = format!("echo from host{host} > /mnt/m/host{host}/said && umount /mnt/m");
        fx.hosts.host(host).must(&["sh", "-c", &script], PATIENCE)?;
        for service in ["cs", "mds"] {
            fx.stop(host, service)?;
            fx.start(host, service)?;
        }
        fx.settle(host % 3 + 1, 3, 3)?;
        fx.mount(host)?;
        fx.hosts.host(host).must(&["grep", "from", &format!("/mnt/m/host{host}/said")], PATIENCE)?;
    }
    Ok(format!(
        "no errors on three writing hosts: certificates renewed within {renewed:.1} s, password changed \
         within {changed:.1} s; all services restarted; the offline host was told to run `auth-node`"
    ))
}
