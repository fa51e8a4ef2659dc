//! PostgreSQL on a volume under the HA manager, and a client outside the hosts that adds numbered rows.

use super::layout::DATABASE_ADDRESS;
use super::site::{Site, TIMEOUT};
use super::workload::Workload;
use anyhow::{Result, ensure};
use std::sync::Arc;
use std::time::Duration;
use testkit::product;

const PROBE: &str = "postgres";

pub struct Database {
    site: Arc<Site>,
    /// The directory of PostgreSQL's programs.
    bin: String,
    rows: u64,
}

impl Database {
    pub fn start(site: &Arc<Site>) -> Result<Database> {
        let bin = site.sh(1, "ls -dv /usr/lib/postgresql/*/bin | tail -n 1")?.trim().to_owned();
        let add = format!(
            "pstorage volume create db --size 256M --access exclusive; pstorage ha add db --volume db:/mnt/db --vip {DATABASE_ADDRESS}/24 -- \
             bash -c \". $SHARED/host.sh; run_postgres {bin}\""
        );
        site.sh(1, &add)?;
        let database = Database { site: site.clone(), bin, rows: 0 };
        database.query("SELECT 1")?;
        site.monitor.add_probe(PROBE, true);
        Ok(database)
    }

    /// Repeats a transaction until it is committed.
    fn query(&self, statements: &str) -> Result<String> {
        let site = &self.site;
        let server = format!("host={DATABASE_ADDRESS} user=postgres sslmode=disable connect_timeout=2");
        let attempt = || {
            let mut command = site.with_hosts(|hosts| Ok(hosts.bridge().command("timeout")))?;
            command.args(["10", &format!("{}/psql", self.bin), "-XAtq", "-c", statements, &server]);
            let output = product::run(command, "psql", &site.dir, TIMEOUT)?;
            ensure!(output.status.success(), "psql failed with {}: {}", output.status, output.stderr.trim());
            Ok(output.stdout.trim().to_owned())
        };
        site.retry(PROBE, || site.monitor.attempt(PROBE, None, attempt))
    }

    fn ensure_complete(&self, count: &str) -> Result<()> {
        ensure!(count == self.rows.to_string(), "PostgreSQL has {count} of {} committed rows", self.rows);
        Ok(())
    }
}

impl Workload for Database {
    const PAUSE: Duration = Duration::from_secs(1);

    fn step(&mut self) -> Result<()> {
        self.rows += 1;
        let row = self.rows;
        let insert = format!("INSERT INTO entries VALUES ({row}, repeat(md5('{row}'), 20)) ON CONFLICT DO NOTHING");
        self.ensure_complete(&self.query(&format!("{insert}; SELECT count(*) FROM entries"))?)
    }

    fn finish(self) -> Result<()> {
        self.query("CREATE EXTENSION IF NOT EXISTS amcheck; SELECT bt_index_check('entries_pkey', true)")?;
        self.ensure_complete(&self.query("SELECT count(*) FROM entries WHERE content = repeat(md5(id::text), 20)")?)
    }
}
