//! A persistent shell on a host, which runs commands without the overhead of entering the namespaces each time.

use anyhow::{Context, Result, bail};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

/// Precedes the exit status that the shell prints after each command.
const END_MARKER: &[u8] = b"\x01end ";

/// The output and exit status of a shell command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShellOutput {
    /// Standard output and standard error, interleaved.
    pub out: Vec<u8>,
    /// The exit status as the shell reports it.
    pub status: i32,
    /// The time the command took.
    pub elapsed: Duration,
}
impl ShellOutput {
    /// Returns the output as text, without trailing whitespace.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.out).trim_end().to_string()
    }
}

/// A running shell. Dropping it kills it.
pub struct Shell {
    host: String,
    child: Child,
    input: ChildStdin,
    results: Receiver<(Vec<u8>, i32)>,
}

impl Shell {
    /// Starts `command`, which must be a shell.
    pub(super) fn start(host: &str, mut command: Command) -> Result<Shell> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::inherit());
        let mut child = command.spawn().with_context(|| format!("failed to start a shell on {host}"))?;
        let (Some(input), Some(output)) = (child.stdin.take(), child.stdout.take()) else {
            bail!("the shell on {host} was started without pipes")
        };
        let (send, results) = channel();
        std::thread::spawn(move || {
            let mut output = BufReader::new(output);
            while let Some(answer) = read_result(&mut output)
                && send.send(answer).is_ok()
            {}
        });
        Ok(Shell { host: host.into(), child, input, results })
    }
    /// Runs a script in a subshell and returns its output, whatever the exit status. After `timeout` it fails and
    /// leaves the shell unusable.
    pub fn run(&mut self, script: &str, timeout: Duration) -> Result<ShellOutput> {
        let started = Instant::now();
        let gone = || format!("the shell on {} exited before running `{script}`", self.host);
        writeln!(self.input, "( {script}\n) 2>&1 </dev/null; printf '\\1end %d\\n' $?").with_context(gone)?;
        self.input.flush().with_context(gone)?;
        match self.results.recv_timeout(timeout) {
            Ok((out, status)) => Ok(ShellOutput { out, status, elapsed: started.elapsed() }),
            Err(RecvTimeoutError::Timeout) => {
                bail!("{}: `{script}` timed out after {:.1} s", self.host, timeout.as_secs_f64())
            }
            Err(RecvTimeoutError::Disconnected) => bail!("{}: the shell exited while running `{script}`", self.host),
        }
    }
    /// Like [`Self::run`], but fails unless the script succeeds.
    pub fn run_ok(&mut self, script: &str, timeout: Duration) -> Result<ShellOutput> {
        let output = self.run(script, timeout)?;
        if output.status != 0 {
            bail!("{}: `{script}` failed with status {}: {}", self.host, output.status, output.text());
        }
        Ok(output)
    }
}
impl Drop for Shell {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Reads the output and exit status of one command. Returns `None` if the shell has exited.
fn read_result(output: &mut impl BufRead) -> Option<(Vec<u8>, i32)> {
    let mut out = Vec::new();
    loop {
        let line = out.len();
        if output.read_until(b'\n', &mut out).ok()? == 0 {
            return None;
        }
        if let Some(at) = out[line..].windows(END_MARKER.len()).rposition(|w| w == END_MARKER).map(|at| line + at)
            && out.ends_with(b"\n")
        {
            let status = std::str::from_utf8(&out[at + END_MARKER.len()..]).ok()?.trim().parse().ok()?;
            out.truncate(at);
            return Some((out, status));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    #[test]
    fn commands_run_in_sequence() {
        let mut s = Shell::start("here", Command::new("sh")).unwrap();
        let output = s.run("printf 'a\\nb'; exit 3", TIMEOUT).unwrap();
        assert_eq!((output.out.as_slice(), output.status), (&b"a\nb"[..], 3));
        assert_eq!(
            s.run_ok("cat; echo said >&2", TIMEOUT).unwrap().text(),
            "said",
            "stdin must be empty and stderr captured"
        );
        assert!(s.run_ok("false", TIMEOUT).unwrap_err().to_string().contains("`false` failed with status 1"));
        assert_eq!(s.run("head -c 200000 /dev/zero", TIMEOUT).unwrap().out.len(), 200_000);
        assert!(s.run("sleep 5", Duration::from_millis(50)).unwrap_err().to_string().contains("timed out"));
    }
}
