//! HA resources in `status`, on the web page and in the metrics.

use crate::advice::Advice;
use crate::{Verdict, Warning};
use ha::View;
use ha::status::{Code, Service, State, Status};
use ha_policy::model::Timestamp;
use session::monitor::Snapshot;
use terminal::prometheus::Metrics;
use terminal::table::{Cell, Table};
use warning_codes::WarningCode;

/// Returns `None` if the cluster has no HA configuration, or this host may not read it.
pub fn status_of(snapshot: &Snapshot) -> Option<Status> {
    let mut view = View::default();
    view.apply(snapshot.ha.clone()?, ha_control::store::parse);
    let mut status = Status::new(&view, Timestamp(snapshot.time / 1_000_000_000));
    let nodes = snapshot.nodes.iter().flat_map(|overview| &overview.nodes);
    let warnings = Vec::from_iter(
        nodes.filter_map(|node| ha_control::store::enrolment_warning(&view, &status, node, snapshot.time)),
    );
    status.warnings.extend(warnings);
    Some(status)
}

fn count(status: &Status, state: State) -> usize {
    status.services.iter().filter(|service| service.state == state).count()
}

pub fn summary(status: &Status) -> String {
    let present = State::ALL.into_iter().filter(|state| count(status, *state) > 0);
    let parts: Vec<String> = present.map(|state| format!("{} {}", count(status, state), state.name())).collect();
    if parts.is_empty() { "none".into() } else { parts.join(", ") }
}

pub fn table(status: &Status) -> Table {
    let row =
        |s: &Service| vec![Cell::text(s.name.clone()), Cell::text(s.state.name()), Cell::text(s.nodes.join(", "))];
    Table { columns: &["RESOURCE", "STATE", "NODE"], rows: status.services.iter().map(row).collect() }
}

pub(crate) fn evaluate(advice: Advice, status: &Status, verdict: &mut Verdict) {
    let down: Vec<&str> = status.services.iter().filter(|s| s.state >= State::Failed).map(|s| &*s.name).collect();
    if !down.is_empty() {
        verdict.healthy = false;
        let names = down.join(", ");
        let each = down.iter().map(|name| (name.to_string(), format!("HA resource {name} is down")));
        let cleanup = advice.command(&format!("ha cleanup {}", down[0]));
        let remedy = format!("{} shows why. Once that is corrected, run {cleanup}", advice.command("ha status"));
        verdict.warn(
            Warning::new(WarningCode::HaDown, format!("HA resources are down ({names})"))
                .with_subjects(each)
                .advise(remedy),
        );
    }
    for (code, message) in &status.warnings {
        let Code::Cluster(code) = *code else { continue };
        verdict.warn(match code {
            WarningCode::HaNoManager => Warning::new(code, format!("{message}, with {}", advice.start_agent())),
            WarningCode::HaEvaluation | WarningCode::HaNoFreeze | WarningCode::HaNoFenceDevice | WarningCode::HaUnseenNode => {
                let (export, import) = (advice.command("ha export"), advice.command("ha import --replace FILE"));
                Warning::new(code, message)
                    .advise(format!("{export} prints the configuration, and {import} loads the edited one"))
            }
            WarningCode::HaUnreadable => {
                let import = advice.command("ha import --replace FILE");
                Warning::new(code, message).advise(format!(
                    "If a newer release has written it, upgrade this host. Otherwise {import} replaces the configuration"
                ))
            }
            _ => Warning::new(code, message),
        });
    }
}

pub fn add_metrics(m: &mut Metrics, status: &Status) {
    let by_state = State::ALL.map(|state| (format!(",state=\"{}\"", state.name()), count(status, state) as f64));
    m.gauge("ha_resources", "HA resources by state.", by_state);
    let is_up = |s: &Service| (format!(",resource=\"{}\"", s.name), f64::from(s.state == State::Running));
    m.gauge("ha_resource_up", "1 if the HA resource is running.", status.services.iter().map(is_up));
    let is_down = |s: &Service| (format!(",resource=\"{}\"", s.name), f64::from(s.state >= State::Failed));
    let help = "1 if the HA resource has failed, is blocked or waits for a fence.";
    m.gauge("ha_resource_down", help, status.services.iter().map(is_down));
    m.single_gauge("ha_failures", "Failures of HA resources that are still recorded.", status.failures.len() as f64);
}
