//! Story: `pstorage-hwflush-check` on a host whose power is cut. It clears an honest disk, convicts one that drops flushes, and
//! clears nothing where the check was ended before the cut.

use anyhow::Result;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::forgetfs::{Ailment, Options};
use testkit::hosts::{Make, Operator};
use testkit::work_dir::Stage;

const CHECK: &str = "exec pstorage-hwflush-check -s host1 -d . -b 8192 -n 24 -t 4";
const PATIENCE: Duration = Duration::from_secs(60);
/// The check counts on no host booting faster.
const BOOT: Duration = Duration::from_millis(2500);

/// Runs it; the line to print.
pub fn run(a: &Arguments) -> Result<String> {
    a.parts(&[])?;
    let stage = Stage::set(a)?;
    let make = Make { forget: Some(Options { seed: a.seed, ..Options::default() }), ..Make::default() };
    let mut o = Operator::new(stage.dir(), 2, &make)?;
    let server = o.command(1, "exec pstorage-hwflush-check -l")?;
    o.hosts.host(1).server("witness", server, PATIENCE)?;
    let rounds = a.rounds.unwrap_or(5);
    let cuts = (0..rounds).flat_map(|_| [(false, false, 0, "passed"), (true, false, 3, "FAILED")]);
    for (i, (drops_flushes, ended, code, words)) in cuts.chain([(false, true, 1, "was ended before")]).enumerate() {
        o.hosts.host(2).ail(Ailment { drops_flushes, ..Ailment::default() })?;
        let check = o.command(2, CHECK)?;
        let writer = o.hosts.host(2).daemon("writer", check)?;
        writer.wait_for("Cut the power", i, PATIENCE)?;
        if ended {
            writer.terminate(PATIENCE)?;
            std::thread::sleep(BOOT);
        }
        o.hosts.power_cut(2)?;
        std::thread::sleep(BOOT);
        o.hosts.start(2)?;
        print!("held    {}", o.says(2, CHECK, code, words)?);
    }
    drop(o);
    stage.clear()?;
    Ok(format!(
        "an honest disk cleared after {rounds} of {rounds} power cuts, one that drops flushes convicted after {rounds} of {rounds}; a check \
         that was ended first proves nothing"
    ))
}
