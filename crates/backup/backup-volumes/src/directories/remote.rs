//! A session that several threads can use. Its own thread keeps it alive while the others wait for the backup target.

use anyhow::{Context, Result, anyhow, bail};
use client::{ClientAnswer, ClientOp};
use session::cluster::ClusterSpec;
use session::ensure_as;
use session::error::ErrorKind;
use session::link::{CONNECT_TIMEOUT, Link, OpResult};
use session::observer::Observer;
use std::collections::{HashMap, VecDeque};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use wire::LeaseKind;
use wire::names::{MetaOp, MetaOutcome};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Longer than a snapshot waits for a writer that has failed.
const CALL_TIMEOUT: Duration = Duration::from_secs(90);
const NOTE_DELAY: Duration = Duration::from_secs(15);
const MAX_IN_FLIGHT: usize = 128;

enum Task {
    Submit(ClientOp, Sender<OpResult>),
    Call(Box<dyn FnOnce(&mut Link) + Send>),
    End,
}

/// Dropping it ends the session. The callers bound the number of their operations.
pub(super) struct Remote<'a> {
    tasks: Sender<Task>,
    waker: net::Stop,
    /// Why the thread has ended early.
    failure: Arc<OnceLock<(ErrorKind, String)>>,
    thread: Option<JoinHandle<()>>,
    observer: &'a dyn Observer,
    /// How long one operation may take.
    patience: Option<Duration>,
}

/// An operation in flight.
pub(super) struct Pending {
    result: Receiver<OpResult>,
    submitted: Instant,
}

pub(super) fn meta(op: MetaOp) -> ClientOp {
    ClientOp::Meta { op, want: LeaseKind::None }
}

pub(super) fn outcome_of(answer: ClientAnswer) -> Result<MetaOutcome> {
    let ClientAnswer::Meta(outcome) = answer else { bail!("unexpected reply from the cluster: {answer:?}") };
    Ok(outcome)
}

impl<'a> Remote<'a> {
    pub fn open(at: &ClusterSpec, observer: &'a dyn Observer, patience: Option<Duration>) -> Result<Remote<'a>> {
        let (at, (tasks, received), (opened, waker)) = (at.clone(), channel(), channel());
        let failure = Arc::new(OnceLock::new());
        let shared = failure.clone();
        let run = move || match Link::open_for_files(&at, CONNECT_TIMEOUT) {
            Ok(mut link) => {
                _ = opened.send(Ok(link.event_loop().stop_handle()));
                let mut replies = HashMap::new();
                match serve(&mut link, &received, &mut replies) {
                    Ok(()) => _ = link.close(),
                    Err(error) => _ = shared.set((ErrorKind::of(&error), format!("{error:#}"))),
                }
            }
            Err(error) => _ = opened.send(Err(error)),
        };
        let thread = std::thread::Builder::new().name("files".into()).spawn(run).context("failed to start a thread")?;
        Ok(Remote { tasks, waker: waker.recv()??, failure, thread: Some(thread), observer, patience })
    }

    fn send(&self, task: Task) {
        // If the thread has ended, the wait for the reply fails.
        _ = self.tasks.send(task);
        self.waker.wake();
    }

    fn failure(&self) -> anyhow::Error {
        self.failure.get().map_or_else(|| anyhow!("the session's thread has ended"), |(kind, text)| kind.error(text))
    }

    /// Runs blocking calls. They have a time limit, and cannot be cancelled.
    pub fn call<T: Send + 'static>(&self, work: impl FnOnce(&mut Link) -> Result<T> + Send + 'static) -> Result<T> {
        let (reply, result) = channel();
        self.send(Task::Call(Box::new(move |link| {
            link.set_deadline(Some(Instant::now() + CALL_TIMEOUT));
            _ = reply.send(work(link));
            link.set_deadline(None);
        })));
        result.recv().map_err(|_| self.failure())?
    }

    pub fn submit(&self, op: ClientOp) -> Pending {
        let (reply, result) = channel();
        self.send(Task::Submit(op, reply));
        Pending { result, submitted: Instant::now() }
    }

    pub fn wait(&self, pending: Pending) -> Result<OpResult> {
        let mut has_noted = false;
        loop {
            self.observer.check_cancelled()?;
            match pending.result.recv_timeout(POLL_INTERVAL) {
                Ok(result) => return Ok(result),
                Err(RecvTimeoutError::Disconnected) => return Err(self.failure()),
                Err(RecvTimeoutError::Timeout) => {}
            }
            let waited = pending.submitted.elapsed();
            ensure_as!(
                TimedOut,
                self.patience.is_none_or(|limit| waited < limit),
                "the cluster has not responded within {} s; see `pstorage status`",
                waited.as_secs()
            );
            if waited >= NOTE_DELAY && !std::mem::replace(&mut has_noted, true) {
                self.observer.note("waiting for the cluster; see `pstorage status`");
            }
        }
    }

    pub fn wait_for_data(&self, read: Pending) -> Result<Vec<u8>> {
        let ClientAnswer::Data(data) = self.wait(read)?? else {
            bail!("unexpected reply from the cluster: expected data");
        };
        Ok(data.into())
    }

    pub fn run(&self, op: ClientOp) -> Result<ClientAnswer> {
        Ok(self.wait(self.submit(op))??)
    }

    pub fn meta(&self, op: MetaOp) -> Result<MetaOutcome> {
        outcome_of(self.run(meta(op))?)
    }

    /// Runs operations concurrently, and returns their results in order.
    pub fn run_all(&self, ops: impl IntoIterator<Item = ClientOp>) -> Result<Vec<ClientAnswer>> {
        Ok(self.try_all(ops)?.into_iter().collect::<Result<_, _>>()?)
    }

    /// Like [`Self::run_all`], but leaves it to the caller which refusals are failures.
    pub fn try_all(&self, ops: impl IntoIterator<Item = ClientOp>) -> Result<Vec<OpResult>> {
        let (mut pending, mut answers, mut ops) = (VecDeque::new(), Vec::new(), ops.into_iter().fuse());
        loop {
            pending.extend(ops.by_ref().take(MAX_IN_FLIGHT - pending.len()).map(|op| self.submit(op)));
            let Some(oldest) = pending.pop_front() else { return Ok(answers) };
            answers.push(self.wait(oldest)?);
        }
    }

    pub fn meta_all(&self, ops: impl IntoIterator<Item = MetaOp>) -> Result<Vec<MetaOutcome>> {
        self.run_all(ops.into_iter().map(meta))?.into_iter().map(outcome_of).collect()
    }
}

impl Drop for Remote<'_> {
    fn drop(&mut self) {
        self.send(Task::End);
        self.thread.take().map(JoinHandle::join);
    }
}

/// The caller owns `replies`, so that it can record a failure before the waiting threads notice it.
fn serve(link: &mut Link, tasks: &Receiver<Task>, replies: &mut HashMap<u64, Sender<OpResult>>) -> Result<()> {
    loop {
        let mut limit = POLL_INTERVAL;
        for task in tasks.try_iter() {
            // An operation may have completed at once.
            limit = Duration::ZERO;
            match task {
                Task::Submit(op, reply) => _ = replies.insert(link.submit(op), reply),
                Task::Call(work) => work(link),
                Task::End => return Ok(()),
            }
        }
        link.poll(limit)?;
        link.check_session()?;
        for (ticket, result) in link.take_completed() {
            if let Some(reply) = replies.remove(&ticket) {
                _ = reply.send(result);
            }
        }
    }
}
