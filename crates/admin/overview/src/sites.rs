//! Presents the sites, and whether the cluster would survive the loss of each.

use crate::advice::{Advice, quote};
use crate::paths::{REPAIR_PATHS, describe_obstacle};
use crate::step::{Remedy, Step};
use crate::warning::Part;
use crate::{Verdict, Warning};
use serde_json::{Value, json};
use session::monitor::Snapshot;
use std::collections::BTreeSet;
use terminal::prometheus::{Metrics, label};
use terminal::table::{Cell, Table};
use terminal::{escape, units};
use types::plural::count;
use types::{Layout, MdsId, NodeId};
use warning_codes::WarningCode;
use wire::failover::{FailoverReport, Obstacle, Preference};
use wire::sites::{SiteReport, SitesReport};
use wire::status::{ClusterReport, CsReport, CsState};

const COLUMNS: &[&str] = &["SITE", "STATE", "HOSTS", "METADATA", "USED", "CAPACITY", "LOSS"];

/// Returns a site that cannot replace the replicas of a server that is down, if no third site can do it either. A chunk whose
/// only replica in that site is there cannot be written.
pub(crate) fn full_site_with_outage<'a>(cluster: &ClusterReport, report: &'a SitesReport) -> Option<&'a SiteReport> {
    let any_server = |site: &SiteReport, matches: fn(&CsReport) -> bool| {
        cluster.cs.iter().any(|cs| site.cs.contains(&cs.id) && matches(cs))
    };
    let in_use = Vec::from_iter(report.sites.iter().filter(|site| !site.is_lost && any_server(site, |cs| cs.alive)));
    let has_space = |site: &SiteReport| any_server(site, |cs| cs.alive && cs.free > 0);
    if in_use.len() < 2 || in_use.iter().filter(|site| has_space(site)).count() > 1 {
        return None;
    }
    in_use.into_iter().find(|site| !has_space(site) && any_server(site, |cs| !cs.alive && cs.copies > 0))
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Up,
    /// Its servers run, but writes do not wait for it yet, or it lacks recent ones.
    CatchingUp,
    Down,
}

impl State {
    fn name(self) -> &'static str {
        match self {
            State::Up => "up",
            State::CatchingUp => "catching-up",
            State::Down => "down",
        }
    }
}

/// A reason why the cluster depends on a site.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Dependency {
    SoleChunks(u64),
    UnreplicatedChunks(u64),
    BlockedChunks(u64),
    Stripes(u64),
    NewChunks(Layout),
    /// Writes do not wait for any other site.
    NewWrites,
    Quorum,
    Paths(Obstacle),
}

impl Dependency {
    fn describe(self) -> String {
        match self {
            Dependency::SoleChunks(n) => format!("it has the only current replicas of {}", count(n, "chunk")),
            Dependency::UnreplicatedChunks(n) => {
                format!("it holds {} of files with one replica, for which a failover can wait too", count(n, "chunk"))
            }
            Dependency::BlockedChunks(n) => format!("I/O to {} would wait for new replicas", count(n, "chunk")),
            Dependency::Stripes(n) => format!("{} would be unreadable", count(n, "erasure-coded stripe")),
            Dependency::NewChunks(Layout { norm, min, .. }) => {
                format!("files with replicas={norm}:{min} get too few replicas elsewhere")
            }
            Dependency::NewWrites => "writes do not wait for another site".into(),
            Dependency::Quorum => "the other metadata servers are no quorum".into(),
            Dependency::Paths(obstacle) => describe_obstacle(obstacle).into(),
        }
    }
}

/// Whether the cluster would survive the loss of a site.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Survival {
    Yes,
    No(Vec<Dependency>),
    Unknown(&'static str),
}

impl Survival {
    fn answer(&self) -> Option<bool> {
        (!matches!(self, Survival::Unknown(_))).then_some(*self == Survival::Yes)
    }

    fn describe(&self) -> String {
        match self {
            Survival::Yes => "survived".into(),
            Survival::No(reasons) => format!(
                "NOT survived: {}",
                Vec::from_iter(reasons.iter().map(|reason| reason.describe())).join(", and ")
            ),
            Survival::Unknown(why) => format!("not assessed: {why}"),
        }
    }
}

