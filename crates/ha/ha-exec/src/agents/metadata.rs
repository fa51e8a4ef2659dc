//! What an OCF agent declares about its parameters and actions in reply to `meta-data`.

use super::lock;
use ha_policy::model::value::is_true;
use quick_xml::events::Event;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

/// The library of the agents reads these, so no agent declares them.
const COMMON_PARAMETERS: [&str; 4] = ["OCF_CHECK_LEVEL", "trace_dir", "trace_file", "trace_ra"];

#[derive(Debug, Default)]
pub struct Metadata {
    /// The agent follows OCF 1.0, or states no version.
    is_legacy: bool,
    parameters: BTreeMap<String, Parameter>,
    actions: BTreeSet<String>,
}

#[derive(Debug)]
struct Parameter {
    is_required: bool,
    is_unique: bool,
    is_reloadable: bool,
}

struct Cached {
    modified: Option<SystemTime>,
    metadata: Option<Arc<Metadata>>,
}

static CACHE: Mutex<BTreeMap<PathBuf, Cached>> = Mutex::new(BTreeMap::new());

/// Calls `query` unless it has been called since the agent's file last changed.
pub fn cached(agent: &Path, query: impl FnOnce() -> Option<Metadata>) -> Option<Arc<Metadata>> {
    let modified = std::fs::metadata(agent).and_then(|file| file.modified()).ok();
    if let Some(known) = lock(&CACHE).get(agent).filter(|known| known.modified == modified) {
        return known.metadata.clone();
    }
    let metadata = query().map(Arc::new);
    lock(&CACHE).insert(agent.into(), Cached { modified, metadata: metadata.clone() });
    metadata
}

impl Metadata {
    pub fn parse(xml: &str) -> Option<Metadata> {
        let (mut reader, mut metadata) = (quick_xml::Reader::from_str(xml), None);
        loop {
            let element = match reader.read_event().ok()? {
                Event::Start(element) | Event::Empty(element) => element,
                Event::Eof => return metadata,
                _ => continue,
            };
            let attribute = |name: &str| Some(element.try_get_attribute(name).ok()??.value.into_owned());
            let flag = |name| attribute(name).is_some_and(|value| is_true(&value));
            match (element.name().as_ref(), &mut metadata) {
                ("resource-agent", None) => metadata = Some(Metadata { is_legacy: true, ..Metadata::default() }),
                ("version", Some(own)) => {
                    let Event::Text(version) = reader.read_event().ok()? else { continue };
                    own.is_legacy = version.trim().parse().ok().is_none_or(|version: f32| version <= 1.0);
                }
                ("parameter", Some(own)) => {
                    let (is_required, is_unique, is_reloadable) =
                        (flag("required"), flag("unique"), flag("reloadable"));
                    own.parameters.insert(attribute("name")?, Parameter { is_required, is_unique, is_reloadable });
                }
                ("action", Some(own)) => own.actions.extend(attribute("name")),
                _ => {}
            }
        }
    }

    /// The action that applies changed parameters. Since OCF 1.1, `reload` only makes the service read its own files again.
    pub fn reload_action(&self) -> Option<&'static str> {
        Some(if self.is_legacy { "reload" } else { "reload-agent" }).filter(|action| self.actions.contains(*action))
    }

    /// The parameters whose change needs a restart, which includes the undeclared ones among `values`. Returns `None` if
    /// every change does.
    pub fn restart_parameters(&self, values: &BTreeMap<String, String>) -> Option<Vec<String>> {
        self.reload_action()?;
        let is_reloadable = |own: &Parameter| if self.is_legacy { !own.is_unique } else { own.is_reloadable };
        let names: BTreeSet<&String> = self.parameters.keys().chain(values.keys()).collect();
        Some(names.into_iter().filter(|name| !self.parameters.get(*name).is_some_and(is_reloadable)).cloned().collect())
    }

    /// Each is the rest of a sentence that begins with the resource's name.
    pub fn mistakes(&self, values: &BTreeMap<String, String>) -> Vec<String> {
        let is_known = |name: &String| self.parameters.contains_key(name) || COMMON_PARAMETERS.contains(&name.as_str());
        let unknown = values.keys().filter(|name| !is_known(name));
        let unknown = unknown
            .map(|name| format!("has the parameter `{name}`, which its agent does not declare; check the spelling"));
        let missing = self.parameters.iter().filter(|(name, own)| own.is_required && !values.contains_key(*name));
        let missing =
            missing.map(|(name, _)| format!("lacks the parameter `{name}`, which its agent requires; add it"));
        unknown.chain(missing).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn metadata(version: &str, action: &str) -> Metadata {
        let xml = format!(
            r#"<?xml version="1.0"?><!DOCTYPE resource-agent SYSTEM "ra-api-1.dtd">
            <resource-agent name="a" version="7"><version>{version}</version><parameters>
            <parameter name="port" unique="1" required="1"><content type="integer"/></parameter>
            <parameter name="level" reloadable="1"/><parameter name="user"/>
            </parameters><actions><action name="start"/><action name="{action}"/></actions></resource-agent>"#
        );
        Metadata::parse(&xml).unwrap()
    }

    #[test]
    fn the_version_decides_which_parameters_can_be_reloaded() {
        let values = BTreeMap::from([("other".to_owned(), String::new())]);
        let restarting = |version, action| Some(metadata(version, action).restart_parameters(&values)?.join(" "));
        assert_eq!(restarting("1.1", "reload-agent").unwrap(), "other port user");
        assert_eq!(restarting("1.0", "reload").unwrap(), "other port");
        assert_eq!((restarting("1.1", "reload"), restarting("1.0", "stop")), (None, None));
    }

    #[test]
    fn unknown_and_missing_parameters_are_named() {
        let values = BTreeMap::from(["prot", "trace_ra"].map(|name| (name.to_owned(), String::new())));
        let mistakes = metadata("1.1", "stop").mistakes(&values);
        assert!(matches!(&mistakes[..], [a, b] if a.contains("`prot`") && b.contains("`port`")), "{mistakes:?}");
        assert!(["", "usage: a start|stop", "<resource-agent><a></b>"].iter().all(|x| Metadata::parse(x).is_none()));
    }
}
