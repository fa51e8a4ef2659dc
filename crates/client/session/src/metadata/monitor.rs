//! Polls the metadata servers for the cluster's state. It has bounded timeouts, and needs a session only to read disk records
//! that have changed, so it also works without a quorum or with all servers down.

use crate::cluster::{ClusterSpec, client_address, parse_bootstrap};
use crate::cut_off::{self, CutOff};
use crate::link::Link;
use crate::placements::DegradedVolumes;
use crate::probe::{self, ClusterInfo, ProbeIdentity, Unreachable};
use crate::quorum::AuthFailure;
use crate::unserved_shares::{self, UnservedShare};
use crate::{disks, ensure_as, find, keys, known};
use anyhow::{Result, bail, ensure};
use net::{AddressBook, BlockingConnection, ConnectionError};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::time::{Duration, Instant};
use types::{ClusterId, CsId, InodeId, MdsId, NodeId};
use wire::admin::{AdminMsg, MetadataStatus, Reply, Request};
use wire::admin_records::{AdminRecords, RECORD_MESSAGES};
use wire::coordination::CoordinationMsg;
use wire::coordination::query::{Answer, Overview, Query};
use wire::failover::{FAILOVER_MESSAGES, FailoverReport};
use wire::file_shares::SHARES_DIRECTORY;
use wire::file_snapshots::FileSummary;
use wire::ha::{HaMsg, Revision, Update};
use wire::health::{DISKS_DIRECTORY, Health, HealthMsg};
use wire::hello::Features;
use wire::names::{MetaOp, MetaOutcome};
use wire::risks::Risks;
use wire::sites::{SITE_MESSAGES, SitesReport};
use wire::space::{SPACE_MESSAGES, SpaceReport};
use wire::status::ClusterReport;
use wire::stripes::{EncodingStatus, StripeMsg};
use wire::trust::RejectReason;
use wire::volume::attachment::Attachment;
use wire::volume::{IncompleteVolume, StoreMsg, StoreSummary, VolumeMsg, VolumeSummary};
use wire::{FromMds, Msg, ToMds};

/// A server that does not reply within this time counts as down. A poll takes at most three times as long, which is
/// within the default scrape timeout of Prometheus.
const TIMEOUT: Duration = Duration::from_millis(2500);

/// How often a scoped key reads the records of the disks.
const SCOPED_DISKS_INTERVAL: Duration = Duration::from_secs(30);

/// The cluster at one moment. Without a leader (`report.current` is false) only `report.mds` is up to date.
#[derive(Default)]
pub struct Snapshot {
    /// The time of the poll on this host, in nanoseconds since 1970.
    pub time: i64,
    pub report: Box<ClusterReport>,
    pub health: Health,
    /// `None` without a leader, or if the leader runs the first release.
    pub metadata: Option<MetadataStatus>,
    /// Filled in by [`Monitor::poll_with_space`]. `None` without a leader, or if its release has no volumes.
    pub volumes: Option<Vec<VolumeSummary>>,
    /// Filled in along with the volumes, if the leader's release lists them.
    pub incomplete_volumes: Option<Vec<IncompleteVolume>>,
    /// Filled in along with the volumes while a chunk server is down.
    pub degraded_volumes: DegradedVolumes,
    /// The snapshot stores. Filled in along with the volumes.
    pub stores: Vec<StoreSummary>,
    /// The files that have native snapshots or are clones. Filled in along with the volumes, if the leader's release has them.
    pub snapshotted: Option<Vec<FileSummary>>,
    /// The retained files, and the live bases whose clones are more redundant. Filled in likewise.
    pub bases: Option<Vec<wire::bases::BaseSummary>>,
    /// The deleted volumes that can still be restored, oldest first. Filled in likewise.
    pub deleted_volumes: Option<Vec<wire::volume::deleted::DeletedSummary>>,
    /// Filled in likewise.
    pub backup_schedules: Option<wire::volume::backups::ScheduleListing>,
    /// Filled in likewise.
    pub mirrors: Option<wire::volume::mirrors::MirrorListing>,
    /// `None` without a leader, or below the feature level that nodes need.
    pub nodes: Option<Overview>,
    /// Filled in by [`Monitor::poll_with_space`], if the cluster has an HA configuration and this host may read it.
    pub ha: Option<Update>,
    /// Filled in along with `ha`.
    pub unserved_shares: Vec<UnservedShare>,
    /// `None` without a leader, or if its release does not assess them.
    pub risks: Option<Risks>,
    /// Empty without a leader, or if its release has no sites.
    pub sites: SitesReport,
    /// `None` without a leader, or if its release does not report it.
    pub space: Option<SpaceReport>,
    /// The paths that a change of leader would need. Without a leader, a follower's report. `None` if the server's release has none.
    pub failover: Option<FailoverReport>,
    /// Set if the cluster has a leader that this host cannot reach.
    pub cut_off: Option<CutOff>,
    /// `None` without a leader, or if its release does not report them.
    pub records: Option<AdminRecords>,
    /// The chunks that wait for servers after a power loss.
    pub waiting: Vec<wire::power_loss::WaitingChunks>,
    /// `None` without a leader, or if its release has no erasure coding.
    pub encoding: Option<EncodingStatus>,
    /// What the hosts have published about their disks. Filled in by [`Monitor::poll_with_space`].
    pub disks: BTreeMap<CsId, disks::Record>,
    /// The metadata servers whose repositories are known to be encrypted. Filled in along with the disks.
    pub encrypted_mds: std::collections::BTreeSet<types::MdsId>,
    /// The layout of `/`. Filled in by [`Monitor::poll_with_space`] if a chunk server has a location.
    pub default_layout: Option<types::Layout>,
    /// Whether `pstorage init` has created the cluster. Filled in by [`Monitor::poll_with_space`].
    pub has_host_records: bool,
    /// Without a leader, the servers that are running although `report.mds` cannot show them as alive.
    pub auth_failures: Vec<AuthFailure>,
}

