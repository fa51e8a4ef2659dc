//! Lends each handler the components that it works on.

use super::{Leader, MetaServer};
use crate::bases::BaseHandler;
use crate::clients::{ClientHandler, SessionEndings};
use crate::directories::{BatchReplies, DirectoryHandler};
use crate::displaced::WriterFencing;
use crate::encoding::EncodingHandler;
use crate::grants::{ChunkChecks, FileSizes, GrantHandler, ReplyHandler, WaiterChecks};
use crate::joins::JoinHandler;
use crate::maps::MapHandler;
use crate::namespace::{Admission, NamespaceHandler};
use crate::nodes::NodeHandler;
use crate::recovery::RecoveryHandler;
use crate::reporting::{MetadataReporter, Reporter};
use crate::salvage::SalvageHandler;
use crate::snapshots::{SnapshotHandler, TreeHandler};
use crate::suspects::SuspectHandler;
use crate::takeovers::TakeoverHandler;
use crate::views::ViewHandler;

impl MetaServer {
    pub(super) fn views(&mut self) -> ViewHandler<'_> {
        let MetaServer { cx, log, observations, servers, leader, .. } = self;
        let Leader { sessions, leases, fences, views, .. } = leader;
        ViewHandler { cx, log, observations, servers, sessions, leases, fences, views }
    }

    pub(super) fn writer_fencing(&mut self) -> WriterFencing<'_> {
        let MetaServer { cx, log, leader: Leader { sessions, leases, fences, displaced, .. }, .. } = self;
        WriterFencing { cx, log, sessions, leases, fences, displaced }
    }

    pub(super) fn joins(&mut self) -> JoinHandler<'_> {
        let MetaServer { cx, log, servers, leader, .. } = self;
        let Leader { sessions, leases, fences, views, joins, .. } = leader;
        JoinHandler { cx, log, servers, sessions, leases, fences, views, joins }
    }

    pub(super) fn takeovers(&mut self) -> TakeoverHandler<'_> {
        let MetaServer { cx, log, observations, servers, leader, .. } = self;
        let Leader { hold, sessions, declarations, leases, fences, views, joins, takeovers, .. } = leader;
        TakeoverHandler {
            cx,
            log,
            observations,
            hold,
            servers,
            sessions,
            are_leases_declared: declarations.is_complete(),
            leases,
            fences,
            views,
            joins,
            takeovers,
        }
    }

    pub(super) fn suspects(&mut self) -> SuspectHandler<'_> {
        let MetaServer { cx, servers, leader, budgets, .. } = self;
        let Leader { sessions, leases, views, takeovers, marking, .. } = leader;
        let budget = &mut budgets.suspects;
        SuspectHandler { cx, servers, sessions, leases, views, takeovers, marking, budget }
    }

    pub(super) fn maps(&mut self) -> MapHandler<'_> {
        let MetaServer { cx, log, observations, servers, leader, .. } = self;
        let Leader { hold, sessions, leases, .. } = leader;
        MapHandler { cx, log, observations, hold, servers, sessions, leases }
    }

    pub(super) fn recovery(&mut self) -> RecoveryHandler<'_> {
        let MetaServer { cx, log, observations, servers, recovery, leader, .. } = self;
        let Leader { leases, views, takeovers, .. } = leader;
        RecoveryHandler { cx, log, observations, servers, leases, views, takeovers, recovery }
    }

    pub(super) fn snapshots(&mut self) -> SnapshotHandler<'_> {
        let MetaServer { cx, log, servers, ledger, volume_events: events, leader, .. } = self;
        let Leader { sessions, leases, snapshots, .. } = leader;
        SnapshotHandler { cx, log, servers, ledger, sessions, leases, events, snapshots }
    }

    pub(super) fn trees(&mut self) -> TreeHandler<'_> {
        let MetaServer { cx, log, servers, leader, .. } = self;
        let Leader { hold, sessions, leases, fences, takeovers, declarations, directories, snapshots, .. } = leader;
        TreeHandler {
            cx,
            log,
            hold,
            servers,
            sessions,
            leases,
            fences,
            takeovers,
            declarations,
            directories,
            snapshots,
        }
    }

    pub(super) fn bases(&mut self) -> BaseHandler<'_> {
        let MetaServer { cx, log, servers, leader: Leader { takeovers, bases, .. }, .. } = self;
        BaseHandler { cx, log, servers, takeovers, bases }
    }

    pub(super) fn encoding(&mut self) -> EncodingHandler<'_> {
        let MetaServer { cx, log, servers, leader: Leader { sessions, leases, encoding, .. }, .. } = self;
        EncodingHandler { cx, log, servers, sessions, leases, encoding }
    }

    pub(super) fn salvage(&mut self) -> SalvageHandler<'_> {
        let MetaServer { cx, log, servers, leader, .. } = self;
        let Leader { hold, leases, views, takeovers, salvage, .. } = leader;
        SalvageHandler { cx, log, hold, servers, leases, views, takeovers, salvage }
    }

    pub(super) fn nodes(&mut self) -> NodeHandler<'_> {
        let MetaServer { cx, log, members, leader, .. } = self;
        let Leader { sessions, leases, fences, watchers, coordinator, .. } = leader;
        NodeHandler { cx, log, members, sessions, leases, fences, watchers, coordinator }
    }

    pub(super) fn waiter_checks(&mut self) -> WaiterChecks<'_> {
        let MetaServer { cx, leader, .. } = self;
        let Leader { hold, sessions, leases, fences, takeovers, declarations, .. } = leader;
        WaiterChecks { cx, hold, sessions, leases, fences, takeovers, declarations }
    }

    pub(super) fn chunk_checks(&mut self) -> ChunkChecks<'_> {
        let MetaServer { cx, log, servers, leader, budgets, .. } = self;
        let Leader { hold, sessions, leases, fences, views, joins, takeovers, .. } = leader;
        let budget = &mut budgets.files;
        ChunkChecks { cx, log, hold, servers, sessions, leases, fences, views, joins, takeovers, budget }
    }

    pub(super) fn grants(&mut self) -> GrantHandler<'_> {
        let MetaServer { cx, log, leader, .. } = self;
        let Leader { sessions, attr_caches, leases, .. } = leader;
        GrantHandler { cx, log, sessions, attr_caches, leases }
    }

    pub(super) fn sizes(&self) -> FileSizes<'_> {
        let MetaServer { cx, leader, .. } = self;
        let Leader { leases, fences, takeovers, declarations, .. } = leader;
        FileSizes { cx, leases, fences, takeovers, declarations }
    }

    pub(super) fn replies(&mut self) -> ReplyHandler<'_> {
        let MetaServer { cx, leader, .. } = self;
        let Leader { sessions, attr_caches, leases, fences, takeovers, declarations, .. } = leader;
        ReplyHandler { cx, sessions, attr_caches, sizes: FileSizes { cx, leases, fences, takeovers, declarations } }
    }

    pub(super) fn directories(&mut self) -> DirectoryHandler<'_> {
        let MetaServer { cx, log, servers, leader, .. } = self;
        let Leader { hold, sessions, fences, declarations, directories, .. } = leader;
        DirectoryHandler { cx, log, hold, servers, sessions, fences, declarations, directories }
    }

    pub(super) fn batch_replies(&mut self) -> BatchReplies<'_> {
        let MetaServer { cx, log, servers, leader, .. } = self;
        let Leader { sessions, attr_caches, leases, fences, takeovers, declarations, directories, .. } = leader;
        BatchReplies { cx, log, servers, sessions, attr_caches, leases, fences, takeovers, declarations, directories }
    }

    pub(super) fn admission(&mut self) -> Admission<'_> {
        let MetaServer { cx, log, members, servers, leader, .. } = self;
        let Leader { hold, sessions, leases, directories, .. } = leader;
        Admission { cx, log, members, hold, servers, sessions, leases, directories }
    }

    pub(super) fn namespace(&mut self) -> NamespaceHandler<'_> {
        let MetaServer { cx, log, servers, leader, .. } = self;
        let Leader { sessions, attr_caches, leases, fences, namespace, .. } = leader;
        NamespaceHandler { cx, log, servers, sessions, attr_caches, leases, fences, namespace }
    }

    pub(super) fn clients(&mut self) -> ClientHandler<'_> {
        let MetaServer { cx, log, members, servers, origins, leader, .. } = self;
        let Leader { pressure, sessions, leases, attaches, .. } = leader;
        ClientHandler { cx, log, members, pressure, servers, sessions, leases, origins, attaches }
    }

    pub(super) fn session_endings(&mut self) -> SessionEndings<'_> {
        let MetaServer { cx, log, leader, .. } = self;
        let Leader { sessions, attr_caches, leases, fences, takeovers, backlog, attaches, salvage, .. } = leader;
        SessionEndings {
            cx,
            log,
            sessions,
            attr_caches,
            leases,
            fences,
            takeovers,
            backlog,
            attaches,
            own: salvage.own_session(cx),
        }
    }

    pub(super) fn reporter(&self) -> Reporter<'_> {
        let MetaServer { cx, log, members, servers, recovery, leader, .. } = self;
        let Leader { sessions, leases, fences, .. } = leader;
        Reporter { cx, log, members, servers, sessions, leases, fences, recovery }
    }

    pub(super) fn metadata_reporter(&self) -> MetadataReporter<'_> {
        let MetaServer { cx, log, members, servers, leader, .. } = self;
        let Leader { hold, sessions, salvage, encoding, .. } = leader;
        MetadataReporter { cx, log, members, hold, servers, sessions, salvage, encoding }
    }
}
