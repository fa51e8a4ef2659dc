//! Serves operators' requests about nodes, groups and locks.

use super::NodeHandler;
use super::fence::Extent;
use crate::log::OnApply;
use crate::web_tokens;
use host::node::Effects;
use meta_state::coordination::{CoordinationCommand, Dlm, Node, NodeChange, was_fenced, was_unfenced};
use meta_state::{ROOT, State};
use std::collections::BTreeMap;
use wire::coordination::locks::SpaceId;
use wire::coordination::query::{Answer, FenceDelay, NodeInfo, NodeState, Overview, Phase, Query, ResourceInfo};
use wire::coordination::{BATCH_REQUESTS_MAX, COORDINATION_LEVEL, HostId, Refusal};
use wire::names::{MetaOp, MetaOutcome};
use wire::volume::HOSTS_DIRECTORY;
use wire::volume::WEB_FILE_PREFIX;

/// A page of a listing ends once it has about this many bytes.
const PAGE_BYTES: usize = 256 << 10;
/// An estimate of the size of a lock or member in a listing.
const ITEM_BYTES: usize = 64;
/// The version of a directory covers this many pages of its listing, which bounds the time for one query.
const VERSION_PAGES_MAX: usize = 16;

fn progress(delay: Option<FenceDelay>) -> Answer {
    delay.map_or(Answer::Done, |delay| Answer::Pending(Some(delay)))
}

impl NodeHandler<'_> {
    pub(super) fn answer(&mut self, query: Query, fx: &mut Effects) -> Answer {
        if self.cx.state.feature_level() < COORDINATION_LEVEL {
            let remedy = "upgrade the servers and run `pstorage upgrade finalize`";
            return Answer::Refused(format!(
                "nodes, groups and locks need feature level {COORDINATION_LEVEL}; {remedy}"
            ));
        }
        let state = self.cx.state.coordination();
        let result = match query {
            Query::Overview => Ok(Answer::Overview(self.overview())),
            Query::Groups { after } => {
                Ok(Answer::Groups(page(state.groups.after(&after), |g| g.members.len() * ITEM_BYTES)))
            }
            Query::Group { name } => {
                state.groups.get(&name).map(|group| Answer::Groups(vec![group])).ok_or(Refusal::NoGroup.to_string())
            }
            Query::Resolve { node, group } => {
                state.resolve(&node, &group).map(Answer::Resolved).map_err(|e| e.to_string())
            }
            Query::Spaces => Ok(Answer::Spaces(state.dlm.spaces().cloned().collect())),
            Query::Resources { space, after } => find_space(&self.cx.state, &space).map(|space| {
                let all = resources(&self.cx.state, space, &after).skip_while(|resource| resource.name <= after);
                Answer::Resources(page(all, |resource| resource.value.bytes.len() + resource.locks.len() * ITEM_BYTES))
            }),
            Query::Fence { node, is_powered_off } => self.change_node(&node, NodeChange::Fence { is_powered_off }),
            Query::Unfence { node } => self.change_node(&node, NodeChange::Unfence),
            Query::Remove { node } if state.nodes.by_name(&node).is_none() => Ok(Answer::Done),
            Query::Remove { node } => self.change_node(&node, NodeChange::Remove),
            Query::Purge { space, resources } => Ok(self.purge(&space, resources)),
            Query::FenceClient { client } => Ok(progress(self.advance_client_fence(client, Extent::Complete, fx))),
            Query::ReplaceClient { client } => Ok(progress(self.advance_client_fence(client, Extent::Reachable, fx))),
            Query::DirectoryVersion { name } => Ok(Answer::Version(directory_version(&self.cx.state, name))),
            Query::WasFenced { node, since } => {
                // An operator who has fenced the node also decides which guests continue.
                let is_lifted = was_unfenced(self.cx.state.kv(), &node, since) == Some(true);
                Ok(Answer::WasFenced(was_fenced(self.cx.state.kv(), &node, since) && !is_lifted))
            }
            Query::WasUnfenced { node, since } => {
                Ok(Answer::WasUnfenced(was_unfenced(self.cx.state.kv(), &node, since)))
            }
        };
        result.unwrap_or_else(Answer::Refused)
    }

    fn purge(&mut self, space: &str, mut names: Vec<String>) -> Answer {
        let Ok(space) = find_space(&self.cx.state, space) else { return Answer::Done };
        names.truncate(BATCH_REQUESTS_MAX);
        names.retain(|name| {
            let resource = resources(&self.cx.state, space, name).next().filter(|resource| resource.name == *name);
            resource.is_some_and(|resource| resource.locks.iter().any(|lock| lock.pid.is_none()))
        });
        if names.is_empty() {
            return Answer::Done;
        }
        self.propose(CoordinationCommand::PurgeOrphans { space, resources: names }, OnApply::Nothing);
        Answer::Pending(None)
    }

    fn change_node(&mut self, name: &str, change: NodeChange) -> Result<Answer, String> {
        let state = self.cx.state.coordination();
        let (host, node) = state.nodes.by_name(name).ok_or(Refusal::NoNode.to_string())?;
        match (change, node.state) {
            (NodeChange::Fence { is_powered_off }, NodeState::Fenced)
                if node.is_fenced_by_operator && is_powered_off <= node.is_powered_off =>
            {
                return Ok(Answer::Done);
            }
            (NodeChange::Fence { is_powered_off }, NodeState::Fencing)
                if node.is_fenced_by_operator && is_powered_off <= node.is_powered_off =>
            {
                return Ok(Answer::Pending(self.fence_delay(host, node)));
            }
            (NodeChange::Unfence | NodeChange::Remove, _) if self.may_readmit(host, node) => {
                self.propose_change(host, node.version, NodeChange::Readmit);
                return Ok(Answer::Pending(None));
            }
            (NodeChange::Unfence | NodeChange::Remove, NodeState::Fencing) => {
                return Err("its fence is not complete yet; see `pstorage node list`, and try again afterwards".into());
            }
            (NodeChange::Unfence, NodeState::Online | NodeState::Offline | NodeState::Failed) => {
                return Ok(Answer::Done);
            }
            (NodeChange::Remove, NodeState::Online) => return Err("it is online; stop its agent first".into()),
            (NodeChange::Remove, _) if node.is_fenced_by_operator => {
                return Err("an operator has fenced it, and removing it would lift the fence; unfence it first".into());
            }
            (NodeChange::Remove, _) if state.has_holdings(host) => {
                return Err(
                    "it has orphan locks; release them with `pstorage lock purge`, or fence the node first".into()
                );
            }
            _ => {}
        }
        self.propose_change(host, node.version, change);
        Ok(Answer::Pending(None))
    }

    fn fence_delay(&self, host: HostId, node: &Node) -> Option<FenceDelay> {
        (node.state == NodeState::Fencing)
            .then(|| self.delay(host, node, Extent::Complete).unwrap_or(FenceDelay::Locks))
    }

    fn overview(&self) -> Overview {
        let state = self.cx.state.coordination();
        let mut memberships: BTreeMap<HostId, u64> = BTreeMap::new();
        state.groups.member_hosts().for_each(|host| *memberships.entry(host).or_default() += 1);
        let mut sessions: BTreeMap<&str, u64> = BTreeMap::new();
        let live = state
            .origins
            .iter()
            .filter(|(session, _)| self.cx.state.session(*session).is_some_and(|s| s.block.is_none()));
        live.filter(|(_, origin)| !origin.name.is_empty())
            .for_each(|(_, o)| *sessions.entry(&o.name).or_default() += 1);
        let describe = |(host, node): (HostId, &Node)| {
            let (name, host_name) = (&node.identity.name, &node.identity.host_name);
            let names = [Some(name), Some(host_name).filter(|other| *other != name)];
            let silence = self.coordinator.liveness.silence(host, self.cx.now);
            NodeInfo {
                id: host,
                name: name.clone(),
                addresses: node.identity.addresses.clone(),
                state: node.state,
                fenced_by_operator: node.is_fenced_by_operator,
                epoch: node.epoch,
                since: node.since,
                silent_ms: silence.filter(|_| node.is_online()).map(|silence| silence.as_millis()),
                sessions: names.into_iter().flatten().filter_map(|name| sessions.get(name.as_str())).sum(),
                locks: state.dlm.locks_on(host),
                memberships: memberships.get(&host).copied().unwrap_or(0),
                fence_delay: self.fence_delay(host, node),
            }
        };
        Overview {
            timing: self.configured_timing(),
            nodes: state.nodes.iter().map(describe).collect(),
            groups: state.groups.phases().len() as u64,
            changing_groups: state.groups.phases().filter(|phase| *phase != Phase::Running).count() as u64,
            spaces: state.dlm.spaces().count() as u64,
            locks: state.dlm.spaces().map(|space| space.locks).sum(),
            waiting_locks: state.dlm.spaces().map(|space| space.waiting).sum(),
        }
    }
}