/// Fails if this host's key may not read the state of the whole cluster.
pub fn check_monitor(name: &str) -> Result<()> {
    keys::check_message(name, &Msg::Health(HealthMsg::Query))
}

/// Carries the messages of a [`Connection`]. The simulator has its own.
pub trait Transport {
    fn send(&mut self, message: &Msg) -> Result<()>;
    fn receive(&mut self) -> Result<Msg>;
}

impl Transport for BlockingConnection {
    fn send(&mut self, message: &Msg) -> Result<()> {
        Ok(BlockingConnection::send(self, message)?)
    }

    fn receive(&mut self) -> Result<Msg> {
        Ok(BlockingConnection::receive(self)?)
    }
}

/// A connection to one metadata server.
pub struct Connection<T = BlockingConnection> {
    line: T,
    features: Features,
    may_monitor: bool,
}

impl Connection {
    /// Connects to the metadata server that has the peer addresses `lower`.
    pub fn open(name: &str, lower: &[SocketAddr], cluster: Option<ClusterId>) -> Result<Connection> {
        let (line, hello) = probe::handshake(name, lower, ProbeIdentity::with_key(keys::client_id(name)?), TIMEOUT)?;
        let Some(line) = line else { return Err(keys::missing_key_error(name)) };
        ensure!(
            cluster.is_none_or(|id| id == hello.cluster),
            "the server belongs to a different cluster with the same name"
        );
        Ok(Connection { line, features: hello.features(), may_monitor: check_monitor(name).is_ok() })
    }

    /// Connects to a chunk server.
    pub fn open_chunk_server(name: &str, addresses: &[SocketAddr], cluster: ClusterId, id: CsId) -> Result<Connection> {
        let identity = ProbeIdentity::with_key(keys::client_id(name)?);
        let (line, ours, theirs) = probe::exchange_hellos(name, addresses, cluster, identity, TIMEOUT)?;
        ensure!(theirs.node == NodeId::Cs(id) && theirs.check_compatible(&ours).is_ok(), "another server answered");
        Ok(Connection { line, features: theirs.features(), may_monitor: false })
    }
}

impl<T: Transport> Connection<T> {
    /// Uses another transport than a socket, to a server that has these features.
    pub fn over(line: T, features: Features) -> Connection<T> {
        Connection { line, features, may_monitor: true }
    }

