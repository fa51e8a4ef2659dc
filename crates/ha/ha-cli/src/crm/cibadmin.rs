//! `cibadmin`: the configuration and the state as XML.

use super::EXIT_NO_SUCH;
use crate::{Console, edits, files};
use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::ArgGroup;
use ha_control::store::Store;
use ha_policy::model::{Cluster, Configuration, State};
use std::ops::Range;
use std::path::{Path, PathBuf};
use sxd_xpath::Value;
use sxd_xpath::nodeset::{Node, Nodeset};

const SECTIONS: [&str; 11] = [
    "configuration",
    "crm_config",
    "nodes",
    "resources",
    "constraints",
    "rsc_defaults",
    "op_defaults",
    "fencing-topology",
    "tags",
    "alerts",
    "status",
];

/// Print or replace the HA configuration as CIB XML.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  cibadmin -Q > cib.xml
  cibadmin --replace --xml-file cib.xml
  cibadmin -Q -o resources
  cibadmin -Q --xpath \"//node_state[@crmd='online']\"")]
#[command(group = ArgGroup::new("action").required(true), group = ArgGroup::new("source"))]
pub struct Cibadmin {
    /// Print the configuration and the state.
    #[arg(long, short = 'Q', group = "action")]
    query: bool,
    /// Replace the whole configuration, or the section that -o names.
    #[arg(long, short = 'R', group = "action", requires = "source")]
    replace: bool,
    /// Act only on this section.
    #[arg(long, short = 'o', value_name = "SECTION", alias = "obj_type", value_parser = SECTIONS)]
    scope: Option<String>,
    /// Print only the elements that this XPath 1.0 expression selects.
    #[arg(long, short = 'A', value_name = "PATH", conflicts_with_all = ["replace", "scope"])]
    xpath: Option<String>,
    /// Read this file.
    #[arg(long, short = 'x', value_name = "FILE", group = "source")]
    xml_file: Option<PathBuf>,
    /// Read standard input.
    #[arg(long, short = 'p', group = "source")]
    xml_pipe: bool,
    /// Replace the configuration even if it has changed since the file was made.
    #[arg(long, short = 'f')]
    force: bool,
    /// Ignored: the nodes have no copies of their own.
    #[arg(long, short = 'l')]
    local: bool,
}

impl Cibadmin {
    pub fn run(&self, console: &mut dyn Console) -> Result<u8> {
        let mut store = console.store()?;
        if self.query {
            store.view.problem().map_or(Ok(()), |problem| Err(anyhow!(problem)))?;
            return self.print(console, &cib::write(&store.cluster()));
        }
        let path = self.xml_file.as_deref().unwrap_or(Path::new("-"));
        let (name, bytes) = (files::display_name(path), files::read(path)?);
        if let Some(section) = &self.scope {
            return replace_section(console, &mut store, section, &name, &bytes).map(|()| 0);
        }
        let new = files::read_document(console, &name, &bytes)?;
        let epoch = |configuration: &Configuration| (configuration.version.admin_epoch, configuration.version.epoch);
        edits::replace(&mut store, &new, |old| {
            let remedy = "make the change in the output of `cibadmin -Q`, or add --force";
            ensure!(self.force || epoch(&new) >= epoch(old), "the file is older than the configuration; {remedy}");
            Ok(())
        })?;
        Ok(0)
    }

    fn print(&self, console: &mut dyn Console, xml: &str) -> Result<u8> {
        let lines: Vec<&str> = xml.lines().collect();
        let Some(path) = self.xpath.clone().or(self.scope.as_deref().map(path_of)) else {
            lines.iter().for_each(|line| console.print(line));
            return Ok(0);
        };
        let elements = select(xml, &path)?;
        if elements.is_empty() {
            console.warn(&format!("cibadmin: no element matches `{path}`"));
            return Ok(EXIT_NO_SUCH);
        }
        let wrapper = (elements.len() > 1).then_some("xpath-query");
        wrapper.inspect(|name| console.print(&format!("<{name}>")));
        for element in elements.into_iter().map(|range| &lines[range]) {
            let (old, new) = (element[0].len() - element[0].trim_start().len(), wrapper.map_or("", |_| "  "));
            element.iter().for_each(|line| console.print(&format!("{new}{}", &line[old..])));
        }
        wrapper.inspect(|name| console.print(&format!("</{name}>")));
        Ok(0)
    }
}

