//! Shows stores and snapshots: `csnap status`, `csnap list` and `volume snapshots`.

use super::schedule::interval_text;
use crate::volumes::volume::with_link;
use anyhow::{Context, Result};
use connect::cluster::ClusterSpec;
use connect::leader::Leader;
use connect::monitor::Connection;
use connect::snapshots::admin::StoreAdmin;
use connect::snapshots::manage::UNLIMITED;
use connect::snapshots::registry;
use csnap::protocol::Status;
use csnap_store::{Catalog, FullPolicy, Snapshot, StoreId};
use overview::stores::Stores;
use serde_json::{Value, json};
use std::process::ExitCode;
use terminal::table::{Cell, Table};
use terminal::{exit, units};
use wire::volume::VolumeSummary;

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