    /// Asks for everything about the servers, the chunks and the space.
    pub fn query(&mut self) -> Result<Snapshot> {
        let report = self.call(Msg::ToMds(ToMds::Status { id: 1 }), |reply| match reply {
            Msg::FromMds(FromMds::Status { report, .. }) => Some(report),
            _ => None,
        })?;
        if !report.current || !self.features.contains(Features::HEALTH) || !self.may_monitor {
            return Ok(Snapshot { report, ..Snapshot::default() });
        }
        let health = self.call(Msg::Health(HealthMsg::Query), |reply| match reply {
            Msg::Health(HealthMsg::Reply(health)) => Some(*health),
            _ => None,
        })?;
        let metadata = match self.serves_admin_requests().then(|| self.request(Request::Status)).transpose()? {
            Some(Reply::Status(status)) => Some(*status),
            _ => None,
        };
        let nodes = match self.serves_nodes().then(|| self.query_nodes(Query::Overview)).transpose()? {
            Some(Some(Answer::Overview(overview))) => Some(overview),
            _ => None,
        };
        let risks = self.features.contains(Features::RISKS).then(|| self.risks()).transpose()?.flatten();
        let sites = self.features.contains(SITE_MESSAGES).then(|| self.sites()).transpose()?.unwrap_or_default();
        let space = self.space()?;
        let failover = self.failover()?;
        let records = self.features.contains(RECORD_MESSAGES).then(|| self.records()).transpose()?.flatten();
        let encoding = self.serves_encoding().then(|| self.encoding_status()).transpose()?.flatten();
        let waiting = match self.serves_waiting_chunks().then(|| self.request(Request::WaitingChunks)).transpose()? {
            Some(Reply::Waiting(waiting)) => waiting,
            _ => Vec::new(),
        };
        Ok(Snapshot {
            report,
            health,
            metadata,
            nodes,
            risks,
            sites,
            space,
            failover,
            records,
            waiting,
            encoding,
            ..Snapshot::default()
        })
    }

    fn sites(&mut self) -> Result<SitesReport> {
        self.call(Msg::Health(HealthMsg::QuerySites), |reply| match reply {
            Msg::Health(HealthMsg::Sites(sites)) => Some(sites),
            _ => None,
        })?
        .map_or_else(|| bail!("the server is no longer the leader"), |sites| Ok(*sites))
    }

    /// Returns `None` if the server is not the leader, if its release does not have this query, or if this host's key may not
    /// monitor the cluster.
    pub fn space(&mut self) -> Result<Option<SpaceReport>> {
        if !self.features.contains(SPACE_MESSAGES) || !self.may_monitor {
            return Ok(None);
        }
        self.call(Msg::Health(HealthMsg::QuerySpace), |reply| match reply {
            Msg::Health(HealthMsg::Space(space)) => Some(space.map(|space| *space)),
            _ => None,
        })
    }

    /// Returns `None` if the server's release does not have this query, or if this host's key may not monitor the cluster.
    pub(crate) fn failover(&mut self) -> Result<Option<FailoverReport>> {
        if !self.features.contains(FAILOVER_MESSAGES) || !self.may_monitor {
            return Ok(None);
        }
        self.call(Msg::Health(HealthMsg::QueryFailover), |reply| match reply {
            Msg::Health(HealthMsg::Failover(report)) => Some(Some(*report)),
            _ => None,
        })
    }

    fn records(&mut self) -> Result<Option<AdminRecords>> {
        self.call(Msg::Health(HealthMsg::QueryRecords), |reply| match reply {
            Msg::Health(HealthMsg::Records(records)) => Some(records.map(|records| *records)),
            _ => None,
        })
    }

    fn risks(&mut self) -> Result<Option<Risks>> {
        self.call(Msg::Health(HealthMsg::QueryRisks), |reply| match reply {
            Msg::Health(HealthMsg::Risks(risks)) => Some(risks.map(|risks| *risks)),
            _ => None,
        })
    }

    /// Returns all of the leader's jobs, or `None` if the server is not the leader. The list is empty if the server's release
    /// does not have this query, or if this host's key may not monitor the cluster.
    pub fn jobs(&mut self) -> Result<Option<Vec<wire::jobs::JobSummary>>> {
        if !self.features.contains(Features::JOB_LIST) || !self.may_monitor {
            return Ok(Some(Vec::new()));
        }
        self.call(Msg::Health(HealthMsg::QueryJobs), |reply| match reply {
            Msg::Health(HealthMsg::Jobs(jobs)) => Some(jobs),
            _ => None,
        })
    }

    pub fn release(&self) -> wire::hello::Release {
        self.features.release()
    }

    pub fn keeps_guest_reserve(&self) -> bool {
        self.features.contains(SPACE_MESSAGES)
    }

    pub fn serves_admin_requests(&self) -> bool {
        self.features.contains(Features::ADMIN)
    }

    pub fn serves_volumes(&self) -> bool {
        self.features.contains(Features::VOLUMES)
    }

    pub fn serves_nodes(&self) -> bool {
        self.features.contains(Features::COORDINATION)
    }

    pub(crate) fn serves_partial_fences(&self) -> bool {
        self.features.contains(wire::coordination::query::PARTIAL_FENCES)
    }

