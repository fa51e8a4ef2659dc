//! `pstorage ha verify` and `crm_verify`: check a configuration, with the options and exit codes of Pacemaker's tool.

use crate::{Console, files};
use anyhow::Result;
use cib::Severity;
use clap::{ArgAction, ArgGroup, ValueEnum};
use ha_policy::Warning;
use ha_policy::model::{Cluster, Configuration, Node, NodeState, Probed, State};
use quick_xml::escape::escape;
use serde_json::{Value, json};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use types::plural::count;

const EXIT_UNREADABLE: u8 = 1;
/// `crm_verify` was called with invalid arguments (`EX_USAGE`).
pub const EXIT_USAGE: u8 = 64;
/// There is no running cluster to check (`EX_NOINPUT`).
const EXIT_NO_CLUSTER: u8 = 66;
/// The configuration has errors or warnings (`EX_CONFIG`).
pub const EXIT_INVALID: u8 = terminal::exit::INVALID_CONFIGURATION;

/// Check a high-availability configuration for errors.
#[derive(clap::Parser)]
#[command(name = "crm_verify", version, disable_version_flag = true, after_help = CRM_VERIFY_EXAMPLES)]
pub struct CrmVerify {
    #[command(flatten)]
    verify: Verify,
    /// Print the version.
    #[arg(long, short = '$', action = ArgAction::Version)]
    version: (),
}

const CRM_VERIFY_EXAMPLES: &str = "Examples:
  crm_verify -x cib.xml                  check a file; a valid one gives no output
  crm_verify -x old.xml -S new.xml       convert a file to the current schema

Exit codes: 0 valid, 1 the input cannot be read or is not XML, 64 usage error, 66 no running cluster, 78 errors or warnings.";

const EXAMPLES: &str = "Examples:
  pstorage ha verify --cib cib.xml                    check a file
  pstorage ha verify --cib old.xml --save new.xml     convert a file to the current schema

Exit codes: 0 valid, 1 the input cannot be read or is not XML, 2 usage error, 78 errors or warnings.";

/// Check a configuration for errors, and optionally convert it to the current schema.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES, group = ArgGroup::new("source"))]
pub struct Verify {
    /// The file to check, or - for standard input.
    #[arg(long, short = 'x', visible_alias = "xml-file", value_name = "FILE", group = "source")]
    cib: Option<PathBuf>,
    /// Check standard input.
    #[arg(long, short = 'p', group = "source")]
    xml_pipe: bool,
    /// Check this text.
    #[arg(long, short = 'X', value_name = "XML", group = "source")]
    xml_text: Option<OsString>,
    /// Check the configuration of the running cluster.
    #[arg(long, short = 'L', group = "source")]
    live_check: bool,
    /// Save the configuration in the current schema, unless it has errors.
    #[arg(long, short = 'S', visible_alias = "save-xml", value_name = "FILE")]
    save: Option<PathBuf>,
    /// The format of the result.
    #[arg(long, value_name = "FORMAT", default_value = "text")]
    output_as: Format,
    /// Print the result as JSON.
    #[arg(long, conflicts_with = "output_as")]
    json: bool,
    /// Also summarise a valid configuration, and print its notes.
    #[arg(long, short = 'V', action = ArgAction::Count)]
    verbose: u8,
    /// Print nothing but a failure to read or save.
    #[arg(long, short = 'q', conflicts_with = "verbose")]
    quiet: bool,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Format {
    Text,
    Xml,
}

/// A finding of the reader, or one of the planner, which has no line.
struct Issue {
    severity: Severity,
    line: Option<usize>,
    cause: String,
    remedy: String,
}

impl From<cib::Finding> for Issue {
    fn from(cib::Finding { severity, line, cause, remedy }: cib::Finding) -> Issue {
        Issue { severity, line: Some(line), cause, remedy }
    }
}

impl Issue {
    fn text(&self, source: &str) -> String {
        let line = self.line.map(|line| format!("line {line}: ")).unwrap_or_default();
        format!("{}: {source}: {line}{}; {}", self.severity, self.cause, self.remedy)
    }
}

impl CrmVerify {
    /// Returns the exit code. Like Pacemaker's tool, it prints nothing for a valid file.
    pub fn run(&self, console: &mut dyn Console) -> u8 {
        self.verify.check(console, self.verify.verbose > 0).unwrap_or_else(|error| {
            console.warn(&format!("crm_verify: {error:#}"));
            EXIT_UNREADABLE
        })
    }
}

impl Verify {
    pub fn run(&self, console: &mut dyn Console) -> Result<u8> {
        self.check(console, true)
    }

