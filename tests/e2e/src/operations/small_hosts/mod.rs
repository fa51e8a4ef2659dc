//! Three hosts with 2 GiB each and one, two and three disks are set up by `init` and `join`, and then overloaded.
//!
//! In each round, all hosts load thin clones and their mounts, and make a backup. The load is then repeated while one host
//! loses power, returns and is repaired. `--size` is the data in each clone. With `--options off`, the hosts have no memory
//! budget, which shows what the defaults need.

mod load;
mod machine;

use anyhow::{Context, Result, ensure};
use load::Load;
use machine::{Machine, Machines};
use serde_json::Value;
use std::path::Path;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::product::Product;
use testkit::work_dir::WorkDir;

const HOSTS: [usize; 3] = [1, 2, 3];
/// The time for the load to begin before a power cut, and the time for which the host then stays off.
const BEFORE_CUT: Duration = Duration::from_secs(10);
const OUTAGE: Duration = Duration::from_secs(20);

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&[])?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let machines = Machines::create(product.exe(), &work_dir.dir().join("cluster"))?;
    let result = machines.watch(|| {
        let budget = set_up(&machines, &a.options, &work_dir.dir().join("backups"))?;
        Ok((budget, run_rounds(&machines, a)?))
    });
    drop(machines);
    let (result, peaks) = result;
    let used = format!("without page cache, the hosts used up to {:?} MiB", peaks.map(|bytes| bytes >> 20));
    let (budget, rounds) = result.with_context(|| used.clone())?;
    ensure!(budget.is_none_or(|budget| peaks.iter().all(|peak| *peak <= budget)), "a budget was exceeded: {used}");
    work_dir.remove()?;
    let budget = budget.map_or("no budget".into(), |bytes| format!("a budget of {} MiB", bytes >> 20));
    Ok(format!("{rounds} rounds without an OOM kill or a wrong byte; {used}, with {budget}"))
}

/// Returns the budget of each host.
fn set_up(machines: &Machines, setting: &str, backups: &Path) -> Result<Option<u64>> {
    let option = if setting.is_empty() { String::new() } else { format!("--memory {setting}") };
    let json = |host, command: &str| -> Result<Value> {
        let output: Value = serde_json::from_str(&machines.get(host).run(&format!("pstorage {command} --json"))?)?;
        let memory = &output["memory"];
        println!("    host{host}: {memory}");
        ensure!(memory["total"] == machine::MEMORY, "the limit of the cgroup was overlooked: {memory}");
        ensure!(memory["sizing"] == "reduced" || !setting.is_empty(), "the caches were not reduced: {memory}");
        Ok(output)
    };
    let first = json(1, &format!("init mycl {option} --disk /srv/a"))?;
    let token = first["token"].as_str().context("`init` has printed no token")?;
    for host in [2, 3] {
        json(host, &format!("join {token} {option} --disk /srv/a /srv/b"))?;
    }
    json(3, "disk add /srv/c")?;
    HOSTS.into_iter().try_for_each(|host| machines.get(host).mount())?;
    std::fs::create_dir(backups)?;
    // A gateway cannot tell that connections from outside its PID namespace belong to one writer.
    machines.get(1).run(&format!(
        "pstorage config set cs.trash.hours=0 volume.keep_deleted=0 volume.access=shared
        echo password | pstorage backup target add local {} -P",
        backups.display()
    ))?;
    wait_until_repaired(machines.get(1))?;
    Ok(first["memory"]["budget"].as_u64())
}

fn wait_until_repaired(machine: Machine<'_>) -> Result<()> {
    machine.retry(
        "pstorage status >status.txt || :; cat status.txt; grep -q 'have all their replicas' status.txt
        grep -q 'replicas 3:2' status.txt; test $(pstorage host list | grep -c ' up ') = 3",
    )
}

fn run_rounds(machines: &Machines, a: &Arguments) -> Result<usize> {
    let mut load = Load::prepare(machines, a.seed, a.size.unwrap_or(256) << 20)?;
    let (started, duration, mut rounds) = (Instant::now(), Duration::from_secs(a.seconds.unwrap_or(900)), 0);
    while rounds == 0 || started.elapsed() < duration {
        let victim = HOSTS[rounds % HOSTS.len()];
        rounds += 1;
        println!("    round {rounds}: load on all hosts");
        load.run(&HOSTS, || Ok(()))?.verify_and_delete(machines)?;
        println!("    round {rounds}: load while host{victim} loses power and returns");
        let written = load.run(&Vec::from_iter(HOSTS.into_iter().filter(|host| *host != victim)), || {
            std::thread::sleep(BEFORE_CUT);
            machines.get(victim).power_cycle(OUTAGE)
        })?;
        wait_until_repaired(machines.get(victim))?;
        written.verify_and_delete(machines)?;
    }
    Ok(rounds)
}
