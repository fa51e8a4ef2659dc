//! Stores the marks with which a vhost-user server guards migrations, as extended attributes of its volume.

use client::{ClientError, ClientOp};
use session::link::Link;
use types::InodeId;
use vhost_user::{MarkCall, VhostUserServer};
use wire::LeaseKind;
use wire::names::{MetaError, MetaOp, XattrMode};
use wire::volume::MIGRATION_XATTR_PREFIX;

pub struct MigrationMarks {
    ino: InodeId,
    /// The call that is running, and its ticket.
    running: Option<(MarkCall, u64)>,
}

impl MigrationMarks {
    pub fn of(ino: InodeId) -> MigrationMarks {
        MigrationMarks { ino, running: None }
    }

    pub fn tick(&mut self, server: &mut VhostUserServer, link: &mut Link) {
        if let Some((call, ticket)) = self.running
            && let Some(result) = link.take_result(ticket)
        {
            self.running = None;
            match (result, call) {
                (Err(e), _) if volume::is_session_end(e) => return self.submit(link, call),
                (Ok(_), _) => server.finish_mark_call(true),
                (Err(e), MarkCall::Set(_)) => {
                    tracing::warn!("cannot record the migration, so cancel it if this gateway dies: {e}");
                    server.finish_mark_call(false);
                }
                // Either the mark does not exist, or this key cannot have set it.
                (Err(ClientError::Meta(MetaError::NoAttr | MetaError::NotPermitted)), _) => {
                    server.finish_mark_call(false)
                }
                (Err(e), MarkCall::Find(_)) => {
                    tracing::warn!(
                        "cannot check whether the guest's migration was completed, so the guest is refused: {e}"
                    );
                    server.finish_mark_call(true);
                }
                (Err(e), MarkCall::Remove(_)) => {
                    tracing::warn!(
                        "cannot record the end of a migration, so its destination will refuse the guest: {e}"
                    );
                    server.finish_mark_call(false);
                }
            }
        }
        if let Some(call) = server.take_mark_call() {
            self.submit(link, call);
        }
    }

    fn submit(&mut self, link: &mut Link, call: MarkCall) {
        let (MarkCall::Set(guest) | MarkCall::Remove(guest) | MarkCall::Find(guest)) = call;
        let (ino, name) = (self.ino, format!("{MIGRATION_XATTR_PREFIX}{guest:x}").into_bytes());
        let op = match call {
            MarkCall::Set(_) => MetaOp::Setxattr { ino, name, value: Vec::new(), mode: XattrMode::Either },
            MarkCall::Remove(_) => MetaOp::Removexattr { ino, name },
            MarkCall::Find(_) => MetaOp::Getxattr { ino, name },
        };
        self.running = Some((call, link.submit(ClientOp::Meta { op, want: LeaseKind::None })));
    }
}