/// What the REST API shows of a site.
pub struct Summary<'a> {
    pub name: &'a str,
    pub state: &'static str,
    pub is_cut_off: bool,
    pub hosts: Vec<&'a str>,
    pub used: u64,
    pub capacity: u64,
    /// `None` if that has not been assessed.
    pub is_loss_survived: Option<bool>,
    pub loss: String,
    pub is_preferred: bool,
    pub has_leader: bool,
}

#[derive(Clone, Copy)]
pub struct Sites<'a> {
    cluster: &'a ClusterReport,
    report: &'a SitesReport,
    /// `None` if the leader's release does not know the paths.
    failover: Option<&'a FailoverReport>,
}

impl<'a> Sites<'a> {
    pub fn of(snapshot: &'a Snapshot) -> Sites<'a> {
        Sites { cluster: &snapshot.report, report: &snapshot.sites, failover: snapshot.failover.as_ref() }
    }

    pub fn preference(self) -> Option<&'a Preference> {
        self.failover?.preference.as_ref()
    }

    fn is_preferred(self, site: &'a SiteReport) -> bool {
        self.preference().is_some_and(|preference| preference.site == site.name)
    }

    fn has_leader(self, site: &'a SiteReport) -> bool {
        self.cluster.mds.iter().any(|server| server.leader && site.mds.contains(&server.id))
    }

    /// Whether the site has fallen behind, and runs without a link to another site.
    fn is_cut_off(self, site: &'a SiteReport) -> bool {
        let links = self.failover.into_iter().flat_map(|report| &report.links_down);
        let mut between_sites = links.filter(|link| link.ends.iter().all(|end| end.site().is_some()));
        site.behind_since.is_some() && between_sites.any(|link| link.ends.iter().any(|end| end.room() == site.name))
    }

