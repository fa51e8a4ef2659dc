//! The side of a check that has the disk: it writes until the power goes, and judges what is left when it is called again.

use super::blocks::{Run, path};
use super::talk::{Question, Record, Talk};
use crate::exit::DISK_LOSES;
use anyhow::{Context, Result, anyhow, bail, ensure};
use host::boot::BootId;
use std::fs::File;
use std::net::TcpStream;
use std::path::Path;
use std::process::ExitCode;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(30);
/// Each thread has flushed so many blocks before the power may go.
const ENOUGH: u64 = 32;

struct Witness(Talk);
impl Witness {
    fn call((host, port): (&str, u16)) -> Result<Witness> {
        let stream = TcpStream::connect((host, port))
            .map_err(|e| anyhow!("server {host}, port {port}: {e}; run `pstorage-hwflush-check -l` there first"))?;
        stream.set_read_timeout(Some(PATIENCE))?;
        Talk::new(stream).map(Witness)
    }
    fn ask(&mut self, question: &Question) -> Result<Option<Record>> {
        let answer = self.0.say(question).and_then(|()| self.0.hear());
        answer.map_err(|e| anyhow!("the server does not answer: {e}; start it again, and then this check"))
    }
}

/// Judges the check that the server knows of this folder, or begins `new`.
pub fn run(server: (&str, u16), dir: &Path, new: Run) -> Result<ExitCode> {
    let folder = |e| anyhow!("`{}`: {e}; name a folder that exists on the disk", dir.display());
    let (dir, open) = (dir.canonicalize().map_err(folder)?, File::open(dir).map_err(folder)?);
    // Judged while it is being written, a good disk would seem to have lost blocks.
    open.try_lock().map_err(|e| anyhow!("`{}`: {e}; end the check that runs there", dir.display()))?;
    let disk = format!("{}:{}", crate::make::host_name(), dir.display());
    let boot = BootId::read()?.as_str().to_owned();
    let mut witness = Witness::call(server)?;
    if let Some(record) = witness.ask(&Question::Recall { disk: disk.clone() })? {
        return judge(server, &dir, &record, &boot);
    }
    ensure!(
        !path(&dir, 0).exists(),
        "`{}` has files of a check that the server does not know (was it restarted?): remove `hwflush-*` there, and begin again",
        dir.display()
    );
    let create = |thread| File::create_new(path(&dir, thread)).and_then(|f| f.sync_all().map(|()| f));
    let files = (0..new.threads).map(create).collect::<Result<Vec<_>, _>>().and_then(|f| open.sync_all().map(|()| f));
    let files = files.map_err(|e| anyhow!("`{}`: {e}; name an empty folder that you may write to", dir.display()))?;
    witness.ask(&Question::Begin { disk, run: new, boot })?;

    let (tell, told) = channel();
    for (thread, file) in (0..).zip(files) {
        let (witness, tell) = (Witness::call(server)?, tell.clone());
        std::thread::Builder::new().spawn(move || tell.send(write(new, thread, &file, witness, &tell)))?;
    }
    drop(tell);
    for (ready, news) in (1..).zip(told) {
        news.with_context(|| format!("the check in `{}`", dir.display()))?;
        if ready == new.threads {
            println!("Blocks are being flushed. Cut the power of this host now; then run the same command again.");
        }
    }
    bail!("the writers have ended: begin again")
}

/// Writes until something fails; says once that it has done enough.
fn write(run: Run, thread: u16, file: &File, mut witness: Witness, tell: &Sender<Result<()>>) -> Result<()> {
    for number in 1..u64::MAX {
        run.write(file, thread, number).map_err(|e| anyhow!("{e}; look at the disk, or give fewer blocks with -n"))?;
        witness.ask(&Question::Flushed { run: run.id, thread, number })?;
        if number == ENOUGH {
            tell.send(Ok(()))?;
        }
    }
    Ok(())
}

fn judge(server: (&str, u16), dir: &Path, record: &Record, boot: &str) -> Result<ExitCode> {
    let run = record.run.checked()?;
    let (mut owed, mut lost) = (0u64, 0u64);
    for (thread, flushed) in (0..run.threads).zip(&record.flushed) {
        let path = path(dir, thread);
        let file = File::open(&path).map_err(|e| {
            anyhow!(
                "`{}`: {e}; mount the disk and try again. If it is mounted, it has lost a flushed file: restart the server for another check",
                path.display()
            )
        })?;
        for number in run.owed(*flushed) {
            owed += 1;
            lost += u64::from(!run.has(&file, thread, number));
        }
    }
    let unproved =
        |why| (ExitCode::FAILURE, format!("nothing is proved: {why}. Begin again, and cut the power when told"));
    let (code, text) = if lost > 0 {
        let next = "Switch the volatile cache of this disk off, or keep no data on it";
        (ExitCode::from(DISK_LOSES), format!("FAILED: {lost} of the last {owed} flushed blocks are lost. {next}"))
    } else if record.boot == boot {
        unproved("the host has not been off")
    } else if record.left {
        unproved("the writer was ended before the power went")
    } else if record.flushed.iter().any(|n| *n < ENOUGH) {
        unproved("the power went too early")
    } else {
        (ExitCode::SUCCESS, format!("passed: the last {owed} flushed blocks are all there"))
    };
    match code == ExitCode::FAILURE {
        true => eprintln!("pstorage: `{}`: {text}", dir.display()),
        false => println!("{}: {text}.", dir.display()),
    }
    // Anew: reading may have taken longer than the server keeps a silent connection.
    Witness::call(server)?.ask(&Question::Verdict { run: run.id, text })?;
    for path in (0..run.threads).map(|thread| path(dir, thread)) {
        std::fs::remove_file(&path).with_context(|| format!("remove `{}`", path.display()))?;
    }
    Ok(code)
}