    pub fn serves_encoding(&self) -> bool {
        self.features.contains(Features::ERASURE_CODING)
    }

    pub fn serves_deleted_volumes(&self) -> bool {
        self.features.contains(wire::volume::deleted::UNDELETE)
    }

    pub fn serves_backups(&self) -> bool {
        self.features.contains(wire::volume::backups::BACKUPS)
    }

    pub fn serves_mirrors(&self) -> bool {
        self.features.contains(wire::volume::mirrors::MIRRORS)
    }

    pub fn serves_audit_log(&self) -> bool {
        self.features.contains(wire::volume::status::AUDIT_LOG)
    }

    pub fn serves_volume_status(&self) -> bool {
        self.features.contains(wire::volume::status::VOLUME_STATUS)
    }

    pub fn serves_bases(&self) -> bool {
        self.features.contains(Features::BASES)
    }

    pub(crate) fn serves_holders(&self) -> bool {
        self.features.contains(wire::holders::HOLDER_MESSAGES)
    }

    pub fn serves_waiting_chunks(&self) -> bool {
        self.features.contains(wire::power_loss::POWER_LOSS)
    }

    pub fn serves_tokens(&self) -> bool {
        self.features.contains(Features::ACCESS)
    }

    pub fn serves_pings(&self) -> bool {
        self.features.contains(Features::WITNESSES)
    }

    pub fn serves_ha(&self) -> bool {
        self.features.contains(Features::HA)
    }

    /// Sends a message about the HA store, and waits for its reply. It needs a server key.
    pub fn query_ha(&mut self, query: HaMsg) -> Result<HaMsg> {
        self.call(query.into(), |reply| if let Msg::Ha(reply) = reply { Some(*reply) } else { None })
    }

    /// Returns the HA store without what has not changed since `after`, or `None` if the server is not the leader.
    pub fn read_ha(&mut self, after: Revision) -> Result<Option<Update>> {
        Ok(if let HaMsg::Update(update) = self.query_ha(HaMsg::Read { after })? { Some(update) } else { None })
    }

    /// Sends a query about nodes, groups or locks. Returns `None` if the server is not the leader.
    pub fn query_nodes(&mut self, query: Query) -> Result<Option<Answer>> {
        if !self.features.contains(query.required_features()) {
            return Ok(Some(Answer::Refused("the metadata leader runs an older release; upgrade it".into())));
        }
        self.call(CoordinationMsg::Query(query).into(), |reply| match reply {
            Msg::Coordination(reply) => {
                Some(if let CoordinationMsg::Answer(answer) = *reply { Some(answer) } else { None })
            }
            _ => None,
        })
    }

    /// Sends a query about volumes and waits for its reply.
    pub fn query_volumes(&mut self, query: VolumeMsg) -> Result<VolumeMsg> {
        self.call(query.into(), |reply| if let Msg::Volume(reply) = reply { Some(*reply) } else { None })
    }

    /// Lists all volumes. Fails if the server is no longer the leader.
    pub fn volumes(&mut self) -> Result<Vec<VolumeSummary>> {
        let (mut all, mut position) = (Vec::new(), Some(Vec::new()));
        while let Some(after) = position {
            let VolumeMsg::Volumes { volumes, next } = self.query_volumes(VolumeMsg::List { after })? else {
                bail!("the metadata leader has changed; try again");
            };
            all.extend(volumes);
            position = next;
        }
        let mut attachments = self.attachments()?;
        all.iter_mut().for_each(|volume| volume.attachment = attachments.remove(&volume.ino).unwrap_or_default());
        let mut keys = self.encryption_keys()?;
        all.iter_mut().for_each(|volume| volume.encryption_key = keys.remove(&volume.ino));
        Ok(all)
    }

    pub fn serves_encryption(&self) -> bool {
        self.features.contains(Features::ENCRYPTION)
    }

    pub(crate) fn encryption_keys(&mut self) -> Result<BTreeMap<InodeId, String>> {
        self.encryption_keys_until(|_| false)
    }

    /// Lists the keys of the encrypted volumes, page by page, until it has enough.
    pub fn encryption_keys_until(
        &mut self,
        is_enough: impl Fn(&BTreeMap<InodeId, String>) -> bool,
    ) -> Result<BTreeMap<InodeId, String>> {
        let (mut all, mut position) = (BTreeMap::new(), self.serves_encryption().then(Vec::new));
        while let Some(after) = position {
            let VolumeMsg::Encrypted { volumes, next } = self.query_volumes(VolumeMsg::ListEncrypted { after })? else {
                bail!("the metadata leader has changed; try again");
            };
            all.extend(volumes);
            position = next.filter(|_| !is_enough(&all));
        }
        Ok(all)
    }

