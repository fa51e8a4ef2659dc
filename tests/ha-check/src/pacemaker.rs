//! Asks Pacemaker's `crm_simulate` for its plan.

use anyhow::{Context, Result, bail};
use ha_policy::Summary;
use quick_xml::events::{BytesStart, Event};
use std::io::Write;
use std::process::{Command, Stdio};

pub const MISSING: &str = "cannot run crm_simulate; install the Debian package pacemaker-cli-utils";
const STATE_CHANGES: [&str; 6] = ["start", "stop", "promote", "demote", "migrate_to", "migrate_from"];

pub fn version() -> Result<String> {
    let output = Command::new("crm_simulate").arg("--version").output().context(MISSING)?;
    Ok(String::from_utf8_lossy(&output.stdout).lines().next().unwrap_or_default().to_string())
}

/// Returns `None` if Pacemaker cannot carry out its own plan, because an action in it waits for ever.
pub fn simulate(cib: &str) -> Result<Option<Summary>> {
    let mut command = Command::new("crm_simulate");
    command.args(["--simulate", "--xml-pipe", "--output-as=xml"]).env("LC_ALL", "C").env("TZ", "UTC");
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().context(MISSING)?;
    // It reads all of its input before it prints anything.
    child.stdin.take().context("no pipe")?.write_all(cib.as_bytes())?;
    let output = child.wait_with_output()?;
    let (text, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    if output.status.success() {
        parse(&text).map(Some)
    } else if [&text, &errors].iter().any(|text| text.contains("invalid transition")) {
        Ok(None)
    } else {
        bail!(
            "crm_simulate failed with {}: {errors}{}",
            output.status,
            text.rsplit("<status").next().unwrap_or_default()
        )
    }
}

fn parse(xml: &str) -> Result<Summary> {
    let get = |element: &BytesStart, name: &str| -> Result<String> {
        Ok(element.try_get_attribute(name)?.with_context(|| format!("`{name}` is missing"))?.value.into_owned())
    };
    let mut reader = quick_xml::Reader::from_str(xml);
    reader.config_mut().expand_empty_elements = true;
    let (mut summary, mut is_revised, mut resource) = (Summary::default(), false, None);
    loop {
        match reader.read_event()? {
            Event::Start(element) => match element.name().0 {
                "revised_cluster_status" => is_revised = true,
                "resource" if is_revised => resource = Some((get(&element, "id")?, get(&element, "role")?)),
                "node" => {
                    if let Some((id, role)) = &resource {
                        let place = format!("{}:{role:.1}", get(&element, "name")?);
                        summary.place.entry(id.clone()).or_default().push(place);
                    }
                }
                "rsc_action" if STATE_CHANGES.contains(&get(&element, "op").unwrap_or_default().as_str()) => {
                    let words = [get(&element, "op")?, get(&element, "resource")?, get(&element, "node")?];
                    summary.ops.push(words.join(" "));
                }
                "fencing_action" => {
                    summary.fence.push(format!("{}:{}", get(&element, "target")?, get(&element, "op")?))
                }
                _ => {}
            },
            Event::End(element) if element.name().0 == "resource" => resource = None,
            Event::Eof => break,
            _ => {}
        }
    }
    for list in summary.place.values_mut().chain([&mut summary.ops, &mut summary.fence]) {
        list.sort();
        list.dedup();
    }
    Ok(summary)
}
