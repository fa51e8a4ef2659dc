//! Tests a target with gateways on two nodes under failures, and measures what the second gateway costs.

pub(super) mod guest;
mod power_loss;
mod speed;

use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::block_client::{IscsiClient, Outcome};
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::multipath::trials::{self, Trial};
use testkit::multipath::{Action, Commands, IQN, Paths};
use testkit::process::wait_until;
use testkit::product::Product;
use testkit::rng::Rng;
use testkit::work_dir::WorkDir;

const ROUNDS: u64 = 50;
const PARTS: [&str; 6] = ["frozen", "abort", "kill", "quorum", "power-loss", "speed"];

/// Runs the test and returns its result line. `--rounds` is the number of trials of each kind.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&PARTS)?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let run_part = |name: &str| {
        let dir = work_dir.dir().join(name);
        if name == "power-loss" {
            return power_loss::run(&product, &dir, a.seed);
        }
        let mut cluster = ManualCluster::new(&dir, product.exe())?;
        cluster.keep_files();
        cluster.create(3, 3, "3:2")?;
        let mut paths = Paths::new(&mut cluster)?;
        match name {
            "frozen" => repeat(&mut paths, trials::frozen_gateway, a),
            "abort" => repeat(&mut paths, trials::preempt_and_abort, a),
            "kill" => repeat(&mut paths, trials::kill_during_change, a),
            "quorum" => lose_quorum(&mut paths),
            _ => speed::run(&mut paths, a),
        }
    };
    let results: Vec<_> =
        PARTS.into_iter().filter(|name| a.is_selected(name)).map(|name| (name, run_part(name))).collect();
    work_dir.finish(&results)
}

fn repeat(paths: &mut Paths<'_>, trial: Trial, a: &Arguments) -> Result<String> {
    let (rng, mut counts) = (Rng::seeded(a.seed), BTreeMap::new());
    for round in 0..a.rounds.unwrap_or(ROUNDS) {
        *counts.entry(trial(paths, round, &rng).with_context(|| format!("round {round}"))?).or_insert(0) += 1;
    }
    Ok(counts.iter().map(|(kind, count)| format!("{count} {kind}")).collect::<Vec<_>>().join(", "))
}

fn lose_quorum(paths: &mut Paths<'_>) -> Result<String> {
    let mut host = paths.connect("host", 0)?;
    host.change(0, Action::Register(1))?;
    host.change(1, Action::Reserve)?;
    paths.cluster.kill("mds1 mds2")?;
    let closed = wait_until("the session to end", TIMEOUT, || host.poll(Duration::from_millis(100)).is_err())?;
    paths.gateway(1)?.wait_for("lease has lapsed", 0, TIMEOUT)?;
    for path in [0, 1] {
        let refusal = IscsiClient::connect(paths.portal(path), IQN, 0).err().map(|e| format!("{e:#}"));
        ensure!(refusal.as_ref().is_some_and(|e| e.contains("status 0x03")), "a login without quorum gave {refusal:?}");
    }
    paths.cluster.start("mds1")?;
    ensure!(paths.connect("other", 1)?.write(0, &[1; 512])? == Outcome::Conflict, "the reservation is lost");
    ensure!(paths.connect("host", 0)?.write(0, &[1; 512])? == Outcome::Good, "the holder cannot write");
    Ok(format!("sessions ended after {:.1} s, and logins were refused until quorum returned", closed.as_secs_f64()))
}
