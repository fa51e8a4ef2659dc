//! `bench guest-disks`: random writes to the disks that guests have, which are thin, cloned, and have a recent snapshot.
//!
//! `rows` defines the disks, and `writes` measures them on each `store`, which is a `pstorage` cluster or one of the `peers`.
//! `tables` compares the results with their targets. `sustained` is a long run with regular snapshots.
//! `speed` is a benchmark of its own on the same stores.

mod peers;
mod pstorage;
mod rows;
pub mod speed;
mod store;
mod sustained;
mod tables;
mod writes;

use super::interrupt;
use anyhow::{Context, Result, ensure};
use std::path::Path;
use store::Side;
use testkit::arguments::Arguments;
use testkit::work_dir::WorkDir;

/// The end of `--help`.
pub const HELP: &str = "\
The load is random 4 KiB writes from fio at queue depth 32, to three replicas.

Parts for --only:
  writes     60,000 writes over NBD to each of eight disks: fully written, after a snapshot, cloned, thin. Shows the rate,
             and the bytes that the chunk servers write until their journals are empty again.
  sustained  Writes for 300 s with a snapshot every 30 s, and for 300 s without. The last two snapshots are kept.
  ceph       The rows of `writes` on Ceph RBD, against pstorage with `--durability sync`. Installs Ceph.
  vitastor   The rows of `writes` on Vitastor if it is installed, against pstorage with its default durability.

--size is the size of a volume, 1024 by default. The number of writes and the 100 GiB volume scale with it.
--seconds is the duration of each sustained run. Below 60, the snapshot interval is half of it.
--rounds is 3 by default, but 1 for `sustained`.";

const DEPTH: u32 = 32;
const DEFAULT_MIB: u64 = 1024;

/// The outcome of one part.
struct Section {
    part: &'static str,
    /// A Markdown table with its heading and notes.
    table: String,
    /// One line for the result.
    summary: String,
}

pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&["writes", "sustained", "ceph", "vitastor"])?;
    let mib = a.size.unwrap_or(DEFAULT_MIB);
    ensure!(mib >= 2, "--size must be at least 2, because the template is half written");
    let sustained = a.is_selected("sustained").then(|| sustained::Settings::new(a, mib)).transpose()?;
    interrupt::install_handlers()?;
    let (work_dir, mut sections) = (WorkDir::create(a)?, Vec::new());
    let measured = measure_rows(a, mib, work_dir.dir(), &mut sections).and_then(|()| {
        let section = sustained.map(|settings| sustained::measure(&settings, work_dir.dir())).transpose();
        section.map(|section| sections.extend(section)).context("sustained")
    });
    // A part that fails does not hide the parts before it.
    sections.iter().for_each(|section| println!("\n{}", section.table));
    measured.map_err(interrupt::prefer_interruption)?;
    work_dir.finish(&Vec::from_iter(sections.into_iter().map(|s| (s.part, Ok(s.summary)))))
}

/// Runs the selected parts among `writes`, `ceph` and `vitastor`, which share their rounds.
fn measure_rows(a: &Arguments, mib: u64, dir: &Path, sections: &mut Vec<Section>) -> Result<()> {
    let mut has_vitastor = a.is_selected("vitastor");
    if let (true, Err(why)) = (has_vitastor, super::systems::vitastor::find_monitor()) {
        let line = format!("not measured: {why}");
        sections.push(Section { part: "vitastor", table: format!("Vitastor was {line}."), summary: line });
        has_vitastor = false;
    }
    let sides = [
        (Side::Pstorage, a.is_selected("writes") || has_vitastor),
        (Side::PstorageSync, a.is_selected("ceph")),
        (Side::Ceph, a.is_selected("ceph")),
        (Side::Vitastor, has_vitastor),
    ];
    let sides = Vec::from_iter(sides.into_iter().filter_map(|(side, is_needed)| is_needed.then_some(side)));
    if sides.is_empty() {
        return Ok(());
    }
    let results = writes::measure(&sides, mib, a.rounds.unwrap_or(3), a.seed, dir)?;
    if a.is_selected("writes") {
        sections.push(tables::against_full_volume(&results));
    }
    for (ours, peer) in [(Side::PstorageSync, Side::Ceph), (Side::Pstorage, Side::Vitastor)] {
        if sides.contains(&peer) {
            sections.push(tables::against_peer(&results, ours, peer));
        }
    }
    Ok(())
}

/// Runs `measure` in the new directory `dir`, and removes the directory. The removal is on disk when this returns, so it cannot
/// slow the next measurement.
fn in_new_directory<T>(dir: &Path, measure: impl FnOnce() -> Result<T>) -> Result<T> {
    std::fs::create_dir(dir).with_context(|| format!("failed to create `{}`", dir.display()))?;
    let (file_system, result) = (std::fs::File::open(dir)?, measure()?);
    std::fs::remove_dir_all(dir).with_context(|| format!("failed to remove `{}`", dir.display()))?;
    nix::unistd::syncfs(&file_system).context("failed to sync the work directory")?;
    Ok(result)
}
