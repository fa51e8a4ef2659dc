//! Logs the holders' reports of content that they could not write out.

use crate::context::Context;
use crate::log::RaftLog;
use crate::sessions::Sessions;
use crate::volumes::EventBudget;
use meta_state::messages;
use std::collections::BTreeMap;
use types::SessionId;
use wire::directories::LostContent;

/// The most directory entries that are examined to find the path of a file.
const PATH_BUDGET: usize = 1 << 14;

#[derive(Default)]
pub(crate) struct LossReports {
    /// The number of each session's last report in this term.
    logged: BTreeMap<SessionId, u64>,
    budget: EventBudget,
}

impl LossReports {
    /// Logs a report unless it is a repetition. Returns false if its sender has to try again later.
    pub fn log(
        &mut self,
        cx: &Context,
        log: &mut RaftLog,
        sessions: &Sessions,
        (session, number): (SessionId, u64),
        LostContent { files, ino, is_out_of_space }: LostContent,
    ) -> bool {
        if self.logged.get(&session).is_some_and(|last| number <= *last) {
            return true;
        }
        if !self.budget.admit(cx.now) {
            return false;
        }
        self.logged.retain(|session, _| cx.is_session_live(*session));
        self.logged.insert(session, number);
        let (client, mut budget) = (sessions.description(session), PATH_BUDGET);
        let path = cx.state.path_of(ino, &mut budget);
        let first =
            path.map_or_else(|| format!("inode {}", ino.0), |path| format!("{:?}", String::from_utf8_lossy(&path)));
        let record = match is_out_of_space {
            true => messages::content_lost_to_space(session, client, files, first),
            false => messages::content_lost(session, client, files, first),
        };
        log.record_event(cx, record);
        true
    }
}