    fn attachments(&mut self) -> Result<BTreeMap<InodeId, Attachment>> {
        let mut all = BTreeMap::new();
        while self.features.contains(Features::ATTACHMENTS) {
            let after = all.keys().next_back().copied().unwrap_or(InodeId(0));
            match self.query_volumes(VolumeMsg::ListAttachments { after })? {
                VolumeMsg::Attachments(page) if page.is_empty() => break,
                VolumeMsg::Attachments(page) => all.extend(page),
                _ => bail!("the metadata leader has changed; try again"),
            }
        }
        Ok(all)
    }

    /// Lists the volumes that interrupted commands have left incomplete. Fails if the server is no longer the leader.
    fn incomplete_volumes(&mut self) -> Result<Vec<IncompleteVolume>> {
        let (mut all, mut position) = (Vec::new(), Some(Vec::new()));
        while let Some(after) = position {
            let VolumeMsg::Incomplete { volumes, next } = self.query_volumes(VolumeMsg::ListIncomplete { after })?
            else {
                bail!("the metadata leader has changed; try again");
            };
            all.extend(volumes);
            position = next;
        }
        Ok(all)
    }

    /// Lists the files that have native snapshots or are clones. Fails if the server is no longer the leader.
    fn snapshotted(&mut self) -> Result<Vec<FileSummary>> {
        let mut all: Vec<FileSummary> = Vec::new();
        loop {
            let after = all.last().map_or(InodeId(0), |file| file.ino);
            match self.query_volumes(VolumeMsg::ListSnapshotted { after })? {
                VolumeMsg::Snapshotted(page) if page.is_empty() => return Ok(all),
                VolumeMsg::Snapshotted(page) => all.extend(page),
                _ => bail!("the metadata leader has changed; try again"),
            }
        }
    }

    pub fn serves_snapshots(&self) -> bool {
        self.features.contains(Features::VOLUME_SNAPSHOTS)
    }

    /// Returns `None` if the server is not the leader.
    pub fn query_stores(&mut self, query: StoreMsg) -> Result<Option<StoreMsg>> {
        Ok(if let VolumeMsg::Store(reply) = self.query_volumes(VolumeMsg::Store(query))? { Some(reply) } else { None })
    }

    /// Lists all snapshot stores. Fails if the server is no longer the leader.
    pub fn stores(&mut self) -> Result<Vec<StoreSummary>> {
        let mut all: Vec<StoreSummary> = Vec::new();
        while self.serves_snapshots() {
            let after = all.last().map(|store| store.name.clone()).unwrap_or_default();
            match self.query_stores(StoreMsg::List { after })? {
                Some(StoreMsg::Stores(page)) if page.is_empty() => break,
                Some(StoreMsg::Stores(page)) => all.extend(page),
                _ => bail!("the metadata leader has changed; try again"),
            }
        }
        Ok(all)
    }

    /// Sends an administrative request and waits for its reply.
    pub fn request(&mut self, request: Request) -> Result<Reply> {
        self.call(AdminMsg::Request(request).into(), |reply| match reply {
            Msg::Admin(m) => match *m {
                AdminMsg::Reply(reply) => Some(reply),
                _ => None,
            },
            _ => None,
        })
    }

    /// Sends a message and waits for one that `parse` accepts.
    pub fn call<R>(&mut self, query: Msg, parse: impl Fn(Msg) -> Option<R>) -> Result<R> {
        self.line.send(&query)?;
        // Messages about keys may arrive before the reply.
        for _ in 0..8 {
            if let Some(reply) = parse(self.line.receive()?) {
                return Ok(reply);
            }
        }
        bail!("the server sent unexpected messages instead of a reply")
    }
}

/// Polls one cluster.
pub struct Monitor {
    at: ClusterSpec,
    cluster: Option<ClusterId>,
    /// Peer addresses of the metadata servers.
    addresses: Vec<SocketAddr>,
    address_book: AddressBook,
    leader: Option<Connection>,
    /// A background search for the cluster by name, which runs while no known address responds.
    search: Option<Receiver<Result<ClusterInfo>>>,
    disks: disks::Cache,
    unserved_shares: unserved_shares::Cache,
}

