//! The threads that run a chunk server's erasure code. They start with its first computation.

use chunk::{ChunkServer, Coded, Coding};
use host::node::Effects;
use net::{Loop, Stop};
use std::sync::mpsc::{Receiver, Sender, channel};

/// The most threads. One decodes about as fast as a disk reads.
const THREADS_MAX: usize = 2;

pub(crate) struct Coders {
    threads: Vec<Sender<Coding>>,
    next: usize,
    results: (Sender<Coded>, Receiver<Coded>),
}

impl Coders {
    pub fn new() -> Coders {
        Coders { threads: Vec::new(), next: 0, results: channel() }
    }

    /// Exchanges computations and results with the server. Call it after each turn of the loop.
    pub fn exchange(&mut self, event_loop: &mut Loop<ChunkServer>) {
        for coding in event_loop.node_mut().take_codings() {
            if self.threads.len() < THREADS_MAX {
                self.threads.extend(spawn(self.results.0.clone(), event_loop.stop_handle()));
            }
            self.next += 1;
            let unsent = match self.threads.get(self.next % self.threads.len().max(1)) {
                Some(thread) => thread.send(coding).err().map(|error| error.0),
                None => Some(coding),
            };
            // A process that cannot start threads computes slowly instead of failing reads.
            unsent.into_iter().for_each(|coding| _ = self.results.0.send(Coding::runner()(coding)));
        }
        for coded in self.results.1.try_iter() {
            event_loop.node_mut().on_coded(coded);
            event_loop.apply(Effects::default());
        }
    }
}

fn spawn(results: Sender<Coded>, event_loop: Stop) -> Option<Sender<Coding>> {
    let (sender, codings) = channel();
    let run = move || {
        for coded in codings.into_iter().map(Coding::runner()) {
            _ = results.send(coded);
            event_loop.wake();
        }
    };
    std::thread::Builder::new().name("erasure-code".into()).spawn(run).ok().map(|_| sender)
}
