//! Reads a CIB of any supported dialect into the model.
//!
//! The configuration is parsed into a tree first, because `id-ref` may point anywhere in it. The status section, which
//! is most of a large file, is read as a stream.

mod attribute_sets;
mod configuration;
mod constraints;
mod context;
mod history;
mod resources;
mod rules;
mod status;

use crate::diagnostic::{Error, Finding, Lines, Problem, Result, excerpt};
use crate::xml::{Element, Parser};
use context::{Context, Findings, Schema};
use ha_policy::model::{Cluster, Configuration, State, Timestamp, Version};

/// A document that could be read, and what was wrong with it.
#[derive(Clone, Debug)]
pub struct Document {
    pub cluster: Cluster,
    /// In the order of the lines.
    pub findings: Vec<Finding>,
}

pub fn read(bytes: &[u8]) -> std::result::Result<Document, Error> {
    let text = crate::decode::decode(bytes)?;
    // `quick-xml` would skip a second byte order mark without counting it.
    let text = text.trim_start_matches('\u{feff}');
    let mut findings = Findings::default();
    let cluster = read_document(text, &mut findings).map_err(|problem| problem.into_error(text.as_bytes(), true))?;
    Ok(Document { cluster, findings: findings.finish(&mut Lines::new(text.as_bytes())) })
}

fn read_document(text: &str, findings: &mut Findings) -> Result<Cluster> {
    let mut parser = Parser::new(text);
    let whole_cib = "give a whole CIB, as `cibadmin --query` prints it";
    let tag = parser.child()?.ok_or_else(|| Problem::new(0, "the document has no elements", whole_cib))?;
    let cluster = match tag.name {
        "cib" => read_cib(&tag.element()?, &mut parser, text, findings)?,
        "configuration" => {
            let tree = parser.tree(tag)?;
            let configuration = configuration::read(&mut Context::new(&tree, Schema::Unnamed, findings), &tree)?;
            Cluster { configuration, state: State::default() }
        }
        other => {
            return Err(Problem::new(tag.offset, format!("the root is <{}>, not <cib>", excerpt(other)), whole_cib));
        }
    };
    match parser.child()? {
        Some(tag) => Err(Problem::new(tag.offset, "an element follows the end of the document", "remove it")),
        None => Ok(cluster),
    }
}

fn read_cib(root: &Element, parser: &mut Parser, text: &str, findings: &mut Findings) -> Result<Cluster> {
    let schema = Schema::of(root)?;
    let dialect = status::Dialect::of(root, schema);
    let mut configuration: Option<Configuration> = None;
    let mut nodes = None;
    let mut early_status = None;
    while let Some(tag) = parser.child()? {
        let is_first_status = nodes.is_none() && early_status.is_none();
        match (tag.name, &configuration) {
            ("configuration", None) => {
                let tree = parser.tree(tag)?;
                configuration = Some(configuration::read(&mut Context::new(&tree, schema, findings), &tree)?);
            }
            ("status", Some(configuration)) if is_first_status => {
                nodes = Some(status::read(parser, text, configuration, dialect, findings)?);
            }
            ("status", None) if is_first_status => {
                early_status = Some(parser.clone());
                parser.skip()?;
            }
            ("configuration" | "status", _) => {
                return Err(tag.element()?.problem("this section occurs twice", "merge the two"));
            }
            _ => return Err(tag.element()?.unexpected_in(root, &["configuration", "status"])),
        }
    }
    let mut configuration = configuration.ok_or_else(|| root.problem("<configuration> is missing", "add it"))?;
    if let Some(mut parser) = early_status {
        nodes = Some(status::read(&mut parser, text, &configuration, dialect, findings)?);
    }

    let number = |name| root.parse(name, |text| text.trim().parse::<u64>().ok(), "use a whole number from 0");
    configuration.version = Version {
        admin_epoch: number("admin_epoch")?.unwrap_or(0),
        epoch: number("epoch")?.unwrap_or(0),
        num_updates: number("num_updates")?.unwrap_or(0),
    };
    let dc = root.get("dc-uuid").and_then(|id| configuration.nodes.iter().find(|node| node.id == id));
    let state = State {
        has_quorum: root.boolean("have-quorum")?.unwrap_or(false),
        quorum_panic: root.boolean("no-quorum-panic")?.unwrap_or(false),
        dc: dc.map(|node| node.name.clone()),
        recorded_at: root.get("execution-date").and_then(epoch_seconds),
        nodes: nodes.unwrap_or_default(),
    };
    Ok(Cluster { configuration, state })
}

/// Times before 1970 or after 9999 count as absent.
fn epoch_seconds(text: &str) -> Option<Timestamp> {
    text.trim().parse().ok().filter(|seconds| (0..253_402_300_800).contains(seconds)).map(Timestamp)
}
