//! One host keeps a file mapped while other hosts modify it.

use super::tally::Tally;
use super::{Fixture, HOSTS, ROUNDS, TIMEOUT};
use anyhow::{Context, Result, bail};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Stdio};
use testkit::arguments::Arguments;
use testkit::rng::Rng;
use testkit::tools;

const BLOCK: usize = 4096;
const BLOCKS: usize = 64;

/// Two hosts take turns writing blocks with write(2). The third must see each change through its mapping.
pub(super) fn run(fixture: &mut Fixture, a: &Arguments) -> Result<String> {
    let file = fixture.mount_point.join("mapped").display().to_string();
    fixture.shells[0].run_ok(&format!("truncate -s {} {file}", BLOCK * BLOCKS), TIMEOUT)?;
    let mut reader = Reader::start(fixture, HOSTS, &file)?;
    let rng = Rng::from_parts(&[a.seed, 3]);
    let mut expected = vec![checksum::crc32c(&[0; BLOCK]); BLOCKS];
    let mut tally = Tally::default();
    let rounds = a.rounds.unwrap_or(ROUNDS);
    for round in 0..rounds {
        let changer = (round % (HOSTS as u64 - 1)) as usize;
        let at = rng.below(BLOCKS as u64) as usize;
        let direct = if rng.one_in(4) { "oflag=direct" } else { "" };
        let dd = format!(
            "yes 'round {round:06}' | head -c {BLOCK} \
             | dd of={file} bs={BLOCK} seek={at} conv=notrunc iflag=fullblock {direct} status=none"
        );
        fixture.shells[changer].run_ok(&dd, TIMEOUT)?;
        tally.step(format!("host{}: dd seek={at} {direct}", changer + 1));
        let mut block = format!("round {round:06}\n").repeat(BLOCK / 13 + 1).into_bytes();
        block.truncate(BLOCK);
        expected[at] = checksum::crc32c(&block);
        let checksums: Vec<String> = expected.iter().map(|c| format!("{c:08x}")).collect();
        tally.check(
            "mmap read",
            &format!("host{HOSTS}"),
            reader.checksums()?.as_bytes(),
            checksums.join(" ").as_bytes(),
        );
    }
    Ok(format!("{rounds} changes, {} checks of the mapping", tally.finish()?))
}

/// The `mmap_checksums` example running on a host.
struct Reader {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}
impl Reader {
    fn start(fixture: &mut Fixture, host: usize, file: &str) -> Result<Reader> {
        let program = tools::example("e2e", "mmap_checksums")?;
        let mut command = fixture.hosts.host(host).command(program)?;
        command.arg(file).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().context("failed to start mmap_checksums")?;
        let (Some(input), Some(output)) = (child.stdin.take(), child.stdout.take()) else {
            bail!("the child process has no pipes")
        };
        Ok(Reader { child, input, output: BufReader::new(output) })
    }
    /// Returns the current checksums of all blocks in the mapping.
    fn checksums(&mut self) -> Result<String> {
        self.input.write_all(b"\n").context("failed to write to mmap_checksums")?;
        let mut line = String::new();
        if self.output.read_line(&mut line)? == 0 {
            bail!("mmap_checksums exited with {}", self.child.wait()?);
        }
        Ok(line.trim_end().into())
    }
}
impl Drop for Reader {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
