//! Runs administrative commands and verifies their effects independently of their own output. Uses four hosts and a
//! password-protected cluster whose servers run as services.

mod monitoring;
mod revoke;
mod servers;

use anyhow::{Context, Result};
use testkit::arguments::Arguments;
use testkit::hosts::{HostOptions, Operator};
use testkit::tools;
use testkit::work_dir::WorkDir;

/// A host that has a mount and initially no server.
const CLIENT_HOST: usize = 4;

const PARTS: [(&str, fn(&mut Operator) -> Result<String>); 7] = [
    ("stat", monitoring::test_stat),
    ("set-config", monitoring::test_set_config),
    ("make-report", monitoring::test_make_report),
    ("revoke", revoke::run),
    ("service", servers::test_service),
    ("auth-node", servers::test_auth_node),
    ("members", servers::test_membership),
];

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&PARTS.map(|p| p.0))?;
    ["fio", "curl"].into_iter().try_for_each(|p| tools::require_program(p, p))?;
    let work_dir = WorkDir::create(a)?;
    let mut o = Operator::new(work_dir.dir(), CLIENT_HOST, &HostOptions::default())?;
    o.create_cluster()?;
    [1, CLIENT_HOST].into_iter().try_for_each(|n| o.mount(n))?;
    let mut results = vec![];
    for (name, part) in PARTS.into_iter().filter(|p| a.is_selected(p.0)) {
        let result = part(&mut o).context(name)?;
        println!("ok      {result}");
        results.push(result);
    }
    drop(o);
    work_dir.remove()?;
    Ok(results.join("; "))
}

/// Returns a script that prints one metric of the local process listening on `port`.
fn metric_script(port: u16, name: &str) -> String {
    format!("curl -sf --noproxy '*' 127.0.0.1:{port}/metrics | sed -n 's/^pstorage_process_{name}.*}} //p'")
}
