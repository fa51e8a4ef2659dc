//! Routes the completions of store operations to the components that started them.

use super::Router;
use crate::replicas::{Content, Context};
use crate::requests::read;
use crate::resync::source;
use crate::versions;
use crate::work::{AfterPatch, AfterServerState, Read, StripeWork, Work};
use chunk_store::{Done, Ticket};
use wire::Refusal;

impl Router {
    /// Processes all store completions, including those of operations that they start.
    pub(super) fn route_completions(&mut self, cx: &mut Context) {
        while let Some(completions) = cx.storage.take_completions() {
            for (ticket, done) in completions {
                if let Some(work) = cx.storage.finish(ticket) {
                    self.read_load.on_completed(&work);
                    self.on_completion(cx, ticket, work, done);
                }
            }
        }
        for (chunk, unit) in cx.storage.take_suspect_units() {
            self.scrubber.suspect_unit(chunk, unit, true);
        }
        cx.storage.move_disk_operations(&mut cx.fx.disk);
    }

    fn on_completion(&mut self, cx: &mut Context, ticket: Ticket, work: Work, done: Done) {
        match (work, done) {
            (Work::Scrub(task), done) => self.scrubber.on_task_done(cx, self.link.leader(), task, done),
            (Work::Stripe(work), done) => self.stripes.on_done(cx, work, done),
            (Work::Read { read, grants_read_lease }, done) => {
                let content = self.read_result(cx, &read, done);
                read::finish(cx, &read, content, grants_read_lease);
            }
            (Work::PeerRead { read, wanted }, done) => {
                let content = self.read_result(cx, &read, done);
                source::finish_read(cx, &read, wanted, content);
            }
            (Work::Compare { chunk, to, piece, theirs }, done) => {
                let own = if let Done::Read { data, .. } = &done { &data[..] } else { &[] };
                self.resync.compare_piece(&cx.cfg.rules, chunk, to, piece, &theirs, own);
            }
            (Work::LoadVersions(chunk), done) => cx.replicas.version_loads.on_loaded(chunk, done),
            (Work::ReadVersions { reply, chunk, replica, id, .. }, done) => {
                versions::finish_read(cx, reply, (chunk, replica), id, done)
            }
            // Only reads may fail without ending the server.
            (_, Done::Failed(error)) => cx.storage.fail(&error.to_string()),
            (Work::Write { chunk, replica, session, bytes }, _) => {
                cx.replicas.release_credit(session, bytes);
                cx.replicas.on_change_stored(chunk, replica, ticket);
            }
            (Work::Patch { chunk, replica, then }, _) => {
                let exists = cx.replicas.on_change_stored(chunk, replica, ticket);
                match then {
                    AfterPatch::FenceStored(epoch) => self.fences.on_chunk_fence_stored(chunk, epoch),
                    AfterPatch::SendState(requester) => read::send_state(cx, &requester),
                    AfterPatch::Resync(step) if exists => self.resync.on_stored(cx, chunk, replica, step),
                    AfterPatch::Build(epoch) => self.stripes.on_done(cx, StripeWork::Build(chunk, epoch), Done::Ok),
                    AfterPatch::Resync(_) | AfterPatch::Nothing => {}
                }
            }
            (Work::Flush(jobs, verifications), _) => self.requests.on_flushed(cx, ticket, jobs, verifications),
            (Work::PullFlush { chunk, to, last }, _) => self.resync.on_flushed(cx, chunk, to, last, ticket),
            (Work::ServerState(then), _) => match then {
                AfterServerState::Nothing => {}
                AfterServerState::Intent(intent) => cx.replicas.intents.on_stored(intent),
                AfterServerState::ChunkFence(chunk, epoch) => self.fences.on_chunk_fence_stored(chunk, epoch),
                AfterServerState::SessionFence(session, epoch) => {
                    self.fences.on_session_fence_stored(cx, session, epoch)
                }
                AfterServerState::Registered => {
                    self.stripes.on_registered(self.link.term());
                    self.link.on_registration_stored(cx)
                }
            },
            (Work::Delete { reply, chunk, replica }, _) => cx.send_deleted(reply, chunk, replica),
            (Work::ChangeVersions { reply }, _) => {
                reply.into_iter().for_each(|(to, message)| cx.send(to, message.into()))
            }
            (Work::MarkAllUnclean, _) => self.link.on_marked_unclean(),
            (Work::FlushForIntents(began), _) => cx.replicas.intents.on_flushed(began),
            (Work::Stop, _) => self.stopped = true,
        }
    }

    /// Returns the data of a completed read. If it failed, the scrubber checks its range.
    fn read_result(&mut self, cx: &mut Context, read: &Read, done: Done) -> Content {
        match done {
            Done::Read { data, crcs } => Ok((data, crcs)),
            Done::Failed(error) => {
                self.scrubber.on_read_failed(read, &error);
                Err(cx.on_store_error(&error).unwrap_or(Refusal::Failed))
            }
            _ => Err(Refusal::Failed),
        }
    }
}