    fn servers(self, site: &'a SiteReport) -> impl Iterator<Item = &'a CsReport> {
        self.cluster.cs.iter().filter(|cs| site.cs.contains(&cs.id))
    }

    fn hosts(self, site: &'a SiteReport) -> Vec<&'a str> {
        BTreeSet::from_iter(self.servers(site).map(|cs| cs.host.as_str())).into_iter().collect()
    }

    /// Returns the allocated bytes and the capacity.
    fn space(self, site: &'a SiteReport) -> [u64; 2] {
        [self.servers(site).map(|cs| cs.allocated).sum(), self.servers(site).map(|cs| cs.capacity).sum()]
    }

    fn others_with_disks(self, site: &'a SiteReport) -> impl Iterator<Item = &'a SiteReport> {
        self.report.sites.iter().filter(|other| other.name != site.name && !other.cs.is_empty())
    }

    fn is_running(self, mds: MdsId) -> bool {
        self.cluster.mds.iter().any(|server| server.id == mds && server.alive)
    }

    fn state(self, site: &'a SiteReport) -> State {
        match &site.cs[..] {
            [] if site.mds.iter().any(|mds| self.is_running(*mds)) => State::Up,
            [] => State::Down,
            _ if site.is_lost => State::Down,
            _ if site.behind_since.is_some() => State::CatchingUp,
            _ => State::Up,
        }
    }

    fn survival(self, site: &'a SiteReport) -> Survival {
        let counted = |n, dependency: fn(u64) -> Dependency| (n > 0).then(|| dependency(n));
        let is_alone = !site.cs.is_empty() && !site.is_lost && self.others_with_disks(site).all(|other| other.is_down);
        let replicas = counted(site.sole_chunks, Dependency::SoleChunks)
            .or(is_alone.then_some(Dependency::NewWrites))
            .or(counted(site.unreplicated_chunks, Dependency::UnreplicatedChunks))
            .or(counted(site.blocked_chunks, Dependency::BlockedChunks))
            .or(site.dependent_layout.map(Dependency::NewChunks));
        let obstacle = self.failover.and_then(|report| report.obstacle_without(&site.cs, &site.mds));
        let metadata = obstacle.map(Dependency::Paths).or(site.metadata.map(|_| Dependency::Quorum));
        let all = [replicas, counted(site.dependent_stripes, Dependency::Stripes), metadata];
        let dependencies = Vec::from_iter(all.into_iter().flatten());
        if !dependencies.is_empty() {
            Survival::No(dependencies)
        } else if self.report.counted.is_none() {
            Survival::Unknown("the replicas are being counted")
        } else if let Some(why) = crate::risks::obstacle(self.cluster, self.report) {
            Survival::Unknown(why)
        } else if !self.report.unassigned.is_empty() {
            Survival::Unknown("some servers are in no site")
        } else if self.cluster.cs.iter().any(|cs| cs.alive && cs.unclean > 0 && !site.cs.contains(&cs.id)) {
            Survival::Unknown("replicas in another site are being checked")
        } else if self.has_leader(site) && self.failover.is_some_and(|report| !report.is_complete) {
            Survival::Unknown("some paths that a new leader would need have not been checked")
        } else {
            Survival::Yes
        }
    }

    /// Whether `status` says that the loss of this site is survived.
    pub fn is_survived(self, site: &'a SiteReport) -> bool {
        self.survival(site) == Survival::Yes
    }

    /// The `site` lines of `status`.
    pub fn lines(self) -> Vec<String> {
        let line = |site| {
            let state = match (self.state(site), site.behind_since) {
                (_, Some(since)) if self.is_cut_off(site) => format!("cut off since {} UTC", units::time(since)),
                (State::Down, Some(since)) => format!("down since {} UTC", units::time(since)),
                (state, _) => state.name().replace('-', " "),
            };
            format!("{} is {state}; its loss is {}", escape::text(&site.name), self.survival(site).describe())
        };
        self.report.sites.iter().map(line).collect()
    }

    /// The `witness` lines of `status`.
    pub fn witness_lines(self) -> Vec<String> {
        let witnesses = self.cluster.mds.iter().filter(|server| self.report.witnesses.contains(&server.id));
        witnesses.map(|server| format!("metadata server {} ({})", server.id, crate::hosts::mds_state(server))).collect()
    }

    /// Returns `None` if the cluster has no sites.
    pub fn table(self) -> Option<Table> {
        let list = |items: Vec<String>| Cell::text(if items.is_empty() { "-".into() } else { items.join(", ") });
        let row = |site: &'a SiteReport| {
            let [used, capacity] = self.space(site).map(|n| Cell::number(units::bytes(n), n as f64));
            vec![
                Cell::text(&site.name),
                Cell::text(if self.is_cut_off(site) { "cut-off" } else { self.state(site).name() }),
                list(self.hosts(site).into_iter().map(Into::into).collect()),
                list(site.mds.iter().map(ToString::to_string).collect()),
                used,
                capacity,
                Cell::text(self.survival(site).describe()),
            ]
        };
        self.report.is_enabled.then(|| Table { columns: COLUMNS, rows: self.report.sites.iter().map(row).collect() })
    }

    /// They are in the order of [`Self::to_json`].
    pub fn summaries(self) -> Vec<Summary<'a>> {
        let summarize = |site: &'a SiteReport| {
            let survival = self.survival(site);
            let [used, capacity] = self.space(site);
            Summary {
                name: &site.name,
                state: self.state(site).name(),
                is_cut_off: self.is_cut_off(site),
                hosts: self.hosts(site),
                used,
                capacity,
                is_loss_survived: survival.answer(),
                loss: survival.describe(),
                is_preferred: self.is_preferred(site),
                has_leader: self.has_leader(site),
            }
        };
        self.report.sites.iter().map(summarize).collect()
    }

