//! Snapshot stores in `csnap status`, `status`, the web page and the metrics.

use crate::{Verdict, Warning};
use csnap_engine::condition::Problem;
use csnap_engine::registry::{self, Report};
use csnap_store::StoreId;
use session::monitor;
use terminal::prometheus::Metrics;
use terminal::table::{Cell, Table};
use terminal::units;
use warning_codes::WarningCode;
use wire::volume::{StoreSummary, VolumeSummary};

/// The most stores that `status` names in warnings.
const WARNINGS_MAX: usize = 5;

/// What the leader knows about a store.
#[derive(serde::Serialize)]
pub struct Row {
    id: String,
    /// `None` if the origin is a shared disk.
    volume: Option<String>,
    /// The node of the server that is serving it.
    pub server: Option<String>,
    snapshots: u64,
    clones: u64,
    size: u64,
    used: u64,
    /// Why writes to the origin wait or fail.
    pub problem: Option<String>,
    #[serde(skip)]
    blocks_writes: bool,
}

impl Row {
    fn new(summary: &StoreSummary, volumes: &[VolumeSummary]) -> Option<Row> {
        let (id, server) = (StoreId::parse(str::from_utf8(&summary.name).ok()?)?, registry::server_node(summary));
        let report = Report::of(summary);
        let blocks_writes = server.is_err() || report.problem_kind().is_some_and(|kind| kind != Problem::Other);
        let Report { origin, snapshots, clones, size, used, problem, .. } = report;
        let volume =
            volumes.iter().find(|volume| Some(volume.ino.0) == origin).map(|v| String::from_utf8_lossy(&v.name).into());
        let problem = server.as_ref().err().map(|why| format!("writes wait: {why}")).or(problem);
        Some(Row {
            id: id.to_string(),
            volume,
            server: server.ok().map(String::from),
            snapshots,
            clones,
            size,
            used,
            problem,
            blocks_writes,
        })
    }

    pub fn label(&self) -> &str {
        self.volume.as_ref().unwrap_or(&self.id)
    }
}

/// The stores of a cluster.
#[derive(serde::Serialize)]
pub struct Stores(pub Vec<Row>);

impl Stores {
    pub fn of(cluster: &monitor::Snapshot) -> Stores {
        Stores::new(&cluster.stores, cluster.volumes.as_deref().unwrap_or_default())
    }

    pub fn new(stores: &[StoreSummary], volumes: &[VolumeSummary]) -> Stores {
        Stores(stores.iter().filter_map(|summary| Row::new(summary, volumes)).collect())
    }

    /// Returns a summary line, unless there is no store.
    pub fn line(&self) -> Option<String> {
        let sum = |value: fn(&Row) -> u64| self.0.iter().map(value).fold(0, u64::saturating_add);
        let (snapshots, clones, used) =
            (sum(|row| row.snapshots), sum(|row| row.clones), units::bytes(sum(|row| row.used)));
        (!self.0.is_empty()).then(|| format!("{snapshots}, using {used}; clones: {clones}; stores: {}", self.0.len()))
    }

    /// A store that has never been served is probably just being created.
    pub fn evaluate(&self, verdict: &mut Verdict) {
        let used = self.0.iter().filter(|row| row.snapshots > 0 || row.volume.is_some() || row.server.is_some());
        let problems: Vec<_> = used.clone().filter_map(|row| Some((row.label(), row.problem.as_deref()?))).collect();
        for (label, problem) in problems.iter().take(WARNINGS_MAX) {
            verdict.healthy = false;
            verdict.warn(
                Warning::new(WarningCode::SnapshotStore, format!("`{label}` has a snapshot store, and its {problem}"))
                    .with_subject(label),
            );
        }
        let blocked = used.filter(|row| row.blocks_writes).count();
        if blocked > 0 {
            verdict.limit(&format!("writes to {blocked} origins of snapshots wait or fail"));
        }
    }

    pub fn table(&self) -> Table {
        let row = |row: &Row| {
            vec![
                Cell::text(&row.id),
                Cell::text(row.volume.as_deref().unwrap_or("-")),
                Cell::text(row.server.as_deref().unwrap_or("-")),
                Cell::number(row.snapshots, row.snapshots as f64),
                Cell::number(row.clones, row.clones as f64),
                Cell::number(units::bytes(row.used), row.used as f64),
            ]
        };
        Table {
            columns: &["STORE", "VOLUME", "SERVER", "SNAPSHOTS", "CLONES", "USED"],
            rows: self.0.iter().map(row).collect(),
        }
    }

    pub fn add_metrics(&self, m: &mut Metrics) {
        let each = |value: fn(&Row) -> u64| {
            let labels = |row: &Row| {
                let volume = row.volume.as_deref().filter(|name| volume::check_name(name).is_ok());
                format!(",store=\"{}\",volume=\"{}\"", row.id, volume.unwrap_or(""))
            };
            self.0.iter().map(move |row| (labels(row), value(row) as f64))
        };
        m.gauge(
            "snapshot_store_up",
            "Whether the store is served and has no problem.",
            each(|row| row.problem.is_none().into()),
        );
        m.gauge("snapshot_store_snapshots", "Snapshots in the store.", each(|row| row.snapshots));
        m.gauge("snapshot_store_clones", "Clones of the store's snapshots.", each(|row| row.clones));
        m.gauge("snapshot_store_used_bytes", "Space that one replica of the store uses.", each(|row| row.used));
    }
}
