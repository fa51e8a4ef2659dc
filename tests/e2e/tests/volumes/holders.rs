//! Crosses every holder of data with every command that counts, checks or changes stored data.

mod cases;
mod files;

use crate::encoded_damage::corrupt;
use crate::snapshots::with_agents;
use crate::{MIB, mirrors};
use anyhow::{Context, Result, ensure};
use cases::{Case, OPEN_FILE, case_of};
use serde_json::Value;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::prerequisite::can_mount;
use testkit::process::wait_until;
use wire::holders::DataHolder;

const SIZE: u64 = 2 * MIB as u64;
/// For bitmaps, the indexes of snapshots, and the padding of shards.
const TOLERANCE: u64 = 256 << 10;
const FUNCTIONS: &str = r#"import() { pstorage volume import -q $name $name.data --format raw; }
    overwrite() { qemu-io -f raw "nbd+unix:///$name?socket=nbd.sock" -c 'write -P 7 0 2M' -c flush; }
    print() { rm -f out.img; pstorage volume export -q $1 out.img >&2; cat out.img; }"#;

struct Scene {
    c: ManualCluster,
    cases: Vec<Case>,
    _mirror_peer: ManualCluster,
}

impl Scene {
    /// Creates all holders on one chunk server.
    fn new(test: &str) -> Result<Scene> {
        let mut c = with_agents(test)?;
        c.ok("config set volume.keep_deleted=86400")?;
        c.mount("mount")?;
        c.start_gateway("nbd", "nbd --socket nbd.sock")?;
        mirrors::start_service(&mut c, 1)?;
        let peer = mirrors::site(&format!("{test}-peer"))?;
        let token = peer.ok(&format!("mirror peer token east --volumes m* --advertise {}", peer.address(1)))?;
        c.sh(&format!("echo '{token}' | pstorage mirror peer add west"))?;
        let hold = format!("mkdir mount/open; exec 3<>{OPEN_FILE}; echo $$ >open.pid; echo holding; exec sleep 3600");
        c.spawn_command("holder", c.shell(&hold))?.wait_for("holding", 0, TIMEOUT)?;
        let scene = Scene { c, cases: DataHolder::ALL.into_iter().filter_map(case_of).collect(), _mirror_peer: peer };
        for case in &scene.cases {
            scene.run(case, &format!("head -c {SIZE} /dev/urandom >$name.data; {}", case.create))?;
        }
        for case in &scene.cases {
            scene.wait_for_use(case, |used| used >= SIZE)?;
        }
        Ok(scene)
    }

    fn run(&self, case: &Case, script: &str) -> Result<String> {
        self.c.sh(&format!("name={}; {FUNCTIONS}\n{script}", case.name)).context(case.holder)
    }

    fn part(&self, case: &Case) -> Result<Value> {
        let space = self.c.json("space")?;
        let is_named = |part: &&Value| part["volume"] == case.listed_as || part["directory"] == case.listed_as;
        let mut parts = space["parts"].as_array().context("no parts")?.iter().filter(is_named);
        Ok(parts.find(|part| part["holder"] == case.holder).cloned().unwrap_or_default())
    }

    fn used(&self, case: &Case) -> Result<u64> {
        Ok(self.part(case)?["used_bytes"].as_u64().unwrap_or(0))
    }

    fn wait_for_use(&self, case: &Case, is_wanted: impl Fn(u64) -> bool) -> Result<()> {
        wait_until(case.holder, TIMEOUT, || self.used(case).is_ok_and(&is_wanted))
            .with_context(|| self.c.ok("space --all").unwrap_or_default())?;
        Ok(())
    }

    /// Returns what the chunk servers have reported to the leader, in the order of their ids.
    fn disk_use(&self) -> Result<Vec<u64>> {
        let servers = self.c.json("status")?["report"]["cs"].take();
        Ok(servers.as_array().into_iter().flatten().filter_map(|server| server["allocated"].as_u64()).collect())
    }

    fn set(&self, case: &Case, attribute: &str) -> Result<()> {
        let command = match case.path.strip_prefix("/.volumes/") {
            Some(volume) => format!("volume set {volume} --{attribute}"),
            None => format!("attr set -p -R {} {attribute}", case.path),
        };
        self.c.ok(&command).context(case.holder).map(drop)
    }

    fn ensure_all_are_readable(&self) -> Result<()> {
        let compare = |case: &Case| self.run(case, &format!("({}) | cmp - $name.data >&2", case.read)).map(drop);
        self.cases.iter().try_for_each(compare)
    }
}