impl Monitor {
    /// Finds the cluster, retrying for up to `timeout`.
    pub fn open(at: &ClusterSpec, timeout: Duration) -> Result<Monitor> {
        Ok(Monitor::of(at, &locate(at, timeout)?))
    }

    /// Like [`Self::open`], but succeeds even if all of the cluster's servers are down.
    pub fn open_even_if_down(at: &ClusterSpec) -> Result<Monitor> {
        match Monitor::open(at, Duration::ZERO) {
            Err(e) if find::is_down(&e) => {
                let known = known::read(at.name()?).filter(|_| at.bootstrap.is_empty());
                let addresses = match at.bootstrap[..] {
                    [] => find::local_addresses(at.name()?, &at.methods, known.iter().flat_map(|k| k.mds.clone())),
                    _ => parse_bootstrap(&at.current_bootstrap())?,
                };
                let (cluster, address_book) = known.map(|k| (Some(k.id), k.address_book)).unwrap_or_default();
                Ok(Monitor {
                    at: at.clone(),
                    cluster,
                    addresses,
                    address_book,
                    leader: None,
                    search: None,
                    disks: Default::default(),
                    unserved_shares: Default::default(),
                })
            }
            opened => opened,
        }
    }

    /// Creates a monitor for a cluster that has already been found.
    pub fn of(at: &ClusterSpec, group: &ClusterInfo) -> Monitor {
        let addresses = group.peer_addresses().into_iter().map(|(_, address)| address).collect();
        let address_book = group.address_book.clone();
        Monitor {
            at: at.clone(),
            cluster: Some(group.cluster),
            addresses,
            address_book,
            leader: None,
            search: None,
            disks: Default::default(),
            unserved_shares: Default::default(),
        }
    }

    /// Returns the current state. Fails with [`Unreachable`] if no metadata server responds.
    pub fn poll(&mut self) -> Result<Snapshot> {
        if !self.leader.as_ref().is_some_and(|leader| leader.may_monitor) {
            check_monitor(self.at.name()?)?;
        }
        self.poll_servers()
    }

    /// Like [`Self::poll`], but with a key that may not monitor the cluster it succeeds, and reports only the servers.
    pub fn poll_servers(&mut self) -> Result<Snapshot> {
        let from_leader = self.leader.as_mut().and_then(|c| c.query().ok()).filter(|s| s.report.current);
        let mut snapshot = match from_leader {
            Some(snapshot) => snapshot,
            None => {
                self.leader = None;
                self.adopt_search_result();
                self.query_all().inspect_err(|_| self.start_search())?
            }
        };
        snapshot.time = host::clock::wall_base().saturating_add_unsigned(host::clock::now().0);
        if let Some(leader) = &self.leader {
            self.address_book.merge(&leader.line.address_book);
        }
        let members = snapshot.report.mds.iter().filter_map(|m| m.addr.parse().ok());
        let members: Vec<SocketAddr> = members.map(crate::cluster::peer_address).collect();
        if !members.is_empty() {
            self.addresses = members;
        }
        Ok(snapshot)
    }

    /// Returns the `address` of a server, followed by its addresses on other networks.
    pub fn addresses_of(&self, server: NodeId, address: SocketAddr) -> Vec<SocketAddr> {
        [vec![address], self.address_book.alternatives(server, address)].concat()
    }

    /// The cluster's id, if it is known.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    /// Returns the connection to the leader, if the last poll found one.
    pub fn leader(&mut self) -> Option<&mut Connection> {
        self.leader.as_mut()
    }

    /// Makes the next poll look for the leader again.
    pub fn forget_leader(&mut self) {
        self.leader = None;
    }

