//! Grows the metadata to `--size` thousand files (5,000 by default), and compares its costs with those at a tenth of
//! that. Every fifth file has a chunk, which is allocated but not written.

use anyhow::{Context, Result, bail, ensure};
use client::{ClientAnswer, ClientOp};
use serde_json::Value;
use std::time::{Duration, Instant};
use testkit::arguments::Arguments;
use testkit::dev_cluster::read_cluster_address;
use testkit::figure::{self, Target};
use testkit::library_client::{LibraryClient, ROOT};
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::procfs;
use testkit::product::Product;
use testkit::work_dir::WorkDir;
use types::InodeId;
use wire::LeaseKind;
use wire::names::{MetaOp, MetaOutcome, NewInode};

const FILES_PER_DIRECTORY: u64 = 1000;
const IN_FLIGHT: u64 = 64;
const NEW_INODE: NewInode = NewInode { mode: 0o755, uid: 0, gid: 0, mtime: None, exact: true };

/// The costs at one size.
#[derive(Debug)]
struct Figures {
    files: u64,
    creates_per_second: f64,
    /// The resident memory of the largest server.
    bytes_per_file: u64,
    /// What `status` estimates.
    estimated_bytes_per_file: u64,
    restart: Duration,
}

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let mut c = ManualCluster::new(&work_dir.dir().join("cluster"), product.exe())?;
    c.create(3, 3, "3:2")?;
    let files = a.size.unwrap_or(5000).next_multiple_of(10) * 1000;
    let small = grow(&mut c, 0, files / 10)?;
    let large = grow(&mut c, files / 10, files)?;

    let (started, term) = (Instant::now(), c.json("status")?["report"]["term"].clone());
    c.add_mds(4, "")?;
    let status = c.wait_status("the new server to catch up", |s| {
        s["metadata"]["mds"][3]["lag"].as_u64().is_some_and(|lag| lag < 10)
    })?;
    let caught_up = started.elapsed();
    ensure!(status["report"]["term"] == term, "the transfer caused an election");
    ensure!(large.bytes_per_file <= 2 * small.bytes_per_file, "memory per file has more than doubled");
    let restart = large.restart.div_duration_f64(small.restart);
    figure::report("restart time with ten times the files", restart, "×", Target::AtMost(20.0));
    let creates = large.creates_per_second / small.creates_per_second;
    figure::report("create rate with ten times the files", creates, "×", Target::AtLeast(0.5));
    drop(c);
    work_dir.remove()?;
    Ok(format!("{} files; a new server caught up in {caught_up:.1?}; {}", large.files, status["metadata"]["usage"]))
}

/// Adds the files `from..to`, and measures.
fn grow(c: &mut ManualCluster, from: u64, to: u64) -> Result<Figures> {
    let term = c.json("status")?["report"]["term"].clone();
    let mut client = LibraryClient::open(&read_cluster_address(&c.path("mds1"))?, TIMEOUT)?;
    let started = Instant::now();
    for first in (from..to).step_by(FILES_PER_DIRECTORY as usize) {
        fill_directory(&mut client, first)?;
        if first.is_multiple_of(100 * FILES_PER_DIRECTORY) {
            check_log(&c.json("status")?["metadata"]["usage"])?;
        }
    }
    let creates_per_second = (to - from) as f64 / started.elapsed().as_secs_f64();
    client.close()?;
    let status = c.wait_healthy(3, 3)?;
    ensure!(status["report"]["term"] == term, "there was an election while the files were created");
    let mut resident = 0;
    for name in ["mds1", "mds2", "mds3"] {
        let pid = nix::unistd::Pid::from_raw(c.process(name)?.pid().cast_signed());
        resident = resident.max(procfs::memory(pid, "VmRSS").context("the server has exited")? * 1024);
    }
    let estimate = status["metadata"]["usage"]["memory"].as_u64().unwrap_or(0);

    let index = usize::from(status["report"]["answered_by"] == 1);
    let (follower, commit) = (format!("mds{}", index + 1), status["report"]["applied"].as_u64());
    c.kill(&follower)?;
    let started = Instant::now();
    c.start(&follower)?;
    testkit::process::wait_until("the replay of the log", TIMEOUT, || c.applied_by(index + 1).ok() >= commit)?;
    let figures = Figures {
        files: to,
        creates_per_second,
        bytes_per_file: resident / to,
        estimated_bytes_per_file: estimate / to,
        restart: started.elapsed(),
    };
    println!("{figures:.1?}");
    ensure!(resident <= 2 * figures.estimated_bytes_per_file * to + (96 << 20), "`status` underestimates the memory");
    c.wait_healthy(3, 3)?;
    Ok(figures)
}

/// Checks that the log stays in proportion to the state.
fn check_log(usage: &Value) -> Result<()> {
    let (log, snapshot) = (usage["log"].as_u64().unwrap_or(u64::MAX), usage["snapshot"].as_u64().unwrap_or(0));
    ensure!(log <= (32 << 20) + snapshot, "the log is not compacted: {usage}");
    Ok(())
}

fn fill_directory(client: &mut LibraryClient, first: u64) -> Result<()> {
    let op = MetaOp::Mkdir { parent: ROOT, name: format!("dir-{first}").into(), new: NEW_INODE };
    let parent: InodeId = match client.run(ClientOp::Meta { op, want: LeaseKind::None }, TIMEOUT)? {
        Ok(ClientAnswer::Meta(MetaOutcome::Attr { attr, .. })) => attr.ino,
        other => bail!("failed to create a directory: {other:?}"),
    };
    let (mut submitted, mut done, started) = (0, 0, Instant::now());
    while done < FILES_PER_DIRECTORY {
        while submitted < FILES_PER_DIRECTORY.min(done + IN_FLIGHT) {
            let (name, body) = (format!("file-{:07}", first + submitted).into(), (submitted % 5 > 0).then(Vec::new));
            let op = MetaOp::Create { parent, name, new: NEW_INODE, body, layout: None, exclusive: true };
            client.submit(ClientOp::Meta { op, want: LeaseKind::None });
            submitted += 1;
        }
        ensure!(started.elapsed() < TIMEOUT, "timed out creating files");
        client.poll(Duration::from_millis(20))?;
        while let Some((_, answer)) = client.next_completion() {
            answer.context("failed to create a file")?;
            done += 1;
        }
    }
    Ok(())
}
