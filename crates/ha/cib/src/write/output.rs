//! Builds indented XML, and keeps the IDs in it valid and unique.

use crate::limits::MAX_ID_BYTES;
use crate::xml::{is_id_char, is_id_start, is_xml_char};
use ha_policy::model::Configuration;
use std::collections::{HashMap, HashSet};
use std::fmt::{Display, Write};

pub struct Output {
    text: String,
    /// The name and ID of each open element.
    open: Vec<(&'static str, String)>,
    /// The innermost start tag still lacks its `>`.
    in_start_tag: bool,
    ids: HashSet<String>,
    /// The last number appended to each ID that was wanted more than once.
    suffixes: HashMap<String, usize>,
    value: String,
}

impl Output {
    pub fn new(configuration: &Configuration) -> Output {
        let resources = configuration.resources.iter().flat_map(|resource| resource.ids());
        let templates = configuration.templates.iter().map(|template| template.id.as_str());
        let tags = configuration.tags.iter().map(|tag| tag.id.as_str());
        Output {
            text: "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n".to_string(),
            open: Vec::new(),
            in_start_tag: false,
            ids: resources.chain(templates).chain(tags).map(str::to_string).collect(),
            suffixes: HashMap::new(),
            value: String::new(),
        }
    }

    pub fn finish(self) -> String {
        self.text
    }

    fn indent(&mut self) {
        self.text.extend(std::iter::repeat_n("  ", self.open.len()));
    }

    pub fn open(&mut self, name: &'static str) -> &mut Self {
        if std::mem::replace(&mut self.in_start_tag, true) {
            self.text.push_str(">\n");
        }
        self.indent();
        self.text.extend(["<", name]);
        self.open.push((name, String::new()));
        self
    }

    pub fn close(&mut self) {
        let Some((name, _)) = self.open.pop() else { return };
        if std::mem::take(&mut self.in_start_tag) {
            self.text.push_str("/>\n");
        } else {
            self.indent();
            self.text.extend(["</", name, ">\n"]);
        }
    }

    pub fn attribute(&mut self, name: &str, value: impl Display) -> &mut Self {
        self.value.clear();
        // Writing to a string cannot fail.
        let _ = write!(self.value, "{value}");
        self.text.extend([" ", name, "=\""]);
        for c in self.value.chars() {
            match c {
                '&' => self.text.push_str("&amp;"),
                '<' => self.text.push_str("&lt;"),
                '>' => self.text.push_str("&gt;"),
                '"' => self.text.push_str("&quot;"),
                // A reader would turn the first three into spaces, and a terminal would act on the others.
                '\t' | '\n' | '\r' | '\x7f'..='\u{9f}' => self.text.push_str(&format!("&#{};", u32::from(c))),
                c if is_xml_char(c) => self.text.push(c),
                _ => self.text.push(char::REPLACEMENT_CHARACTER),
            }
        }
        self.text.push('"');
        self
    }

    pub fn optional(&mut self, name: &str, value: Option<impl Display>) -> &mut Self {
        match value {
            Some(value) => self.attribute(name, value),
            None => self,
        }
    }

    /// Writes an ID that others refer to, or that need not be unique.
    pub fn fixed_id(&mut self, id: &str) -> &mut Self {
        if let Some((_, own)) = self.open.last_mut() {
            own.push_str(id);
        }
        self.attribute("id", id)
    }

    /// Writes `wanted`, or something like it if it is malformed or taken. An empty ID is derived from the parent's.
    pub fn id(&mut self, wanted: &str) -> &mut Self {
        let mut id = match (wanted, &self.open[..]) {
            ("", [.., (parent, id), (name, _)]) => format!("{}-{name}", if id.is_empty() { *parent } else { id }),
            _ => wanted.to_string(),
        };
        id = id.replace(|c| !is_id_char(c), "_");
        if !id.starts_with(is_id_start) {
            id.insert(0, '_');
        }
        if id.len() > MAX_ID_BYTES || self.ids.contains(&id) {
            id.truncate(id.floor_char_boundary(MAX_ID_BYTES - 10));
            let suffix = self.suffixes.entry(id.clone()).or_insert(1);
            id = loop {
                *suffix += 1;
                let candidate = format!("{id}-{suffix}");
                if !self.ids.contains(&candidate) {
                    break candidate;
                }
            };
        }
        self.fixed_id(&id);
        self.ids.insert(id);
        self
    }
}
