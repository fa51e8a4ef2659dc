//! PostgreSQL under the HA manager, in two sites that are 2 ms apart, with a witness that is 50 ms away.

use super::{await_redundancy, await_status};
use crate::fixture::{Fixture, program};
use crate::hosts::{print_diagnosis, token_in};
use anyhow::{Context, Result, ensure};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use testkit::figure::Pause;
use testkit::hosts::Operator;
use testkit::tools::workspace;

const SITES: [&[usize]; 2] = [&[1, 3], &[2, 4]];
const WITNESS: usize = 5;
const ADDRESS: &str = "192.168.0.100";
/// The limit is below the session timeout, which a failover must not wait for.
const FAILOVER: Pause = Pause::new(Duration::from_secs(15), Duration::from_secs(30));
/// Just below the default failover budget.
const SHORT_CUT_MAX: Duration = Duration::from_millis(4800);

struct Test {
    o: Operator,
    /// Each start of PostgreSQL adds a line with its host.
    starts: PathBuf,
    rows: u64,
}

#[test]
#[ignore = "takes minutes; run `cargo xtask soak two-sites`"]
fn postgresql_survives_the_loss_of_either_site_and_of_the_link() -> Result<()> {
    let files = Fixture::new("two-sites");
    let o = Operator::with_system_directories(program(), &files.path(""), WITNESS)?;
    let mut test = Test { o, starts: files.path("starts"), rows: 0 };
    test.run().inspect_err(|_| print_diagnosis(&mut test.o))
}

impl Test {
    fn run(&mut self) -> Result<()> {
        self.create_cluster()?;
        self.measure_traffic()?;
        self.start_database()?;
        // The database and the leader end up in the surviving site, so the second round loses both.
        (0..2).try_for_each(|_| self.lose_site_of_database())?;
        self.cut_link(Duration::from_secs(20), 0)?;
        let other = SITES[1 - self.site_of_database()?][0];
        self.o.run_ok(1, &format!("pstorage ha move db host{other}"))?;
        self.insert_for(Duration::from_secs(3))?;
        for millis in [500, 1500, 3000, 4000] {
            self.cut_link(Duration::from_millis(millis), 0)?;
        }
        (0..3).try_for_each(|_| self.cut_link(SHORT_CUT_MAX, 0))?;
        self.cut_link(Duration::from_secs(45), 1)?;
        self.query("CREATE EXTENSION amcheck; SELECT bt_index_check('entries_pkey', true)").map(drop)
    }

    fn create_cluster(&mut self) -> Result<()> {
        let o = &mut self.o;
        o.hosts.add_long_link(SITES[1], Duration::from_millis(2))?;
        o.hosts.add_long_link(&[WITNESS], Duration::from_millis(50))?;
        let token = token_in(&o.run_ok(1, "pstorage init mycl --site a --disk /srv/a")?)?;
        for (host, site) in [(3, "a"), (2, "b"), (4, "b")] {
            o.run_ok(host, &format!("pstorage join {token} --site {site} --disk /srv/a"))?;
        }
        o.run_ok(WITNESS, &format!("pstorage join {token} --witness"))?;
        await_status(o, 1, ".report.norm == 4")?;
        await_redundancy(o)
    }

    fn measure_traffic(&mut self) -> Result<()> {
        const BYTES: u64 = 32 << 20;
        self.o.run_ok(1, "pstorage volume create load --size 32M")?;
        for (what, options, size, limit) in
            [("writes", "-w", 1 << 20, 1.5), ("writes", "-w", 4096, 1.5), ("reads", "", 4096, 0.1)]
        {
            let (before, image) =
                (self.o.hosts.bytes_on_long_link(2), "nbd+unix:///load?socket=/run/pstorage/nbd/mycl.sock");
            self.o.run_ok(
                4,
                &format!("qemu-img bench -f raw {options} --pattern 7 -d 4 -s {size} -c {} '{image}'", BYTES / size),
            )?;
            let ratio = (self.o.hosts.bytes_on_long_link(2) - before) as f64 / BYTES as f64;
            println!("{what} of {size} bytes: {ratio:.2} times their data have crossed the link");
            ensure!(ratio < limit, "too much traffic");
        }
        Ok(())
    }

