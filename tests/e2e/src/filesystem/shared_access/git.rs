//! One host commits to a git repository and runs `git gc` while the other hosts clone it.

use super::{Fixture, HOSTS, ROUNDS, TIMEOUT};
use anyhow::{Result, bail};
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::tools;

/// Number of commits at the default number of rounds.
const COMMITS: u64 = 200;
const RUN_TIMEOUT: Duration = Duration::from_secs(900);
/// A git command that does not depend on the user's configuration.
const GIT: &str =
    "git -c user.name=e2e -c user.email=e2e@localhost -c init.defaultBranch=main -c gc.auto=0 -c safe.directory=*";

/// Commits and runs `git gc` on one host while the others clone. Each clone must pass fsck and contain everything
/// committed before it started.
pub(super) fn run(fixture: &mut Fixture, a: &Arguments) -> Result<String> {
    tools::require_program("git", "git")?;
    let repo = fixture.mount_point.join("git").display().to_string();
    fixture.shells[0].run_ok(&format!("{GIT} init -q {repo}"), TIMEOUT)?;
    let commits = (a.rounds.unwrap_or(ROUNDS) * COMMITS / ROUNDS).max(20);
    let batch = 10;
    let (mut clones, mut number) = (0, 0);
    while number < commits {
        let script = format!(
            "cd {repo} && for i in $(seq {} {}); do mkdir -p d$((i % 7)) && head -c 20000 /dev/urandom > d$((i % 7))/f$i && \
             echo $i > last && {GIT} add -A && {GIT} commit -q -m $i; done",
            number + 1,
            number + batch,
        );
        fixture.shells[0].run_ok(&script, RUN_TIMEOUT)?;
        number += batch;
        // Garbage collection removes packs and loose objects while the clones read them.
        let mut gc = fixture.hosts.host(1).command("sh")?;
        gc.args(["-c", &format!("cd {repo} && {GIT} gc -q --prune=now")]);
        fixture.hosts.host(1).spawn("gc", gc)?;
        for n in 2..=HOSTS {
            let copy = fixture.mount_point.join(format!("clone{n}")).display().to_string();
            let script = format!(
                "rm -rf {copy} && {GIT} clone -q --no-local {repo} {copy} && cd {copy} && {GIT} fsck --full 2>&1 && cat last"
            );
            let output = fixture.shells[n - 1].run_ok(&script, RUN_TIMEOUT)?.text();
            if output.lines().last() != Some(number.to_string().as_str()) {
                bail!("host{n} cloned after commit {number}, but its last commit is `{}`", output.trim_end());
            }
            clones += 1;
        }
        fixture.wait_for_exit(1, "gc", RUN_TIMEOUT)?;
        for n in 1..=HOSTS {
            fixture.shells[n - 1]
                .run_ok(&format!("cd {repo} && {GIT} fsck --full 2>&1 && {GIT} status --short"), RUN_TIMEOUT)?;
        }
    }
    Ok(format!(
        "{number} commits and {} gc runs on one host, {clones} concurrent clones on the others, all intact",
        number / batch
    ))
}