#[test]
fn the_parts_add_up_and_deleting_a_holder_frees_what_was_predicted() -> Result<()> {
    if !can_mount() {
        return Ok(());
    }
    let scene = Scene::new("holders-space")?;
    let c = &scene.c;
    let total = || c.json("space").ok().and_then(|space| space["total_bytes"].as_u64());
    // A block counts as used on its server once a checkpoint has taken it from the journal.
    let wait_for_report = || wait_until("the report", TIMEOUT, || scene.disk_use().ok().map(|all| all[0]) == total());
    wait_for_report()?;
    let space = c.json("space")?;
    let sum = |key: &str| {
        space[key].as_array().into_iter().flatten().filter_map(|part| part["used_bytes"].as_u64()).sum::<u64>()
    };
    let overhead = space["overhead_bytes"].as_u64().context("no overhead")?;
    ensure!(sum("parts") == sum("holders") && space["total_bytes"] == sum("parts") + overhead, "{space}");
    ensure!(overhead < TOLERANCE, "{space}");
    ensure!(c.json("space /office")?["parts"][0]["directory"] == "/office/team");
    c.refused("space /files/a/b/file", "is not a directory")?;

    for case in &scene.cases {
        let before = scene.disk_use()?[0];
        let predicted = scene.part(case)?["freeable_bytes"].as_u64().context(case.holder)?;
        ensure!(predicted >= SIZE, "{}: {predicted}", case.holder);
        scene.run(case, case.delete)?;
        scene.wait_for_use(case, |used| used == 0)?;
        let is_as_predicted = || scene.disk_use().is_ok_and(|now| (now[0] + predicted).abs_diff(before) < TOLERANCE);
        wait_until(case.holder, TIMEOUT, is_as_predicted)
            .with_context(|| format!("{predicted} of {before} bytes should be free: {:?}", scene.disk_use()))?;
        wait_for_report()?;
    }
    Ok(())
}

#[test]
fn every_holder_gets_more_replicas_is_scrubbed_and_survives_the_loss_of_its_first_host() -> Result<()> {
    if !can_mount() {
        return Ok(());
    }
    let mut scene = Scene::new("holders-replicas")?;
    scene.c.add_cs(2)?;
    scene.c.wait_healthy(1, 2)?;
    let single = scene.cases.iter().map(|case| scene.used(case)).collect::<Result<Vec<_>>>()?;
    scene.cases.iter().try_for_each(|case| scene.set(case, "replicas=2:1"))?;
    for (case, single) in scene.cases.iter().zip(single) {
        scene.wait_for_use(case, |used| used + TOLERANCE >= 2 * single)?;
    }
    scene.c.ok("jobs wait replicate")?;

    scene.c.ok("jobs pause scrub")?;
    scene.c.stop("cs1")?;
    for case in &scene.cases {
        let data = std::fs::read(scene.c.path(&format!("{}.data", case.name)))?;
        corrupt(&scene.c, "cs1", &data[MIB..][..4096]).context(case.holder)?;
    }
    scene.c.start("cs1")?;
    scene.c.wait_healthy(1, 2)?;
    for case in &scene.cases {
        let result = scene.c.json(&format!("scrub {}", case.path))?;
        ensure!(result["totals"]["corrupt"] == 1 && result["totals"]["repaired"] == 1, "{}: {result}", case.holder);
    }

    scene.c.kill("cs1")?;
    scene.ensure_all_are_readable()?;
    ensure!(scene.c.json("space")?["unmeasured_disks"][0] == scene.c.id("cs1")?);
    Ok(())
}

#[test]
fn every_holder_moves_to_another_tier_is_encoded_and_is_drained() -> Result<()> {
    if !can_mount() {
        return Ok(());
    }
    let mut scene = Scene::new("holders-placement")?;
    (2..=5).try_for_each(|n| scene.c.add_cs_with(n, "-t 1"))?;
    scene.c.wait_healthy(1, 5)?;
    scene.cases.iter().try_for_each(|case| scene.set(case, "tier=1"))?;
    wait_until("the empty first tier", TIMEOUT, || scene.disk_use().is_ok_and(|all| all[0] < TOLERANCE))
        .with_context(|| format!("{:?}", scene.disk_use()))?;

    // A csnap store is rewritten all the time, and stays replicated.
    for case in scene.cases.iter().filter(|case| case.holder != "csnap_store") {
        scene.set(case, "encoding=2+1")?;
        scene.c.ok(&format!("encode -p {} --now --wait", case.path)).context(case.holder)?;
        scene.wait_for_use(case, |used| used.abs_diff(SIZE * 3 / 2) < TOLERANCE)?;
    }

    scene.c.ok(&format!("rm-cs --wait {}", scene.c.id("cs2")?))?;
    scene.c.kill("cs1 cs2")?;
    scene.ensure_all_are_readable()
}
