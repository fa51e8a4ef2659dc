//! Runs the agent's event loop together with the connections of local programs.

use agent::Agent;
use gateway::{Interest, Listener, Poller, Ready, Stream};
use host::node::Effects;
use net::Loop;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};
use wire::coordination::ProgramId;
use wire::coordination::local;

/// The poller's token for the listener. No program has this id.
const LISTENER: u64 = 0;
const READ_BYTES: usize = 64 << 10;
/// A program that leaves this much unread is disconnected.
const OUTPUT_MAX: usize = 64 << 20;
/// How long accepting pauses after an error, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(200);

struct Connection {
    stream: Stream,
    pid: u32,
    input: Vec<u8>,
    output: Vec<u8>,
    interest: Interest,
    /// The program has closed its end. What it sent before is still read.
    has_hung_up: bool,
}

/// Why a connection ends.
enum End {
    Closed,
    Misbehaved(String),
}

pub struct Server {
    pub event_loop: Loop<Agent>,
    listener: Listener,
    poller: Poller,
    connections: BTreeMap<ProgramId, Connection>,
    /// The connections that have output, or whose input waits for the agent.
    pending: BTreeSet<ProgramId>,
    paused_until: Option<Instant>,
    buffer: Vec<u8>,
}

impl Server {
    pub fn new(event_loop: Loop<Agent>, listener: Listener) -> io::Result<Server> {
        let poller = Poller::new()?;
        poller.add(&listener, LISTENER, Interest::READ)?;
        event_loop.watch(poller.as_fd())?;
        let (connections, pending, buffer) = (BTreeMap::new(), BTreeSet::new(), vec![0; READ_BYTES]);
        Ok(Server { event_loop, listener, poller, connections, pending, paused_until: None, buffer })
    }

    /// Runs one iteration, which blocks for at most `limit`.
    pub fn turn(&mut self, limit: Duration) -> io::Result<()> {
        self.event_loop.turn(Some(limit)).map_err(io::Error::other)?;
        self.queue_output();
        if self.paused_until.take_if(|until| Instant::now() >= *until).is_some() {
            self.poller.add(&self.listener, LISTENER, Interest::READ)?;
        }
        let mut ready = Vec::new();
        self.poller.wait(Duration::ZERO, &mut ready)?;
        let mut has_input = !ready.is_empty();
        for event in ready {
            match event.token {
                LISTENER => self.accept()?,
                _ => self.read(event),
            }
        }
        for program in std::mem::take(&mut self.pending) {
            has_input |= self.serve(program)?;
        }
        if has_input {
            self.event_loop.apply(Effects::default());
            self.event_loop.settle().map_err(io::Error::other)?;
            self.queue_output();
            for program in std::mem::take(&mut self.pending) {
                if self.serve(program)? {
                    self.event_loop.apply(Effects::default());
                }
            }
        }
        Ok(())
    }

    fn accept(&mut self) -> io::Result<()> {
        loop {
            let stream = match self.listener.accept() {
                Ok(Some(stream)) => stream,
                Ok(None) => return Ok(()),
                Err(e) => {
                    tracing::warn!("failed to accept a program's connection: {e}; raise the limit of open files");
                    self.paused_until = Some(Instant::now() + ACCEPT_PAUSE);
                    return self.poller.remove(&self.listener);
                }
            };
            // A process in another pid namespace may have no id here.
            let credentials = rustix::net::sockopt::socket_peercred(&stream);
            let pid = credentials.map_or(0, |peer| peer.pid.as_raw_pid().unsigned_abs());
            let program = self.event_loop.node_mut().connect(pid);
            self.poller.add(&stream, program.0.into(), Interest::READ)?;
            let (input, output, interest) = (Vec::new(), Vec::new(), Interest::READ);
            self.connections.insert(program, Connection { stream, pid, input, output, interest, has_hung_up: false });
        }
    }

    fn read(&mut self, event: Ready) {
        let program = ProgramId(event.token as u32);
        let Some(connection) = self.connections.get_mut(&program) else { return };
        self.pending.insert(program);
        let mut has_more = event.readable || event.broken;
        while has_more {
            match connection.stream.read(&mut self.buffer) {
                Ok(len @ 1..) => connection.input.extend_from_slice(&self.buffer[..len]),
                Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                _ => connection.has_hung_up = true,
            }
            // The socket's buffer bounds what a program that has gone can have left.
            has_more = event.broken && !connection.has_hung_up;
        }
    }

    fn queue_output(&mut self) {
        for (program, message) in self.event_loop.node_mut().take_output() {
            if let Some(connection) = self.connections.get_mut(&program) {
                local::encode(&message, &mut connection.output);
                self.pending.insert(program);
            }
        }
    }

    /// Passes a connection's input to the agent and writes its output. Returns true if the agent got anything.
    fn serve(&mut self, program: ProgramId) -> io::Result<bool> {
        let Some(connection) = self.connections.get_mut(&program) else { return Ok(false) };
        let (agent, unread) = (self.event_loop.node_mut(), connection.input.len());
        if let Err(end) = connection.exchange(agent, program) {
            match end {
                End::Closed => agent.disconnect(program),
                End::Misbehaved(reason) => {
                    tracing::warn!("disconnected process {}: {reason}", connection.pid);
                    agent.evict(program);
                }
            }
            self.connections.remove(&program);
            return Ok(true);
        }
        let interest = Interest { read: !agent.is_congested(program), write: !connection.output.is_empty() };
        if std::mem::replace(&mut connection.interest, interest) != interest {
            self.poller.modify(&connection.stream, program.0.into(), interest)?;
        }
        Ok(connection.input.len() < unread)
    }
}

impl Connection {
    fn exchange(&mut self, agent: &mut Agent, program: ProgramId) -> Result<(), End> {
        let mut rest = &self.input[..];
        while (self.has_hung_up || !agent.is_congested(program))
            && let Some(message) =
                local::decode(&mut rest).map_err(|e| End::Misbehaved(format!("invalid message: {e}")))?
        {
            agent.receive(program, message);
        }
        self.input.drain(..self.input.len() - rest.len());
        if self.has_hung_up {
            return Err(End::Closed);
        }
        // After a failed write, the poller reports the end of the connection.
        if !self.output.is_empty()
            && let Ok(written) = self.stream.write(&self.output)
        {
            self.output.drain(..written);
        }
        match self.output.len() > OUTPUT_MAX {
            true => Err(End::Misbehaved(format!("it has left more than {} MiB of events unread", OUTPUT_MAX >> 20))),
            false => Ok(()),
        }
    }
}