fn page<T>(mut items: impl Iterator<Item = T>, size: impl Fn(&T) -> usize) -> Vec<T> {
    let (mut page, mut bytes) = (Vec::new(), 0);
    while bytes < PAGE_BYTES
        && let Some(item) = items.next()
    {
        bytes += ITEM_BYTES + size(&item);
        page.push(item);
    }
    page
}

/// Mixes the inode numbers and change times of a directory's entries.
///
/// Each of the dashboard's files has a version of its own, because any version of its directory means that hosts have records.
fn directory_version(state: &State, name: String) -> Option<u64> {
    const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
    if let Some((HOSTS_DIRECTORY, file)) = name.split_once('/')
        && file.starts_with(WEB_FILE_PREFIX)
    {
        return web_tokens::host_file(state, file)
            .map(|file| file.ino.0.wrapping_mul(MULTIPLIER) ^ file.ctime.cast_unsigned());
    }
    let has_web_files = name == HOSTS_DIRECTORY;
    let Ok(MetaOutcome::Attr { attr, .. }) = state.query(&MetaOp::Lookup { parent: ROOT, name: name.into() }) else {
        return None;
    };
    let (mut version, mut after) = (None, Vec::new());
    for _ in 0..VERSION_PAGES_MAX {
        let page = state.query(&MetaOp::Readdir { ino: attr.ino, after, limit: 1024 });
        let Ok(MetaOutcome::Names { mut entries, .. }) = page else { break };
        let counted =
            entries.iter().filter(|entry| !(has_web_files && entry.name.starts_with(WEB_FILE_PREFIX.as_bytes())));
        for number in counted.flat_map(|entry| [entry.attr.ino.0, entry.attr.ctime.cast_unsigned()]) {
            version = Some((version.unwrap_or(0u64) ^ number).wrapping_mul(MULTIPLIER).rotate_left(32));
        }
        let Some(last) = entries.pop() else { break };
        after = last.name;
    }
    version
}

fn find_space(state: &State, name: &str) -> Result<SpaceId, String> {
    state.coordination().dlm.space_id(name).ok_or("there is no such lockspace; see `pstorage lock list`".into())
}

fn resources<'a>(state: &'a State, space: SpaceId, first: &str) -> impl Iterator<Item = ResourceInfo> + use<'a> {
    Dlm::resources(state.kv(), &state.coordination().nodes, space, first)
}