    /// The released output of `site list --json`, and the value of `sites` in `status --json`.
    pub fn to_json(self) -> Value {
        let site = |site: &'a SiteReport| {
            let (survival, [used, capacity]) = (self.survival(site), self.space(site));
            json!({
                "name": site.name, "state": self.state(site).name(), "hosts": self.hosts(site),
                "declared_down": site.is_down, "behind_since": site.behind_since.map(|nanos| nanos / 1_000_000_000),
                "chunk_servers": site.cs, "metadata_servers": site.mds, "used": used, "capacity": capacity,
                "loss_survived": survival.answer(), "loss": survival.describe(), "sole_chunks": site.sole_chunks,
                "blocked_chunks": site.blocked_chunks, "dependent_stripes": site.dependent_stripes,
                "unreplicated_chunks": site.unreplicated_chunks, "cut_off": self.is_cut_off(site),
                "preferred": self.is_preferred(site), "has_leader": self.has_leader(site),
            })
        };
        let preferred = |preference: &Preference| {
            let description = crate::preference::describe(preference);
            json!({ "site": preference.site, "state": preference.state, "description": description })
        };
        json!({
            "preferred": self.preference().map(preferred),
            "enabled": self.report.is_enabled, "sites": self.report.sites.iter().map(site).collect::<Value>(),
            "witnesses": self.report.witnesses, "counted_seconds_ago": self.report.counted,
        })
    }

    pub(crate) fn add_metrics(self, m: &mut Metrics) {
        let each = |value: &dyn Fn(&'a SiteReport) -> Option<f64>| {
            Vec::from_iter(self.report.sites.iter().filter_map(|site| Some((label("site", &site.name), value(site)?))))
        };
        m.gauge(
            "site_up",
            "0 if no chunk server of the site works.",
            each(&|site| Some((self.state(site) != State::Down).into())),
        );
        m.gauge(
            "site_loss_survived",
            "1 if the cluster would survive the loss of the site. Absent while that is unknown.",
            each(&|site| self.survival(site).answer().map(f64::from)),
        );
        m.gauge("site_preferred", "1 for the preferred site.", each(&|site| Some(self.is_preferred(site).into())));
        m.gauge(
            "site_has_leader",
            "1 for the site of the metadata leader, which continues if only the link between the sites fails.",
            each(&|site| Some(self.has_leader(site).into())),
        );
        m.gauge(
            "site_sole_chunks",
            "Chunks whose current replicas are all in the site.",
            each(&|site| self.report.counted.map(|_| site.sole_chunks as f64)),
        );
    }

    fn remedy(self, advice: Advice, site: &'a SiteReport, dependency: Dependency) -> Remedy {
        let token = advice.command("token create");
        let others = self.others_with_disks(site).count();
        let text = match (dependency, site.dependent_layout) {
            _ if others == 0 => format!("Run {token}, and let hosts in a second site join with --site NAME"),
            (Dependency::Paths(_), _) => REPAIR_PATHS.into(),
            (Dependency::Quorum, _) if self.report.sites.len() + self.report.witnesses.len() < 3 => {
                format!("Run {token}, and let a host outside both sites join with --witness")
            }
            (Dependency::Quorum, _) => format!(
                "Each site must have less than half of the voting metadata servers; see {}",
                advice.command("host list")
            ),
            (Dependency::Stripes(_), _) => {
                "Use replicas for these files, or a scheme with as many parity shards as one site holds".into()
            }
            (Dependency::UnreplicatedChunks(_) | Dependency::NewChunks(_), _)
            | (Dependency::BlockedChunks(_), Some(_)) => return self.remedy_for_layout(advice, site),
            _ => return self.remedy_for_chunks(advice, site),
        };
        text.into()
    }

    /// Counts the hosts that keep their disks.
    fn hosts_in_service(self, site: &'a SiteReport) -> usize {
        let staying = self.servers(site).filter(|cs| cs.state != CsState::Releasing);
        BTreeSet::from_iter(staying.map(|cs| &cs.host)).len()
    }

    fn add_host(advice: Advice, site: &SiteReport) -> Remedy {
        let text =
            format!("Run {}, and let a host join with --site {}", advice.command("token create"), quote(&site.name));
        Remedy::new(Step::AddHost { site: Some(site.name.clone()) }, text)
    }

    /// It never lowers the replicas, or their minimum.
    fn remedy_for_layout(self, advice: Advice, site: &'a SiteReport) -> Remedy {
        let (norm, min) = site.dependent_layout.map_or((1, 1), |layout| (layout.norm, layout.min));
        let small = self.report.sites.iter().find(|site| !site.cs.is_empty() && self.hosts_in_service(site) < 2);
        let (enough, minimum) = match (self.others_with_disks(site).count(), small) {
            (2.., _) => (3, 2),
            (_, None) => (4, 2),
            (_, Some(_)) if min == 1 => (2, 1),
            (_, Some(small)) => return Self::add_host(advice, small),
        };
        let replicas = (norm.max(enough), min.max(minimum));
        if replicas == (norm, min) {
            return self.remedy_for_chunks(advice, site);
        }
        let step = Step::SetReplicas(replicas);
        let text = format!("Run {} on the files that matter", advice.run(&step));
        Remedy::new(step, text)
    }

    /// The other sites lack their share of the replicas, or have it on too few hosts.
    fn remedy_for_chunks(self, advice: Advice, site: &'a SiteReport) -> Remedy {
        let free = |site: &&'a SiteReport| self.servers(site).map(|cs| cs.free).sum::<u64>();
        match self.others_with_disks(site).min_by_key(free) {
            Some(other) if !advice.is_copying() && !other.is_down => {
                let Remedy { text, step } = Self::add_host(advice, other);
                Remedy { text: format!("{text}, or add disks there"), step }
            }
            _ => Remedy::new(Step::Wait, format!("Wait for the copying that {} shows", advice.command("jobs"))),
        }
    }

    pub(crate) fn evaluate(self, advice: Advice, verdict: &mut Verdict) {
        if let Some(site) = full_site_with_outage(self.cluster, self.report) {
            let name = escape::text(&site.name);
            verdict.limit(&format!(
                "writes can wait if their only replica in site {name} is on a server that is down, because that site is full"
            ));
        }
        let silent =
            self.cluster.mds.iter().filter(|server| !server.alive).map(|server| Part::MetadataServer(server.id));
        let of_lost_sites =
            self.report.sites.iter().filter(|site| site.is_lost).flat_map(|site| site.cs.iter().copied());
        for site in &self.report.sites {
            let name = escape::text(&site.name);
            if site.sole_chunks > 0 && self.others_with_disks(site).next().is_some() {
                verdict.safe.add_detail(&format!(
                    "only site {name} has current replicas of {}",
                    count(site.sole_chunks, "chunk")
                ));
            }
            // If its hosts respond, the warnings about their disks say more.
            let down_hosts = crate::hosts::down_hosts(advice.snapshot);
            if site.is_lost
                && self.servers(site).all(|cs| down_hosts.iter().any(|host| host.cs.iter().any(|own| own.id == cs.id)))
            {
                let remedy = "Check its power and its link. It catches up by itself when it returns. If it is lost for good, let \
                              new hosts join it, and then remove the old ones";
                let state = if self.is_cut_off(site) { "declared down" } else { "down" };
                let warning = Warning::new(WarningCode::SiteDown, format!("site {name} is {state}"))
                    .with_subject(&name)
                    .advise(remedy)
                    .with_step(Step::StartSite(site.name.clone()));
                verdict.warn(
                    warning
                        .about_servers(site.cs.iter().copied())
                        .about(site.mds.iter().copied().map(Part::MetadataServer)),
                );
            }
            let Survival::No(dependencies) = self.survival(site) else { continue };
            for dependency in dependencies {
                let finding = format!("the cluster depends on site {name}: {}", dependency.describe());
                let warning = Warning::new(WarningCode::SiteAtRisk, finding)
                    .with_subject(&name)
                    .with_remedy(self.remedy(advice, site, dependency));
                verdict.warn(match dependency {
                    // The metadata server of a lost site moves to another site, and moves back when its own returns.
                    Dependency::Quorum => warning.about(silent.clone()).about_servers(of_lost_sites.clone()),
                    Dependency::Paths(_) => warning.about([Part::Paths]),
                    // No copying can end this while the other site is cut off.
                    _ if self.others_with_disks(site).any(|other| self.is_cut_off(other)) => {
                        warning.about([Part::Paths])
                    }
                    _ => warning.about_servers(advice.unavailable_servers()),
                });
            }
        }
        self.warn_of_unassigned(advice, verdict);
        self.preference().into_iter().for_each(|preference| crate::preference::evaluate(advice, preference, verdict));
    }

    fn warn_of_unassigned(self, advice: Advice, verdict: &mut Verdict) {
        let is_unassigned = |server| self.report.unassigned.contains(&server);
        let mut hosts = crate::hosts::hosts_of(advice.snapshot);
        hosts.retain(|host| {
            host.cs
                .iter()
                .map(|cs| NodeId::Cs(cs.id))
                .chain(host.mds.iter().map(|mds| NodeId::Mds(mds.id)))
                .any(is_unassigned)
        });
        for host in hosts {
            let (name, effect) =
                (escape::text(&host.name), if host.cs.is_empty() { "" } else { ", so its disks get no new replicas" });
            let remedy = format!("Run {} on {name}", advice.command("site set NAME"));
            verdict.warn(
                Warning::new(WarningCode::NoSite, format!("host {name} is in no site{effect}"))
                    .with_subject(&name)
                    .advise(remedy),
            );
        }
    }
}