    fn start_database(&mut self) -> Result<()> {
        let (functions, starts) = (workspace().join("tests/e2e/src/everything/host.sh"), self.starts.display());
        let bin = "$(ls -dv /usr/lib/postgresql/*/bin | tail -n 1)";
        let command = format!("uname -n >>{starts}; . {}; run_postgres {bin}", functions.display());
        self.o.run_ok(1, "pstorage volume create db --size 2G")?;
        self.o
            .run_ok(1, &format!("pstorage ha add db --volume db:/mnt/db --vip {ADDRESS}/24 -- bash -c '{command}'"))?;
        self.insert_for(Duration::from_secs(3)).map(drop)
    }

    fn starts(&self) -> Result<Vec<usize>> {
        Ok(std::fs::read_to_string(&self.starts)?
            .lines()
            .filter_map(|line| line.strip_prefix("host")?.parse().ok())
            .collect())
    }

    fn site_of_database(&self) -> Result<usize> {
        let host = self.starts()?.pop().context("the database has never started")?;
        SITES.iter().position(|site| site.contains(&host)).context("the database runs on the witness")
    }

    /// Repeats a transaction, from outside all sites, until it is committed.
    fn query(&self, statements: &str) -> Result<String> {
        let (server, started) = (format!("host={ADDRESS} user=postgres sslmode=disable"), Instant::now());
        loop {
            let output = self
                .o
                .hosts
                .bridge()
                .command("timeout")
                .args(["1", "psql", "-XAtq", "-c", statements, &server])
                .output()?;
            if output.status.success() {
                return Ok(String::from_utf8_lossy(&output.stdout).trim().into());
            }
            ensure!(
                started.elapsed() < 3 * FAILOVER.limit(),
                "psql has failed: {}",
                String::from_utf8_lossy(&output.stderr)
            );
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Adds rows, and checks that all earlier ones exist. Returns the longest time that one has taken.
    fn insert_for(&mut self, time: Duration) -> Result<Duration> {
        let (end, mut longest) = (Instant::now() + time, Duration::ZERO);
        while Instant::now() < end {
            self.rows += 1;
            let (row, started) = (self.rows, Instant::now());
            let count = self.query(&format!(
                "INSERT INTO entries VALUES ({row}, md5('{row}')) ON CONFLICT DO NOTHING; \
                 SELECT count(*) FROM entries WHERE content = md5(id::text)"
            ))?;
            ensure!(count == row.to_string(), "PostgreSQL has {count} of {row} committed rows");
            longest = longest.max(started.elapsed());
        }
        Ok(longest)
    }

    fn lose_site_of_database(&mut self) -> Result<()> {
        self.insert_for(Duration::from_secs(2))?;
        let (site, started) = (SITES[self.site_of_database()?], Instant::now());
        site.iter().try_for_each(|host| self.o.hosts.isolate(*host))?;
        site.iter().try_for_each(|host| self.o.hosts.power_cut(*host))?;
        let outage = started.elapsed() + self.insert_for(FAILOVER.target())?;
        println!("loss of the hosts {site:?}: the next commit came after {outage:.1?}");
        FAILOVER.check("next commit after the loss of a site", outage)?;
        site.iter().try_for_each(|host| self.o.boot(*host))?;
        println!("their return: the longest commit took {:.1?}", self.insert_for(Duration::from_secs(10))?);
        await_redundancy(&mut self.o)
    }

    fn cut_link(&mut self, time: Duration, expected_starts: usize) -> Result<()> {
        let before = self.starts()?.len();
        self.o.hosts.set_partition(SITES, true)?;
        let longest = if time > SHORT_CUT_MAX {
            self.insert_for(time)?
        } else {
            // The write stays in flight during the cut.
            let mut write = self.o.hosts.bridge().command("psql");
            let server = format!("host={ADDRESS} user=postgres sslmode=disable");
            let started = Instant::now();
            let mut write = write.args(["-Xq", "-c", "UPDATE entries SET id = id WHERE id = 1", &server]).spawn()?;
            std::thread::sleep(time);
            self.o.hosts.set_partition(SITES, false)?;
            ensure!(write.wait()?.success(), "a write during a cut of {time:?} has failed");
            started.elapsed()
        };
        self.o.hosts.set_partition(SITES, false)?;
        self.insert_for(Duration::from_secs(5))?;
        await_redundancy(&mut self.o)?;
        let starts = self.starts()?.len() - before;
        println!("link cut for {time:?}: {starts} restarts, and the longest commit took {longest:.1?}");
        ensure!(starts == expected_starts, "expected {expected_starts} restarts");
        Ok(())
    }
}
