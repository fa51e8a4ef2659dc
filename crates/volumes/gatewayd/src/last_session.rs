//! Lets a gateway find out whether its node was fenced after its previous process had started.
//!
//! That process may have crashed or stopped before it learned of the fence. The cluster knows every fence, so this host only
//! remembers the process's session, until it reboots.

use anyhow::Result;
use session::cluster::ClusterSpec;
use session::leader::Leader;
use session::monitor::Connection;
use std::fs;
use std::path::{Path, PathBuf};
use types::SessionId;
use wire::coordination::query::{Answer, Query};

pub(crate) struct LastSession {
    /// It has one directory for each boot.
    boots: PathBuf,
    boot: String,
    file: String,
}

impl LastSession {
    /// `dir` has the records of this node's gateways, and `file` is the name of this one's.
    pub fn new(dir: &Path, boot: String, file: String) -> LastSession {
        LastSession { boots: dir.join("sessions"), boot, file }
    }

    /// The caller must have a session already, which any later fence then ends.
    pub fn was_fenced(&self, at: &ClusterSpec) -> Result<bool> {
        let text = fs::read(self.boots.join(&self.boot).join(&self.file)).ok();
        let Some(since) = text.and_then(|text| serde_json::from_slice(&text).ok()) else { return Ok(false) };
        let query = Query::WasFenced { node: session::node::name(at)?, since: SessionId(since) };
        let ask = |leader: &mut Connection| leader.query_nodes(query.clone());
        Ok(Leader::open(at)?.call(Connection::serves_nodes, ask)? == Answer::WasFenced(true))
    }

    pub fn forget(&self) {
        _ = fs::remove_file(self.boots.join(&self.boot).join(&self.file));
    }

    pub fn store(&self, session: SessionId) -> Result<()> {
        let dir = self.boots.join(&self.boot);
        lifecycle::create_dirs(&dir)?;
        for earlier in fs::read_dir(&self.boots)?.flatten().filter(|entry| entry.path() != dir) {
            _ = fs::remove_dir_all(earlier.path());
        }
        session::json_file::write(&dir, &self.file, &session.0)
    }
}
