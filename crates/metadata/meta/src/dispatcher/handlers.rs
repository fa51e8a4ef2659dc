//! Lends each handler the components that it works on.

use super::{Leader, MetaServer};
use crate::clients::ClientHandler;
use crate::directories::DirectoryHandler;
use crate::grants::GrantHandler;
use crate::joins::JoinHandler;
use crate::maps::MapHandler;
use crate::namespace::NamespaceHandler;
use crate::nodes::NodeHandler;
use crate::recovery::RecoveryHandler;
use crate::reporting::Reporter;
use crate::salvage::SalvageHandler;
use crate::suspects::SuspectHandler;
use crate::takeovers::TakeoverHandler;
use crate::views::ViewHandler;

impl MetaServer {
    pub(super) fn views(&mut self) -> ViewHandler<'_> {
        let MetaServer { cx, log, observations, servers, leader, .. } = self;
        let Leader { sessions, leases, fences, views, .. } = leader;
        ViewHandler { cx, log, observations, servers, sessions, leases, fences, views }
    }

    pub(super) fn joins(&mut self) -> JoinHandler<'_> {
        let MetaServer { cx, log, servers, leader, .. } = self;
        let Leader { sessions, leases, fences, views, joins, .. } = leader;
        JoinHandler { cx, log, servers, sessions, leases, fences, views, joins }
    }

    pub(super) fn takeovers(&mut self) -> TakeoverHandler<'_> {
        let MetaServer { cx, log, observations, servers, leader, .. } = self;
        let Leader { hold, sessions, leases, fences, views, joins, takeovers, .. } = leader;
        TakeoverHandler { cx, log, observations, hold, servers, sessions, leases, fences, views, joins, takeovers }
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

    pub(super) fn grants(&mut self) -> GrantHandler<'_> {
        self.directories().grants
    }

    pub(super) fn directories(&mut self) -> DirectoryHandler<'_> {
        let MetaServer { cx, log, servers, leader, budgets, .. } = self;
        let Leader {
            hold,
            sessions,
            attr_caches,
            leases,
            fences,
            views,
            joins,
            takeovers,
            declarations,
            directories,
            ..
        } = leader;
        let budget = &mut budgets.files;
        let grants = GrantHandler {
            cx,
            log,
            hold,
            servers,
            sessions,
            attr_caches,
            leases,
            fences,
            views,
            joins,
            takeovers,
            declarations,
            budget,
        };
        DirectoryHandler { grants, directories }
    }

    pub(super) fn namespace(&mut self) -> NamespaceHandler<'_> {
        let MetaServer { cx, log, members, servers, leader, .. } = self;
        let Leader { hold, sessions, attr_caches, leases, fences, directories, namespace, .. } = leader;
        NamespaceHandler {
            cx,
            log,
            members,
            hold,
            servers,
            sessions,
            attr_caches,
            leases,
            fences,
            directories,
            namespace,
        }
    }

    pub(super) fn clients(&mut self) -> ClientHandler<'_> {
        let MetaServer { cx, log, members, servers, origins, leader, .. } = self;
        let Leader { pressure, sessions, attr_caches, leases, fences, takeovers, backlog, .. } = leader;
        ClientHandler {
            cx,
            log,
            members,
            pressure,
            servers,
            sessions,
            attr_caches,
            leases,
            fences,
            takeovers,
            backlog,
            origins,
        }
    }

    pub(super) fn recovery(&mut self) -> RecoveryHandler<'_> {
        let MetaServer { cx, log, observations, servers, recovery, leader, .. } = self;
        let Leader { leases, views, takeovers, .. } = leader;
        RecoveryHandler { cx, log, observations, servers, leases, views, takeovers, recovery }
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

    pub(super) fn reporter(&self) -> Reporter<'_> {
        let MetaServer { cx, log, members, servers, recovery, leader, .. } = self;
        let Leader { hold, sessions, leases, fences, salvage, .. } = leader;
        Reporter { cx, log, members, hold, servers, sessions, leases, fences, recovery, salvage }
    }
}
