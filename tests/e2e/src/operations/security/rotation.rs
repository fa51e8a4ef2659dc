//! Renews certificates and changes the password while three hosts write and verify data. None of them may see an error,
//! and a host that was offline must be told how to authenticate again.

use super::fixture::{Fixture, NAME, PASSWORD, TIMEOUT, make_key, unix_time};
use anyhow::{Context, Result, ensure};
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::process::wait_until;
use testkit::tools;
use testkit::verify_load::VerifyLoad;
use trust::Role;
use trust::manager::CERT_LIFETIME_SECS;

const HOSTS: [usize; 3] = [1, 2, 3];
/// The host that is offline during the change.
const OFFLINE_HOST: usize = 4;
/// Time from issuing the keys until they are due for renewal. Everything must be running by then.
const STARTUP_SECS: u64 = 180;
/// Writes per second to each of two files.
const RATE: u32 = 50;

pub(super) fn run(fx: &mut Fixture, a: &Arguments) -> Result<String> {
    tools::require_program("fio", "fio")?;
    fx.init_cluster(&["--replicas", "3:2"])?;
    let initial = fx.initial_secrets()?;
    for host in [2, 3, OFFLINE_HOST] {
        fx.run_ok_with_input(host, &["auth-node", "-P"], PASSWORD)?;
    }
    let cluster = fx.key(1)?.facts.cluster;
    // Issue keys that will soon reach half their lifetime. All processes started from here on use them.
    let until = unix_time() + CERT_LIFETIME_SECS / 2 + STARTUP_SECS;
    for host in HOSTS {
        let key = make_key(&initial, cluster, &format!("host{host}"), Role::Server, until)?;
        key.write(&fx.key_file(host), NAME)?;
    }
    fx.stop(1, "mds")?;
    fx.start(1, "mds")?;
    fx.join(2)?;
    fx.join(3)?;
    HOSTS.into_iter().try_for_each(|host| fx.make_cs(host, "cs"))?;
    fx.wait_for_servers(1, 3, 3)?;
    fx.run_ok(OFFLINE_HOST, &["fs", "ls", "/"])?;
    fx.hosts.isolate(OFFLINE_HOST)?;

    let mut loads = vec![];
    for host in HOSTS {
        let mount_point = fx.mount(host)?.join(format!("host{host}"));
        let scratch = fx.repo(host, "scratch");
        loads.push((host, VerifyLoad::start(fx.hosts.host(host), &mount_point, &scratch, RATE)?));
    }
    ensure!(fx.all_keys_match(&HOSTS, |k| k.facts.until == until)?, "keys were renewed too early");
    ensure!(
        unix_time() + CERT_LIFETIME_SECS / 2 < until,
        "the hosts took longer than {STARTUP_SECS} s to start, so the keys would not be renewed under load"
    );
    while unix_time() + CERT_LIFETIME_SECS / 2 <= until {
        std::thread::sleep(Duration::from_millis(500));
    }
    // Any trust policy update makes all processes check their certificates, which otherwise happens only hourly.
    let started = Instant::now();
    fx.run_ok(1, &["auth-node", "--revoke", "no-such-host"])?;
    wait_until("renewed certificates", TIMEOUT, || {
        fx.all_keys_match(&HOSTS, |k| k.facts.until > until).unwrap_or(false)
    })?;
    let renewed = started.elapsed().as_secs_f64();
    std::thread::sleep(Duration::from_secs(a.seconds.unwrap_or(10)));

    let old = fx.key(1)?.authority;
    let started = Instant::now();
    fx.run_ok_with_input(2, &["auth-node", "--change-password", "-P"], "another password")?;
    let changed = started.elapsed().as_secs_f64();
    ensure!(fx.all_keys_match(&HOSTS, |k| k.authority != old)?, "not every connected host has a new key");
    std::thread::sleep(Duration::from_secs(a.seconds.unwrap_or(10)));
    let load = || "I/O failed during certificate renewal and password change";
    loads.iter().try_for_each(|(host, l)| l.finish(fx.hosts.host(*host))).with_context(load)?;

    fx.hosts.reconnect(OFFLINE_HOST)?;
    let hint = format!("`pstorage -c {NAME} auth login`");
    fx.expect_rejection(OFFLINE_HOST, &["fs", "ls", "/"], &[&hint])?;
    fx.run_ok_with_input(OFFLINE_HOST, &["auth-node", "-P"], "another password")?;
    fx.run_ok(OFFLINE_HOST, &["fs", "ls", "/"])?;

    // Every service must be able to restart with its host's new key.
    for host in HOSTS {
        let script = format!("echo from host{host} > /mnt/m/host{host}/said && umount /mnt/m");
        fx.hosts.host(host).run_ok(&["sh", "-c", &script], TIMEOUT)?;
        for service in ["cs", "mds"] {
            fx.stop(host, service)?;
            fx.start(host, service)?;
        }
        fx.wait_for_servers(host % 3 + 1, 3, 3)?;
        fx.mount(host)?;
        fx.hosts.host(host).run_ok(&["grep", "from", &format!("/mnt/m/host{host}/said")], TIMEOUT)?;
    }
    Ok(format!(
        "no errors on three writing hosts: certificates renewed within {renewed:.1} s, password changed \
         within {changed:.1} s; all services restarted; the offline host was told to run `auth login`"
    ))
}