    /// Like [`Self::poll`], but also lists the volumes and disks and reads the HA store, and fills in the allocatable space
    /// if the leader runs a release without health reports.
    pub fn poll_with_space(&mut self) -> Result<Snapshot> {
        let mut snapshot = self.poll()?;
        if let Some(leader) = self.leader.as_mut().filter(|c| c.serves_volumes()) {
            if let Ok((volumes, stores)) = leader.volumes().and_then(|volumes| Ok((volumes, leader.stores()?))) {
                (snapshot.volumes, snapshot.stores) = (Some(volumes), stores);
            }
            // A reply that arrives after its timeout would be taken for the answer to the next query.
            self.leader.take_if(|_| snapshot.volumes.is_none());
        }
        if let Some(leader) = self.leader.as_mut().filter(|c| c.features.contains(Features::INCOMPLETE_VOLUMES)) {
            snapshot.incomplete_volumes = leader.incomplete_volumes().ok();
            self.leader.take_if(|_| snapshot.incomplete_volumes.is_none());
        }
        if let Some(leader) = self.leader.as_mut().filter(|c| c.features.contains(Features::FILE_SNAPSHOTS)) {
            snapshot.snapshotted = leader.snapshotted().ok();
            self.leader.take_if(|_| snapshot.snapshotted.is_none());
        }
        if let Some(leader) = self.leader.as_mut().filter(|c| c.serves_bases()) {
            snapshot.bases = leader.bases().ok().flatten();
            self.leader.take_if(|_| snapshot.bases.is_none());
        }
        if let Some(leader) = self.leader.as_mut().filter(|c| c.serves_deleted_volumes()) {
            snapshot.deleted_volumes = leader.deleted_volumes().ok().flatten();
            self.leader.take_if(|_| snapshot.deleted_volumes.is_none());
        }
        if let Some(leader) = self.leader.as_mut().filter(|c| c.serves_backups()) {
            snapshot.backup_schedules = leader.backup_schedules().ok().flatten();
            self.leader.take_if(|_| snapshot.backup_schedules.is_none());
        }
        if let Some(leader) = self.leader.as_mut().filter(|c| c.serves_mirrors()) {
            snapshot.mirrors = leader.mirrors(&[]).ok().flatten();
            self.leader.take_if(|_| snapshot.mirrors.is_none());
        }
        if let (Some(leader), Some(volumes)) = (self.leader.as_mut(), &snapshot.volumes) {
            let has_stripes = snapshot.encoding.as_ref().is_some_and(|status| !status.schemes.is_empty());
            let queries: [Msg; 2] = [
                VolumeMsg::ListChunks { ino: InodeId::NONE, first: 0 }.into(),
                StripeMsg::ListStripes { ino: InodeId::NONE, first: 0 }.into(),
            ];
            let name = self.at.name()?;
            if queries.iter().all(|query| keys::check_message(name, query).is_ok()) {
                let found = leader.degraded_volumes(&snapshot.report, volumes, has_stripes);
                self.leader.take_if(|_| found.is_err());
                snapshot.degraded_volumes = found.unwrap_or_default();
            }
        }
        let has_locations = snapshot.report.cs.iter().any(|cs| cs.site.location.iter().any(|name| !name.is_empty()));
        if let Some(leader) = self.leader.as_mut().filter(|c| has_locations && c.serves_encoding()) {
            let layout = leader.default_layout(self.at.name()?);
            self.leader.take_if(|_| layout.is_err());
            snapshot.default_layout = layout.ok().flatten();
        }
        // A scoped key may not ask whether a directory has changed.
        let is_scoped = keys::is_scoped(self.at.name()?);
        if let Some(leader) = self.leader.as_mut().filter(|_| !is_scoped) {
            let answer = leader.query_nodes(Query::DirectoryVersion { name: wire::volume::HOSTS_DIRECTORY.into() });
            self.leader.take_if(|_| answer.is_err());
            snapshot.has_host_records = matches!(answer, Ok(Some(Answer::Version(Some(_)))));
        }
        if let Some(leader) = self.leader.as_mut().filter(|c| c.serves_ha())
            && crate::leader::require_server_key(self.at.name()?).is_ok()
        {
            let read = leader.read_ha(Revision(0));
            self.leader.take_if(|_| read.is_err());
            snapshot.ha = read.ok().flatten().filter(|update| update.configuration.is_some());
        }
        if let Some(leader) = self.leader.as_mut().filter(|_| snapshot.ha.is_some()) {
            let answer = leader.query_nodes(Query::DirectoryVersion { name: SHARES_DIRECTORY.into() });
            self.leader.take_if(|_| answer.is_err());
            if let Ok(Some(Answer::Version(version))) = answer {
                self.unserved_shares.refresh(&self.at, version, TIMEOUT);
            }
        }
        snapshot.unserved_shares = self.unserved_shares.shares.clone();
        if is_scoped && self.leader.is_some() {
            self.disks.refresh(&self.at, Some(disks::unix_seconds() / SCOPED_DISKS_INTERVAL.as_secs()), TIMEOUT);
        } else if let Some(leader) = self.leader.as_mut() {
            let answer = leader.query_nodes(Query::DirectoryVersion { name: DISKS_DIRECTORY.into() });
            self.leader.take_if(|_| answer.is_err());
            if let Ok(Some(Answer::Version(version))) = answer {
                self.disks.refresh(&self.at, version, TIMEOUT);
            }
        }
        (snapshot.disks, snapshot.encrypted_mds) = (self.disks.records(), self.disks.encrypted_mds.clone());
        if self.leader.as_ref().is_some_and(|c| !c.features.contains(Features::HEALTH))
            && let Ok(mut link) = Link::open_for_queries(&self.at, Duration::ZERO)
            && let Ok(Some(Ok(MetaOutcome::Statfs { total, free, .. }))) =
                link.meta_with_timeout(TIMEOUT, MetaOp::Statfs)
        {
            (snapshot.health.allocatable_free, snapshot.health.allocatable_total) = (free, total);
        }
        Ok(snapshot)
    }

