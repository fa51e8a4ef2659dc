//! Keeps a chunk server's ledger in a file of its repository. A thread writes it, so that a slow disk does not stall requests.

use chunk::ChunkServer;
use host::node::Effects;
use net::Loop;
use session::service_user::replace_file;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, Sender, channel};
use wire::admin::ledger::Ledger;
use wire::events::Kind;

pub(crate) const FILE: &str = "ledger";

pub(crate) struct LedgerFile {
    path: PathBuf,
    results: (Sender<io::Result<()>>, Receiver<io::Result<()>>),
    has_failed: bool,
}

impl LedgerFile {
    /// Gives the server the stored ledger. An unusable file is replaced later, because the other servers have copies.
    pub fn open(repository: &Path, server: &mut ChunkServer) -> LedgerFile {
        let path = repository.join(FILE);
        let stored = match std::fs::read(&path) {
            Ok(bytes) => Ledger::decode(&bytes).map_err(|e| e.to_string()),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Ledger::default()),
            Err(e) => Err(e.to_string()),
        };
        let ledger = stored.unwrap_or_else(|reason| {
            let text = format!("ignoring `{}`: {reason}; run `pstorage metadata backup` soon", path.display());
            server.report_event(Kind::LedgerFailed, &text);
            Ledger::default()
        });
        server.set_ledger(ledger);
        LedgerFile { path, results: channel(), has_failed: false }
    }

    /// Starts and completes writes. Call it after each turn of the loop.
    pub fn exchange(&mut self, event_loop: &mut Loop<ChunkServer>) {
        let now = event_loop.now();
        if let Ok(result) = self.results.1.try_recv() {
            if let Some(e) = result.as_ref().err().filter(|_| !self.has_failed) {
                let text = format!("failed to write `{}`: {e}; check its disk and free space", self.path.display());
                event_loop.node_mut().report_event(Kind::LedgerFailed, &text);
            }
            self.has_failed = result.is_err();
            let mut fx = Effects::default();
            event_loop.node_mut().on_ledger_written(now, result.is_ok(), &mut fx);
            event_loop.apply(fx);
        }
        let Some(content) = event_loop.node_mut().take_ledger_to_write(now) else { return };
        let (path, results, stop) = (self.path.clone(), self.results.0.clone(), event_loop.stop_handle());
        let write = move || {
            _ = results.send(replace_file(&path, &content, 0o600));
            stop.wake();
        };
        if let Err(e) = std::thread::Builder::new().name("ledger".into()).spawn(write) {
            _ = self.results.0.send(Err(e));
        }
    }
}
