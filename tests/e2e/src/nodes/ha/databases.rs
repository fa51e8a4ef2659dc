//! Debian's unmodified agents run a replicated database on three hosts, while a client outside them adds numbered rows through
//! the primary's address. The primary's host loses its power and returns, and then the primary is moved. After each step,
//! every running instance must have every row that the client has seen committed.

mod galera;
mod pgsql;
mod redis;

use crate::nodes::{Fixture, POLL_INTERVAL, TIMEOUT, cluster_name};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeSet;
use std::path::Path;
use testkit::arguments::Arguments;
use testkit::process::{Process, wait_until};
use testkit::work_dir::WorkDir;

const HOSTS: [usize; 3] = [1, 2, 3];
const ADDRESS: &str = "192.168.0.100";
/// The number of rows that the client must add after each step.
const PROGRESS: usize = 5;

/// The scripts find their host's data in `/mnt/db`, the primary's address in `$PRIMARY`, and a directory that all hosts
/// see in `$SHARED`.
struct Database {
    agent: &'static str,
    parameters: &'static [(&'static str, &'static str)],
    /// The number of instances that are promoted.
    primaries: usize,
    /// Prepares one host.
    create: &'static str,
    /// Succeeds if the row `$ROW` is committed so that it survives the loss of a host. `$REPLICAS` replicas are running.
    insert: &'static str,
    /// Prints the rows of this host's instance.
    rows: &'static str,
    /// Succeeds on the primary once it is protected by `$REPLICAS` replicas.
    is_replicated: &'static str,
    /// What the agent demands of an operator before an instance that is ahead of the primary may start again.
    resynchronize: Option<&'static str>,
    planned_move: Move,
}

enum Move {
    /// The instance is demoted, and keeps running.
    BanPromotion,
    Standby,
}

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    let databases = [redis::DATABASE, pgsql::DATABASE, galera::DATABASE];
    a.validate_parts(&databases.each_ref().map(|database| database.agent))?;
    let work_dir = WorkDir::create(a)?;
    let selected = databases.iter().filter(|own| a.is_selected(own.agent));
    let parts = Vec::from_iter(selected.map(|own| (own.agent, Trial::run(own, &work_dir.dir().join(own.agent)))));
    work_dir.finish(&parts)
}