    /// Queries all servers concurrently and returns as soon as the leader replies.
    fn query_all(&mut self) -> Result<Snapshot> {
        let (sender, replies) = channel();
        for address in self.addresses.iter().copied() {
            let (name, cluster, sender) = (self.at.name()?.to_owned(), self.cluster, sender.clone());
            let all = self.address_book.expand_metadata_servers(vec![address]);
            std::thread::Builder::new().name("monitor".into()).spawn(move || {
                let reply = Connection::open(&name, &all, cluster).and_then(|mut c| Ok((c.query()?, c)));
                // The receiver is dropped once the leader has replied.
                let _ = sender.send((address, reply));
            })?;
        }
        drop(sender);
        let started = Instant::now();
        let deadline = started + 2 * TIMEOUT;
        let (mut followers, mut errors, mut auth_failures, mut is_revoked) = (vec![], vec![], vec![], false);
        while let Ok((address, reply)) = replies.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            match reply {
                Ok((snapshot, connection)) if snapshot.report.current => {
                    self.leader = Some(connection);
                    return Ok(snapshot);
                }
                Ok(follower) => followers.push(follower),
                Err(e) => {
                    if let Some(error) = e.downcast_ref::<ConnectionError>().filter(|error| error.is_refusal()) {
                        is_revoked |= error.is_revoked();
                        let addr = client_address(address).to_string();
                        auth_failures.push(AuthFailure { addr, reason: error.to_string() });
                    }
                    errors.push(format!("{address}: {e:#}"));
                }
            }
        }
        // The server of a host that was removed while it was down would report that the others have failed.
        ensure_as!(PermissionDenied, followers.is_empty() || !is_revoked, "{}", RejectReason::Revoked);
        let answered: Vec<MdsId> = followers.iter().map(|(s, _)| MdsId(s.report.answered_by)).collect();
        // A follower that is in contact with a leader knows the most.
        let newest = followers.into_iter().max_by_key(|(s, _)| (cut_off::follows_leader(&s.report), s.report.applied));
        let Some((mut newest, mut follower)) = newest else {
            errors.sort();
            return Err(Unreachable::new(self.at.name()?, &self.addresses, &errors.join("; ")).into());
        };
        // This is asked last, so that a leader that has just failed is no longer named.
        let failover = follower.failover().ok().flatten();
        let (via, own) = (MdsId(newest.report.answered_by), crate::location::of_this_host());
        let cut_off = failover.as_ref().and_then(|report| CutOff::find(report, via, &answered, own, started.elapsed()));
        // What counts is which servers this host reaches.
        for mds in &mut newest.report.mds {
            (mds.alive, mds.leader) = (answered.contains(&mds.id), false);
        }
        auth_failures.sort_by(|a, b| a.addr.cmp(&b.addr));
        Ok(Snapshot { auth_failures, failover, cut_off, ..newest })
    }

    fn start_search(&mut self) {
        if self.search.is_none() {
            let (at, (sender, result)) = (self.at.clone(), channel());
            let search = move || drop(sender.send(locate(&at, Duration::ZERO)));
            self.search = std::thread::Builder::new().name("search".into()).spawn(search).ok().map(|_| result);
        }
    }

    fn adopt_search_result(&mut self) {
        match self.search.as_ref().map(Receiver::try_recv) {
            Some(Ok(Ok(group))) => *self = Monitor::of(&self.at, &group),
            Some(Err(TryRecvError::Empty)) => {}
            _ => self.search = None,
        }
    }
}

fn locate(at: &ClusterSpec, timeout: Duration) -> Result<ClusterInfo> {
    let name = at.name()?;
    let group = find::find(at, ProbeIdentity::with_key(keys::client_id(name)?), timeout)?;
    if group.needs_auth {
        return Err(keys::missing_key_error(name));
    }
    known::remember(name, group.cluster, &group.mds);
    Ok(group)
}
