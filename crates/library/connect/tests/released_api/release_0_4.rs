//! What release 0.4 has added.

mod clusters {
    use anyhow::Result;
    use connect::error::{ErrorKind, HasSnapshots, OrError};
    use connect::find::DiscoveryMethod;
    use connect::keys::{check_directories, use_file};
    use connect::observer::Observer;
    use connect::probe::{ClusterInfo, PATIENT_TIMEOUT, ProbeIdentity, probe_all_within};
    use connect::service_user::Account;
    use std::net::SocketAddr;
    use std::path::Path;
    use std::sync::mpsc::Receiver;
    use std::time::Duration;

    type Probed = Receiver<(SocketAddr, Result<ClusterInfo>)>;

    const _: fn() -> String = connect::system_host_name;
    const _: fn(String) -> HasSnapshots = HasSnapshots;
    const _: fn(Option<u8>, ErrorKind) -> Result<u8> = |value, kind| value.or_error(kind, || "message");
    const _: &[DiscoveryMethod] = &DiscoveryMethod::ALL;
    const _: fn(&str) -> Result<()> = check_directories;
    const _: fn(&Path) = use_file;
    const _: fn(&dyn Observer) -> Result<()> = |observer| observer.check_cancelled();
    const _: Duration = PATIENT_TIMEOUT;
    const _: fn(&str, &[SocketAddr], ProbeIdentity, Duration) -> Probed = probe_all_within;
    const _: Account = Account::ROOT;
}

mod link {
    use anyhow::Result;
    use client::{ClientAnswer, ClientError};
    use connect::cluster::ClusterSpec;
    use connect::link::Link;
    use std::time::Duration;

    const _: fn(Link, bool) -> Link = Link::with_local;
    const _: fn(&ClusterSpec, Duration) -> Result<Link> = Link::open_for_files;
    const _: fn(&mut Link) -> Result<()> = Link::check_session;
    fn _take_other_results(link: &mut Link) -> Vec<(u64, Result<ClientAnswer, ClientError>)> {
        link.take_other_results().collect()
    }
}

mod queries {
    use anyhow::Result;
    use connect::leader::Leader;
    use connect::monitor::{Connection, Snapshot};
    use connect::quorum::{AuthFailure, Member, NoQuorum, Step};
    use std::collections::BTreeMap;
    use types::{CsId, InodeId, Layout};
    use wire::bases::BaseSummary;
    use wire::jobs::JobSummary;
    use wire::sites::SitesReport;
    use wire::status::EventReport;
    use wire::volume::backups::ScheduleListing;
    use wire::volume::deleted::DeletedSummary;
    use wire::volume::mirrors::MirrorListing;
    use wire::volume::status::{Holdings, VolumeLoad, VolumeStatus};

    type ByInode<T> = BTreeMap<InodeId, T>;
    type Loads = Vec<(InodeId, Option<VolumeLoad>)>;
    type Placement = (u32, BTreeMap<CsId, Holdings>);

    const _: fn(&mut Leader) -> Result<Option<Vec<BaseSummary>>> = Leader::bases;
    const _: fn(&mut Leader) -> Result<Vec<DeletedSummary>> = Leader::deleted_volumes;
    const _: fn(&mut Leader) -> Result<ByInode<String>> = Leader::deleted_volume_names;
    const _: fn(&mut Leader) -> Result<MirrorListing> = Leader::mirrors;
    const _: fn(&mut Leader) -> Result<MirrorListing> = Leader::mirror_summary;
    const _: fn(&mut Leader) -> Result<ScheduleListing> = Leader::backup_schedules;

    const _: fn(&mut Connection) -> Result<Option<Vec<DeletedSummary>>> = Connection::deleted_volumes;
    const _: fn(&mut Connection) -> Result<Option<Vec<JobSummary>>> = Connection::jobs;
    const _: fn(&mut Connection, &[u8]) -> Result<Option<MirrorListing>> = Connection::mirrors;
    const _: fn(&mut Connection) -> Result<Option<ScheduleListing>> = Connection::backup_schedules;
    fn _volume_statuses(a: &mut Connection, b: &[u8], c: Option<&[u8]>) -> Result<ByInode<VolumeStatus>> {
        Connection::volume_statuses(a, b, c)
    }
    const _: fn(&mut Connection) -> Result<Loads> = Connection::volume_loads;
    const _: fn(&mut Connection, InodeId) -> Result<Placement> = Connection::volume_placement;
    const _: fn(&mut Connection, &str, u64) -> Result<Vec<EventReport>> = Connection::volume_events;
    fn _encryption_keys_until(a: &mut Connection, b: impl Fn(&ByInode<String>) -> bool) -> Result<ByInode<String>> {
        Connection::encryption_keys_until(a, b)
    }
    const _: fn(&Connection) -> bool = Connection::serves_deleted_volumes;
    const _: fn(&Connection) -> bool = Connection::serves_backups;
    const _: fn(&Connection) -> bool = Connection::serves_mirrors;
    const _: fn(&Connection) -> bool = Connection::serves_volume_status;
    const _: fn(&Connection) -> bool = Connection::serves_bases;
    const _: fn(&Connection) -> bool = Connection::serves_waiting_chunks;
    const _: fn(&Connection) -> bool = Connection::serves_pings;

    fields!(Snapshot {
        bases: Option<Vec<BaseSummary>>,
        deleted_volumes: Option<Vec<DeletedSummary>>,
        backup_schedules: Option<ScheduleListing>,
        mirrors: Option<MirrorListing>,
        sites: SitesReport,
        default_layout: Option<Layout>,
        auth_failures: Vec<AuthFailure>,
    });
    const _: fn(&Snapshot) -> bool = |snapshot| snapshot.degraded_volumes.is_partial;

    fields!(AuthFailure { addr: String, reason: String });
    fields!(Step { code: &'static str, text: String });
    fields!(NoQuorum { auth_failures: Vec<AuthFailure> });
    const _: fn(&str, &Snapshot) -> NoQuorum = NoQuorum::from_snapshot;
    const _: fn(&NoQuorum, &Member) -> bool = NoQuorum::has_auth_failure;
    const _: fn(&NoQuorum) -> Vec<Step> = NoQuorum::steps;
}

mod volumes {
    use anyhow::Result;
    use connect::link::Link;
    use connect::snapshots::rewrite::explain_marks;
    use connect::volumes::handover::Handover;
    use connect::volumes::inventory::{Inventory, Usage};
    use types::{InodeId, Layout};
    use wire::bases::BaseSummary;
    use wire::volume::Marks;
    use wire::volume::attachment::{Attachment, Writer};
    use wire::volume::deleted::DeletedSummary;

    const _: fn(&mut Inventory) -> Result<Vec<BaseSummary>> = Inventory::bases;
    const _: fn(&mut Inventory) -> Result<Vec<DeletedSummary>> = Inventory::deleted_volumes;
    const _: fn(&mut Inventory, InodeId, u64, Layout) -> Result<Usage> = Inventory::file_usage;
    const _: fn(&str, &Marks) -> Option<String> = explain_marks;
    fn _handover_of_any<'a>(a: &'a mut Link, b: &'a str) -> Result<Handover<'a>> {
        Handover::of_any(a, b)
    }
    fn _handover_dead_writer<'a>(a: &'a Handover<'_>) -> Option<&'a Writer> {
        Handover::dead_writer(a)
    }
    fn _handover_await_fences(a: &mut Handover<'_>, b: impl FnMut(&Attachment) -> Result<()>) -> Result<()> {
        Handover::await_fences(a, b)
    }
}