    fn check(&self, console: &mut dyn Console, confirms: bool) -> Result<u8> {
        let path = self.cib.as_deref().or(self.xml_pipe.then_some(Path::new("-")));
        let (source, bytes) = match (path, &self.xml_text) {
            (Some(path), _) => (files::display_name(path), files::read(path)?),
            (_, Some(text)) => ("the text".to_string(), text.as_encoded_bytes().to_vec()),
            _ if self.live_check => match console.configured_store() {
                Ok(store) => ("the configuration".to_string(), cib::write(&store.cluster()).into_bytes()),
                Err(error) => {
                    console.warn(&format!("error: {error:#}"));
                    return Ok(EXIT_NO_CLUSTER);
                }
            },
            _ => anyhow::bail!("there is nothing to check; name a file with -x FILE"),
        };
        let (cluster, issues, code_if_invalid) = match cib::read(&bytes) {
            Ok(cib::Document { cluster, findings }) => {
                let issues = findings.into_iter().map(Issue::from).chain(planning_issues(&cluster)).collect();
                (Some(cluster), issues, EXIT_INVALID)
            }
            Err(error) => (None, vec![error.finding.into()], if error.is_xml { EXIT_INVALID } else { EXIT_UNREADABLE }),
        };
        let number = |severity| issues.iter().filter(|issue: &&Issue| issue.severity == severity).count();
        let (errors, warnings) = (number(Severity::Error), number(Severity::Warning));
        let code = if errors + warnings == 0 { 0 } else { code_if_invalid };
        if let (Some(path), Some(cluster), 0) = (&self.save, &cluster, errors) {
            files::save(path, cluster)?;
        }

        if self.json {
            console.print(&to_json(code, &issues).to_string());
        } else if self.output_as == Format::Xml {
            print_xml(console, code, &source, &issues);
        } else if !self.quiet {
            issues.iter().filter(|_| confirms || code != 0).for_each(|issue| console.warn(&issue.text(&source)));
            if code != 0 {
                let unsaved = if self.save.is_some() && errors > 0 { "; nothing was saved" } else { "" };
                let (errors, warnings) = (count(errors, "error"), count(warnings, "warning"));
                console.warn(&format!("{source} is not valid: {errors}, {warnings}{unsaved}"));
            } else if let Some(cluster) = cluster.filter(|_| confirms) {
                console.print(&format!("{source} is valid: {}", describe(&cluster.configuration)));
            }
        }
        Ok(code)
    }
}

fn describe(configuration: &Configuration) -> String {
    let constraints = configuration.locations.len() + configuration.colocations.len() + configuration.orders.len();
    let primitives = count(configuration.primitives().count(), "primitive");
    format!("{}, {primitives}, {}", count(configuration.nodes.len(), "node"), count(constraints, "constraint"))
}

/// Plans a cold start with all nodes online, which shows the faults that do not depend on the state.
fn planning_issues(cluster: &Cluster) -> Vec<Issue> {
    let mut configuration = cluster.configuration.clone();
    let has_nodes = !configuration.nodes.is_empty();
    if !has_nodes {
        configuration.nodes.push(Node::new("1", "node"));
    }
    let online = |node: &Node| NodeState {
        attributes: cluster.state.node(&node.name).map(|state| state.attributes.clone()).unwrap_or_default(),
        probed: Probed::AllExcept(Default::default()),
        ..NodeState::online(&node.name)
    };
    let state = State { has_quorum: true, nodes: configuration.nodes.iter().map(online).collect(), ..State::default() };
    let now = cluster.state.recorded_at.unwrap_or_else(ha_control::present);
    let issue = |warning: Warning| {
        let severity = match warning {
            Warning::NoFenceDevice | Warning::OrderCycle { .. } | Warning::TooManyInstances { .. } => Severity::Error,
            Warning::ConstraintIgnored { .. } => Severity::Warning,
            Warning::FencingDisabled => Severity::Note,
            Warning::NoNode { .. } | Warning::NoDeviceForNode { .. } if has_nodes => Severity::Note,
            _ => return None,
        };
        let text = warning.to_string();
        let (cause, remedy) = text.rsplit_once("; ").unwrap_or((&text, "correct the configuration"));
        Some(Issue { severity, line: None, cause: cause.to_string(), remedy: remedy.to_string() })
    };
    let mut warnings = ha_policy::plan(&configuration, &state, now, None).warnings;
    let unfenceable = ha_policy::unfenceable_nodes(&configuration, &state, now);
    warnings.extend(unfenceable.into_iter().map(|node| Warning::NoDeviceForNode { node }));
    warnings.sort();
    warnings.dedup();
    warnings.into_iter().filter_map(issue).collect()
}

fn to_json(code: u8, issues: &[Issue]) -> Value {
    let finding = |Issue { severity, line, cause, remedy }: &Issue| json!({"severity": severity.to_string(), "line": line, "cause": cause, "remedy": remedy});
    json!({"valid": code == 0, "findings": issues.iter().map(finding).collect::<Value>()})
}

/// The envelope of all of Pacemaker's tools.
fn print_xml(console: &mut dyn Console, code: u8, source: &str, issues: &[Issue]) {
    console.print(r#"<pacemaker-result api-version="2.25" request="crm_verify">"#);
    if code == 0 {
        console.print(r#"  <status code="0" message="OK"/>"#);
    } else {
        console.print(&format!(r#"  <status code="{code}" message="Invalid configuration">"#));
        console.print("    <errors>");
        for issue in issues.iter().filter(|issue| issue.severity > Severity::Note) {
            console.print(&format!("      <error>{}</error>", escape(issue.text(source))));
        }
        console.print("    </errors>");
        console.print("  </status>");
    }
    console.print("</pacemaker-result>");
}
