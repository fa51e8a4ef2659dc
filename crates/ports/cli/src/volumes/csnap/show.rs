//! Shows stores and snapshots: `csnap status` and `list`, `volume snapshots`, and their parts of `status` and the web page.

use super::schedule::interval_text;
use crate::monitoring::status::Verdict;
use crate::volumes::volume::with_link;
use anyhow::{Context, Result};
use connect::cluster::ClusterSpec;
use connect::leader::Leader;
use connect::monitor::{self, Connection};
use connect::snapshots::admin::StoreAdmin;
use connect::snapshots::manage::UNLIMITED;
use connect::snapshots::registry::{self, Report};
use csnap::protocol::Status;
use csnap_store::{Catalog, FullPolicy, Snapshot, StoreId};
use serde_json::{Value, json};
use std::process::ExitCode;
use terminal::prometheus::Metrics;
use terminal::table::{Cell, Table};
use terminal::{exit, units};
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
    server: Option<String>,
    snapshots: u64,
    clones: u64,
    size: u64,
    used: u64,
    /// Why writes to the origin wait or fail.
    problem: Option<String>,
}

impl Row {
    fn new(summary: &StoreSummary, volumes: &[VolumeSummary]) -> Option<Row> {
        let (id, server) = (StoreId::parse(str::from_utf8(&summary.name).ok()?)?, registry::server_node(summary));
        let Report { origin, snapshots, clones, size, used, problem, .. } = Report::of(summary);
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
        })
    }

    fn label(&self) -> &str {
        self.volume.as_ref().unwrap_or(&self.id)
    }
}

/// The stores of a cluster.
#[derive(serde::Serialize)]
pub struct Stores(Vec<Row>);

impl Stores {
    pub fn of(cluster: &monitor::Snapshot) -> Stores {
        Stores::new(&cluster.stores, cluster.volumes.as_deref().unwrap_or_default())
    }