impl Database {
    fn configuration(&self) -> String {
        let pairs = |id: &str, pairs: &[(&str, &str)]| -> String {
            pairs
                .iter()
                .map(|(name, value)| format!(r#"<nvpair id="{id}-{name}" name="{name}" value="{value}"/>"#))
                .collect()
        };
        let (agent, parameters) = (self.agent, pairs("db", self.parameters));
        let primaries = self.primaries.to_string();
        let meta = pairs("dbs", &[("promotable", "true"), ("notify", "true"), ("promoted-max", &primaries)]);
        let (address, defaults) = (pairs("vip", &[("ip", ADDRESS)]), pairs("defaults", &[("timeout", "80s")]));
        format!(
            r#"<cib validate-with="pacemaker-3.9"><configuration><crm_config/><nodes/><resources>
            <clone id="dbs"><meta_attributes id="dbs-meta">{meta}</meta_attributes>
              <primitive id="db" class="ocf" provider="heartbeat" type="{agent}">
                <instance_attributes id="db-parameters">{parameters}</instance_attributes>
                <operations>
                  <op id="db-primary" name="monitor" interval="2s" role="Promoted"/>
                  <op id="db-replica" name="monitor" interval="3s" role="Unpromoted"/>
                </operations>
              </primitive>
            </clone>
            <primitive id="vip" class="ocf" provider="pstorage" type="Address">
              <instance_attributes id="vip-parameters">{address}</instance_attributes>
            </primitive>
            </resources><constraints>
            <rsc_colocation id="with" rsc="vip" with-rsc="dbs" with-rsc-role="Promoted" score="INFINITY"/>
            <rsc_order id="up" first="dbs" first-action="promote" then="vip" then-action="start" symmetrical="false"/>
            <rsc_order id="down" first="dbs" first-action="demote" then="vip" then-action="stop" kind="Optional" symmetrical="false"/>
            </constraints><op_defaults><meta_attributes id="defaults">{defaults}</meta_attributes></op_defaults>
            </configuration></cib>"#
        )
    }
}

struct Trial<'a> {
    database: &'a Database,
    fx: Fixture,
    /// The hosts whose instances should be running.
    members: BTreeSet<usize>,
}

impl Trial<'_> {
    fn run(database: &Database, dir: &Path) -> Result<String> {
        std::fs::create_dir(dir)?;
        let mut trial = Trial { database, fx: Fixture::with_three_nodes(dir)?, members: HOSTS.into() };
        for tool in ["crm_mon", "crm_resource"] {
            std::os::unix::fs::symlink(dir.join("pstorage"), trial.fx.file("bin").join(tool))?;
        }
        // With the default, a busy machine could make healthy nodes stop their instances. No outage is measured here.
        trial.fx.run(1, "set-config mds.failover.budget=12000")?;
        let _client = trial.start()?;
        let first = trial.verify("the start")?;

        trial.fx.hosts.power_cut(first)?;
        trial.set_member(first, false)?;
        let second = trial.verify("the loss of the primary's host")?;

        trial.fx.hosts.start(first)?;
        trial.fx.cluster.start_all(&mut trial.fx.hosts, first)?;
        trial.mount_data(first)?;
        trial.resynchronize(first)?;
        trial.fx.start_ha_agent(first)?;
        trial.set_member(first, true)?;
        ensure!(trial.verify("the return of the host")? == second, "the return of host{first} has moved the primary");

        let third = trial.move_from(second)?;
        ensure!(third != second, "the primary has stayed on host{second}");
        let status = trial.fx.wait_all_running(third, HOSTS.len())?;
        ensure!(status["failures"] == serde_json::json!([]), "operations have failed: {}", status["failures"]);
        let rows = trial.fx.acknowledged("db").lines().count();
        Ok(format!("{rows} committed rows survived, with the primary on host{first}, host{second} and host{third}"))
    }

    /// Returns the client.
    fn start(&mut self) -> Result<Process> {
        for host in HOSTS {
            self.mount_data(host)?;
            self.sh(host, self.database.create)?;
        }
        let configuration = self.fx.file("cib.xml");
        std::fs::write(&configuration, self.database.configuration())?;
        self.fx.run(1, &format!("ha import --no-wait {}", configuration.display()))?;
        self.set_member(1, true)?;
        let mut client = self.fx.hosts.bridge().command("sh");
        let script = r#"export ROW=0 REPLICAS
            while ROW=$((ROW + 1)) REPLICAS=$(cat replicas); do timeout 3 sh -ec "$1" && echo $ROW >>db.acked; sleep 0.1; done"#;
        client
            .args(["-c", script, "client", self.database.insert])
            .env("PRIMARY", ADDRESS)
            .current_dir(self.fx.hosts.dir());
        Ok(Process::start("client", client, &self.fx.file("client.log"))?)
    }

    /// Returns the new primary.
    fn move_from(&mut self, host: usize) -> Result<usize> {
        match self.database.planned_move {
            Move::BanPromotion => {
                self.sh(host, "crm_resource -r dbs --ban --promoted")?;
                self.verify("the move")?;
                self.sh(host, "crm_resource -r dbs --clear")?;
            }
            Move::Standby => {
                self.fx.run(host, &format!("ha node standby host{host}"))?;
                self.set_member(host, false)?;
                self.verify("the move")?;
                self.resynchronize(host)?;
                self.fx.run(host, &format!("ha node online host{host}"))?;
                self.set_member(host, true)?;
            }
        }
        self.verify("the end of the move")
    }

    fn sh(&mut self, host: usize, script: &str) -> Result<String> {
        let (bin, replicas) = (self.fx.file("bin"), self.members.len() - 1);
        let variables = format!("PRIMARY={ADDRESS} REPLICAS={replicas} PSTORAGE_NAME={}", cluster_name());
        let variables = format!("{variables} SHARED={}", self.fx.hosts.dir().display());
        self.fx.sh(host, &format!("set -e; cd /; export {variables} PATH={}:$PATH\n{script}", bin.display()))
    }

