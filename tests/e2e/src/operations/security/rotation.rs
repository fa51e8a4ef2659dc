//! A renewal of certificates and a change of the password while three hosts write and compare what they have written. Nobody meets an
//! error; a host that was away is told what brings it back.

use super::fixture::{Ground, NAME, PASSWORD, PATIENCE, make_key, wall};
use anyhow::{Context, Result, ensure};
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::process::wait_until;
use testkit::tools;
use testkit::verify_load::Verify;
use trust::Role;
use trust::keeper::LIFE;

const HOSTS: [usize; 3] = [1, 2, 3];
/// The host that is away.
const AWAY: usize = 4;
/// Seconds from the making of keys to the moment in which they are to be renewed: all runs by then.
const START: u64 = 180;
/// Writes a second of each of two files.
const RATE: u32 = 50;

pub(super) fn play(g: &mut Ground, a: &Arguments) -> Result<String> {
    tools::package("fio", "fio")?;
    g.found(&["--replicas", "3:2"])?;
    let founders = g.founders()?;
    for host in [2, 3, AWAY] {
        g.fed(host, &["auth-node", "-P"], PASSWORD)?;
    }
    let cluster = g.key(1)?.facts.cluster;
    // Keys of which half the time is over soon: everything that starts from here on has them.
    let until = wall() + LIFE / 2 + START;
    for host in HOSTS {
        let key = make_key(&founders, cluster, &format!("host{host}"), Role::Server, until)?;
        key.write(&g.key_file(host), NAME)?;
    }
    g.stop(1, "mds")?;
    g.start(1, "mds")?;
    g.join(2)?;
    g.join(3)?;
    HOSTS.into_iter().try_for_each(|host| g.make_cs(host, "cs"))?;
    g.settle(1, 3, 3)?;
    g.says(AWAY, &["fs", "ls", "/"])?;
    g.hosts.cut_off(AWAY)?;

    let mut loads = vec![];
    for host in HOSTS {
        let point = g.mount(host)?.join(format!("host{host}"));
        let scratch = g.repo(host, "scratch");
        loads.push((host, Verify::begin(g.hosts.host(host), &point, &scratch, RATE)?));
    }
    ensure!(g.keys(&HOSTS, |k| k.facts.until == until)?, "keys were renewed before their time");
    ensure!(
        wall() + LIFE / 2 < until,
        "the hosts took longer than {START} s to start: nothing was under load when keys were renewed"
    );
    while wall() + LIFE / 2 <= until {
        std::thread::sleep(Duration::from_millis(500));
    }
    // Whatever is told about trust makes everybody look at its certificate; else that happens once an hour.
    let begun = Instant::now();
    g.says(1, &["auth-node", "--revoke", "nobody-of-this-name"])?;
    wait_until("renewed certificates", PATIENCE, || g.keys(&HOSTS, |k| k.facts.until > until).unwrap_or(false))?;
    let renewed = begun.elapsed().as_secs_f64();
    std::thread::sleep(Duration::from_secs(a.seconds.unwrap_or(10)));

    let old = g.key(1)?.authority;
    let begun = Instant::now();
    g.fed(2, &["auth-node", "--change-password", "-P"], "another password")?;
    let changed = begun.elapsed().as_secs_f64();
    ensure!(g.keys(&HOSTS, |k| k.authority != old)?, "not every connected host has a new key");
    std::thread::sleep(Duration::from_secs(a.seconds.unwrap_or(10)));
    let load = || "under a change of the password and renewed certificates";
    loads.iter().try_for_each(|(host, l)| l.end(g.hosts.host(*host))).with_context(load)?;

    g.hosts.rejoin(AWAY)?;
    let back = format!("`pstorage -c {NAME} auth-node`");
    g.refuses(AWAY, &["fs", "ls", "/"], &[&back])?;
    g.fed(AWAY, &["auth-node", "-P"], "another password")?;
    g.says(AWAY, &["fs", "ls", "/"])?;

    // Every service starts with what its host has now.
    for host in HOSTS {
        let say = format!("echo from host{host} > /mnt/m/host{host}/said && umount /mnt/m");
        g.hosts.host(host).must(&["sh", "-c", &say], PATIENCE)?;
        for service in ["cs", "mds"] {
            g.stop(host, service)?;
            g.start(host, service)?;
        }
        g.settle(host % 3 + 1, 3, 3)?;
        g.mount(host)?;
        g.hosts.host(host).must(&["grep", "from", &format!("/mnt/m/host{host}/said")], PATIENCE)?;
    }
    Ok(format!(
        "no error on three hosts that write and compare: certificates renewed within {renewed:.1} s, password changed within {changed:.1} s; \
         all services started again; the host that was away was told `auth-node`"
    ))
}