fn path_of(section: &str) -> String {
    format!("/cib/{section} | /cib/configuration/{section}")
}

/// Whether the expression has a single colon outside its string literals.
fn has_prefix(path: &str) -> bool {
    let mut quote = None;
    path.replace("::", "").chars().any(|c| {
        match quote {
            None if matches!(c, '"' | '\'') => quote = Some(c),
            Some(open) if c == open => quote = None,
            _ => {}
        }
        quote.is_none() && c == ':'
    })
}

/// Returns the lines of each element that the expression selects, or whose attribute it selects. `xml` must come from
/// [`cib::write`], which gives each tag a line of its own.
fn select(xml: &str, path: &str) -> Result<Vec<Range<usize>>> {
    // The evaluator panics on a prefix that it does not know.
    ensure!(!has_prefix(path), "invalid XPath expression `{path}`: the CIB has no namespaces; remove the prefix");
    let package = sxd_document::parser::parse(xml).map_err(|e| anyhow!("cannot parse the configuration: {e}"))?;
    let document = package.as_document();
    let evaluate = |path: &str| match sxd_xpath::evaluate_xpath(&document, path) {
        Ok(Value::Nodeset(nodes)) => Ok(nodes),
        Ok(_) => bail!("`{path}` selects no elements, but computes a value; give a path such as //primitive"),
        Err(e) => bail!("invalid XPath expression `{path}`: {e}; give a path such as //primitive"),
    };
    let element_of = |node| match node {
        Node::Root(root) => root.children().into_iter().find_map(|child| child.element()).map(Node::Element),
        Node::Attribute(_) => node.parent(),
        _ => Some(node),
    };
    let selected: Nodeset = evaluate(path)?.iter().filter_map(element_of).collect();

    let (mut ranges, mut open): (Vec<Range<usize>>, Vec<usize>) = Default::default();
    for (number, tag) in xml.lines().map(str::trim).enumerate().filter(|(_, tag)| !tag.starts_with("<?")) {
        if !tag.starts_with("</") {
            open.extend((!tag.ends_with("/>")).then_some(ranges.len()));
            ranges.push(number..number + 1);
        } else if let Some(index) = open.pop() {
            ranges[index].end = number + 1;
        }
    }
    let elements = evaluate("/descendant::*")?.document_order().into_iter().zip(ranges);
    Ok(elements.filter(|(element, _)| selected.contains(*element)).map(|(_, range)| range).collect())
}

fn replace_section(
    console: &mut dyn Console,
    store: &mut Store,
    section: &str,
    name: &str,
    bytes: &[u8],
) -> Result<()> {
    ensure!(
        section != "status",
        "the status cannot be replaced; use `crm_resource --refresh` to have it checked again"
    );
    let text = str::from_utf8(bytes).with_context(|| format!("{name} is not UTF-8; convert it"))?;
    let text = text.trim_start_matches('\u{feff}');
    let package = sxd_document::parser::parse(text).map_err(|e| anyhow!("{name} is not well-formed XML: {e}"))?;
    let root = package.as_document().root().children().into_iter().find_map(|child| child.element());
    let is_section = root.is_some_and(|root| root.name().local_part() == section);
    ensure!(is_section, "{name} is not a <{section}> element; edit the output of `cibadmin -Q -o {section}`");
    let text = text.strip_prefix("<?xml").and_then(|rest| rest.split_once("?>")).map_or(text, |(_, body)| body);
    store.edit(&format!("the section {section} was replaced"), |draft| {
        let configuration = std::mem::take(&mut draft.configuration);
        let xml = cib::write(&Cluster { configuration, state: State::default() });
        let lines: Vec<&str> = xml.lines().collect();
        let end = lines.iter().rposition(|line| line.trim() == "</configuration>").unwrap_or(lines.len());
        let old = select(&xml, &path_of(section))?.pop().unwrap_or(end..end);
        // What precedes the file takes no line, so that messages have the file's line numbers.
        let document = [lines[..old.start].concat(), text.into(), lines[old.end..].concat()].concat();
        draft.configuration = files::read_document(console, name, document.as_bytes())?;
        Ok(())
    })
}