    fn mount_data(&mut self, host: usize) -> Result<()> {
        let data = self.fx.hosts.host(host).disk().join("db").display().to_string();
        self.sh(host, &format!("mkdir -p /mnt/db {data}; mount --bind {data} /mnt/db")).map(drop)
    }

    fn resynchronize(&mut self, host: usize) -> Result<()> {
        self.database.resynchronize.map_or(Ok(()), |script| self.sh(host, script).map(drop))
    }

    fn set_member(&mut self, host: usize, is_member: bool) -> Result<()> {
        _ = if is_member { self.members.insert(host) } else { self.members.remove(&host) };
        std::fs::write(self.fx.file("replicas.new"), (self.members.len() - 1).to_string())?;
        Ok(std::fs::rename(self.fx.file("replicas.new"), self.fx.file("replicas"))?)
    }

    /// Waits until `attempt` succeeds, and otherwise fails with its last error.
    fn retry<T>(&mut self, what: &str, mut attempt: impl FnMut(&mut Self) -> Result<T>) -> Result<T> {
        let mut result = attempt(self);
        let _ = wait_until(what, TIMEOUT, || {
            if result.is_err() {
                std::thread::sleep(POLL_INTERVAL);
                result = attempt(self);
            }
            result.is_ok()
        });
        result.with_context(|| format!("timed out waiting for {what}"))
    }

    /// The host with the address, if the cluster has settled with an instance on each member.
    fn primary(&mut self) -> Result<usize> {
        let asked = *self.members.first().context("no host is left")?;
        // The agent of PostgreSQL bans a standby that has received more than the new primary.
        let export = self.fx.run(asked, "ha export")?;
        for host in
            self.members.clone().into_iter().filter(|host| export.contains(&format!("cli-ban-db-on-host{host}")))
        {
            ensure!(
                !self.sh(host, "crm_resource -r db -W -Q")?.contains(&format!("host{host}")),
                "a banned instance runs"
            );
            self.resynchronize(host)?;
            self.sh(host, &format!("crm_resource -r db --clear -N host{host}"))?;
        }
        let status: serde_json::Value = self.fx.run(asked, "ha status --json")?.parse()?;
        let [clone, address] = [0, 1].map(|index| &status["resources"][index]);
        let members = serde_json::Value::from_iter(self.members.iter().map(|host| format!("host{host}")));
        let promoted =
            clone["members"].as_array().into_iter().flatten().filter(|own| own["role"] == "Promoted").count();
        let is_complete = clone["nodes"] == members && promoted == self.database.primaries.min(self.members.len());
        ensure!(is_complete && clone["settled"] == true && address["state"] == "running", "{status}");
        address["node"]
            .as_str()
            .and_then(|name| name.strip_prefix("host")?.parse().ok())
            .context("no node has the address")
    }

    /// Waits until the database takes and replicates rows, and checks that it has all. Returns the primary's host.
    fn verify(&mut self, step: &str) -> Result<usize> {
        let primary = self.retry(&format!("replication after {step}"), |trial| {
            let primary = trial.primary()?;
            trial.sh(primary, trial.database.is_replicated).map(|_| primary)
        })?;
        let before = self.fx.acknowledged("db").lines().count();
        let committed = self.retry(&format!("new rows after {step}"), |trial| {
            let committed = trial.fx.acknowledged("db");
            ensure!(committed.lines().count() >= before + PROGRESS, "the client commits nothing; see client.log");
            Ok(committed)
        })?;
        for host in self.members.clone() {
            self.retry(&format!("the rows on host{host} after {step}"), |trial| {
                let rows = trial.sh(host, trial.database.rows)?;
                let rows = BTreeSet::from_iter(rows.lines());
                let lost = Vec::from_iter(committed.lines().filter(|row| !rows.contains(row)));
                ensure!(lost.is_empty(), "it lacks the committed rows {lost:?}");
                Ok(())
            })?;
        }
        eprintln!("{}: host{primary} is the primary after {step}", self.database.agent);
        Ok(primary)
    }
}