    fn new(stores: &[StoreSummary], volumes: &[VolumeSummary]) -> Stores {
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
        let used = self.0.iter().filter(|row| row.snapshots > 0 || row.volume.is_some());
        let problems: Vec<_> = used.filter_map(|row| Some((row.label(), row.problem.as_deref()?))).collect();
        for (label, problem) in problems.iter().take(WARNINGS_MAX) {
            verdict.healthy = false;
            verdict.next.push(format!("[snapshot-store] `{label}` has a snapshot store, and its {problem}"));
        }
        let blocked = problems.iter().filter(|(_, problem)| problem.starts_with("writes ")).count();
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

fn time(seconds: u64) -> String {
    units::time(i64::try_from(seconds).unwrap_or(i64::MAX).saturating_mul(1_000_000_000))
}

pub fn snapshot_json(snapshot: &Snapshot) -> Value {
    let Snapshot { name, size, priority, uuid, created, schedule, .. } = snapshot;
    let (uuid, created, schedule) = (format!("{uuid:032x}"), time(*created), schedule.map(interval_text));
    json!({ "name": name, "uuid": uuid, "size": size, "created": created, "priority": priority, "schedule": schedule })
}

pub fn store_json(store: StoreId, status: &Status) -> Value {
    let Status { epoch, chunk_size, size, used, catalog, .. } = status;
    json!({
        "id": store.to_string(),
        "epoch": epoch,
        "chunk_size": chunk_size,
        "size": size,
        "used": used,
        "size_limit": Some(catalog.size_limit).filter(|limit| *limit != UNLIMITED),
        "when_full": if catalog.when_full == FullPolicy::FailWrites { "fail" } else { "drop" },
        "reclaiming": catalog.snapshots.iter().filter(|snapshot| snapshot.is_deleted).count(),
        "writers": catalog.writers.iter().map(|writer| &writer.description).collect::<Vec<_>>(),
    })
}

/// Describes a store's limit and policy.
pub fn growth(catalog: &Catalog) -> String {
    let limit = match catalog.size_limit {
        UNLIMITED => "as far as its device allows".into(),
        limit => format!("up to {}", units::bytes(limit)),
    };
    let then = if catalog.when_full == FullPolicy::FailWrites { "writes fail" } else { "snapshots are dropped" };
    format!("It grows {limit}, and then {then}")
}

fn volumes(leader: &mut Leader) -> Result<Vec<VolumeSummary>> {
    leader.call(Connection::serves_volumes, |leader| leader.volumes().map(Some))
}

pub fn status(at: &ClusterSpec, store: Option<&str>, as_json: bool) -> Result<ExitCode> {
    let (store, mut leader) =
        (store.map(|text| with_link(at, |link| super::resolve(link, text))).transpose()?, Leader::open(at)?);
    let summaries = match store {
        Some(store) => vec![
            registry::summary(&mut leader, store)?
                .with_context(|| format!("the cluster has no snapshot store {store}"))?,
        ],
        None => leader.call(Connection::serves_snapshots, |leader| leader.stores().map(Some))?,
    };
    let stores = Stores::new(&summaries, &volumes(&mut leader)?);
    let served = store.filter(|_| stores.0.iter().all(|row| row.server.is_some()));
    let details = served.map(|store| anyhow::Ok((store, StoreAdmin::open(at, store)?.status(None)?))).transpose()?;
    if as_json {
        let details = details.as_ref().map(|(store, status)| store_json(*store, status));
        println!("{}", json!({ "stores": stores, "details": details }));
    } else if stores.0.is_empty() {
        println!("No snapshot stores. Take a snapshot with `pstorage volume snapshot VOLUME@NAME`.");
    } else {
        stores.table().print();
        if let Some((_, Status { epoch, chunk_size, size, catalog, .. })) = &details {
            let (chunk_size, size) = (units::bytes(u64::from(*chunk_size)), units::bytes(*size));
            println!(
                "The store has {size} in chunks of {chunk_size}. {}. Its server has epoch {epoch}.",
                growth(catalog)
            );
            catalog.writers.iter().for_each(|writer| println!("Writer: {}", writer.description));
        }
        stores.0.iter().for_each(|row| row.problem.iter().for_each(|problem| println!("`{}`: {problem}", row.label())));
    }
    Ok(if stores.0.iter().all(|row| row.problem.is_none()) { ExitCode::SUCCESS } else { exit::UNHEALTHY.into() })
}

/// Lists the snapshots and schedules of a store. The JSON form is added to `json`.
pub fn snapshots(admin: Option<StoreAdmin>, mut json: Value, as_json: bool) -> Result<()> {
    let (mut rows, mut all, mut schedules) = (Vec::new(), Vec::new(), Vec::new());
    if let Some(mut admin) = admin {
        let (status, volumes) = (admin.status(None)?, volumes(&mut admin.leader)?);
        let cluster = admin.leader.monitor().cluster().context("the cluster's id is unknown")?;
        for (snapshot, used) in
            status.catalog.snapshots.iter().zip(&status.snapshot_bytes).filter(|(s, _)| !s.is_deleted)
        {
            let is_clone = |v: &&VolumeSummary| {
                status.catalog.clones_of(snapshot.id).any(|c| c.device == volume::device_id(cluster, v.ino))
            };
            let clones: Vec<_> =
                volumes.iter().filter(is_clone).map(|volume| String::from_utf8_lossy(&volume.name)).collect();
            let (is_open, mut entry) = (status.in_use.contains(&snapshot.id), snapshot_json(snapshot));
            (entry["used"], entry["in_use"], entry["clones"]) = (json!(used), json!(is_open), json!(clones));
            all.push(entry);
            rows.push(vec![
                Cell::text(&snapshot.name),
                Cell::text(time(snapshot.created)),
                Cell::number(units::bytes(snapshot.size), snapshot.size as f64),
                Cell::number(units::bytes(*used), *used as f64),
                Cell::number(snapshot.priority, snapshot.priority),
                Cell::text(if is_open { "yes" } else { "no" }),
                Cell::text(if clones.is_empty() { "-".into() } else { clones.join(", ") }),
            ]);
        }
        schedules = status.catalog.schedules;
    }
    if as_json {
        let schedules = schedules
            .iter()
            .map(|schedule| json!({ "every": interval_text(schedule.interval), "keep": schedule.keep }));
        (json["snapshots"], json["schedules"]) = (all.into(), schedules.collect());
        println!("{json}");
        return Ok(());
    }
    match rows.is_empty() {
        true => println!("No snapshots."),
        false => {
            Table { columns: &["SNAPSHOT", "CREATED", "SIZE", "USED", "PRIORITY", "OPEN", "CLONES"], rows }.print()
        }
    }
    schedules.iter().for_each(|s| println!("Schedule: every {}, keeping {}.", interval_text(s.interval), s.keep));
    Ok(())
}
