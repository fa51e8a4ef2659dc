//! Starts, restarts and stops the processes of a development cluster.

use super::Event;
use anyhow::{Context, Result, bail};
use client::ClientOp;
use lifecycle::supervised::{End, Process, Supervised};
use session::link::Link;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;
use types::{Incarnation, NodeId};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Mount,
    /// The agent of the pretend host with this number.
    Agent(u32),
    Server(NodeId),
}

struct Member {
    role: Role,
    args: Vec<String>,
    log: PathBuf,
    process: Supervised,
}

/// Restarts at once at first, and backs off if the child keeps exiting.
fn backoff(failures: u32) -> Duration {
    Duration::from_millis(if failures <= 2 { 0 } else { 100 << failures.min(8) })
}

fn spawn(exe: &Path, args: &[String], log: &Path) -> Result<Child> {
    let out = std::fs::OpenOptions::new().create(true).append(true).open(log);
    let out = out.with_context(|| format!("failed to open log file `{}`", log.display()))?;
    let mut c = Command::new(exe);
    c.env_remove("PSTORAGE_NODE").args(args).stdin(Stdio::null()).stdout(out.try_clone()?).stderr(out);
    // Use a separate process group, so that Ctrl-C reaches only this process, which then stops its children in order.
    std::os::unix::process::CommandExt::process_group(&mut c, 0);
    c.spawn().with_context(|| format!("failed to start `{} {}`", exe.display(), args.join(" ")))
}

impl Member {
    /// Returns the status of a process that has just exited.
    fn tick(&mut self, program: &Path) -> Result<Option<ExitStatus>> {
        match self.process.tick(|_| spawn(program, &self.args, &self.log).map(Process::Child)) {
            None => Ok(None),
            Some(End::Exited(status)) => Ok(Some(status)),
            Some(End::NotStarted(error)) => Err(error),
            Some(end) => bail!("{} {end}", self.name()),
        }
    }
    fn name(&self) -> String {
        match self.role {
            Role::Mount => "the mount".into(),
            Role::Agent(host) => format!("the agent of host {host}"),
            Role::Server(node) => node.to_string(),
        }
    }
    /// Shutdown order, lowest first: the mount writes back its data and the agents leave, then the chunk servers notify
    /// the metadata servers that they are stopping.
    fn shutdown_order(&self) -> u8 {
        match self.role {
            Role::Mount | Role::Agent(_) => 0,
            Role::Server(NodeId::Cs(_)) => 1,
            Role::Server(_) => 2,
        }
    }
}

pub struct Supervisor<'a> {
    program: &'a Path,
    on_event: &'a dyn Fn(Event<'_>),
    all: Vec<Member>,
}

impl<'a> Supervisor<'a> {
    pub fn new(program: &'a Path, on_event: &'a dyn Fn(Event<'_>)) -> Supervisor<'a> {
        Supervisor { program, on_event, all: Vec::new() }
    }

    pub fn start(&mut self, role: Role, args: Vec<String>, log: PathBuf) -> Result<()> {
        let mut member = Member { role, args, log, process: Supervised::new(backoff) };
        member.tick(self.program)?;
        self.all.push(member);
        Ok(())
    }

    /// Restarts children that have exited, and reports their death to the cluster.
    pub fn supervise(&mut self, link: Option<&mut Link>) -> Result<()> {
        self.supervise_first(self.all.len(), link)
    }

    /// Supervises all children but the mount, which was started last. Returns its status and log if it has exited. It is
    /// not restarted, because a failure to mount will not fix itself.
    pub fn supervise_while_mounting(&mut self) -> Result<Option<(ExitStatus, PathBuf)>> {
        if let Some(p) = self.all.last_mut().filter(|p| p.role == Role::Mount)
            && let Some(status) = p.tick(self.program)?
        {
            return Ok(Some((status, p.log.clone())));
        }
        self.supervise_first(self.all.len().saturating_sub(1), None).map(|()| None)
    }

    fn supervise_first(&mut self, count: usize, mut link: Option<&mut Link>) -> Result<()> {
        for member in &mut self.all[..count] {
            let Some(status) = member.tick(self.program)? else { continue };
            if member.role == Role::Mount && status.success() {
                (self.on_event)(Event::Unmounted);
                continue;
            }
            if let (Some(link), Role::Server(node)) = (&mut link, member.role) {
                link.submit(ClientOp::Death { node, incarnation: Incarnation::NONE });
            }
            (self.on_event)(Event::Restarting { process: &member.name(), status, log: &member.log });
            member.process.restart_later();
        }
        Ok(())
    }

    /// Stops all children in order. The mount gets a long timeout because it may hold the only copy of buffered writes.
    pub fn stop_all(mut self) -> Result<()> {
        for order in 0..3 {
            let timeout = Duration::from_secs(if order == 0 { 600 } else { 20 });
            let mut members = Vec::from_iter(self.all.iter_mut().filter(|member| member.shutdown_order() == order));
            members.iter_mut().for_each(|member| member.process.stop(timeout));
            for member in members {
                while !member.process.is_stopped() {
                    let was_being_killed = member.process.is_being_killed();
                    member.tick(self.program)?;
                    if member.process.is_being_killed() && !was_being_killed {
                        (self.on_event)(Event::Killing { process: &member.name() });
                    }
                    if !member.process.is_stopped() {
                        std::thread::sleep(Duration::from_millis(5));
                    }
                }
            }
        }
        Ok(())
    }
}
