//! A pull parser over `quick-xml` that enforces the limits, and a tree for the parts that need random access.
//!
//! Entities other than the five predefined ones are never expanded, so nothing outside the document is read.

use crate::diagnostic::{Lines, Problem, Result, closest, excerpt};
use crate::limits::{MAX_ATTRIBUTES, MAX_DEPTH, MAX_ELEMENTS};
use ha_policy::model::value::parse_bool;
use ha_policy::model::{Keyword, Millis, Score, Timestamp};
use quick_xml::XmlVersion;
use quick_xml::errors::SyntaxError;
use quick_xml::events::Event;
use quick_xml::events::attributes::{AttrError, Attributes};
use std::borrow::Cow;
use std::io::BufRead;

pub const A_BOOLEAN: &str = "use true or false";
pub const A_SCORE: &str = "use an integer, INFINITY or -INFINITY";
pub const A_DURATION: &str = "use a duration such as 30s, 2min or 500ms";

/// A start tag whose attributes have not been parsed yet.
#[derive(Clone, Copy)]
pub struct Tag<'a> {
    pub name: &'a str,
    /// Everything between `<` and `>` or `/>`.
    content: &'a str,
    pub offset: usize,
}

impl<'a> Tag<'a> {
    /// Calls `visit` with each name and unescaped value. Duplicates are not detected.
    #[inline]
    pub fn for_each_attribute(&self, mut visit: impl FnMut(&'a str, Cow<'a, str>) -> Result<()>) -> Result<()> {
        // One scan of the tag is cheaper than one for each value, and few tags need unescaping.
        let is_plain = !self.content.bytes().fold(false, |found, byte| found | (byte == b'&') | (byte < b' '));
        for attribute in Attributes::new(self.content, self.name.len()).with_checks(false) {
            let attribute = attribute.map_err(|error| self.malformed(&error))?;
            let name = attribute.key.0;
            if is_plain {
                visit(name, attribute.value)?;
                continue;
            }
            let value = attribute.normalized_value(XmlVersion::Implicit1_0).map_err(|error| {
                let cause = format!("`{}` cannot be unescaped: {}", excerpt(name), excerpt(&error.to_string()));
                Problem::new(self.offset, cause, "write & as &amp; and use no entities of your own")
            })?;
            visit(name, value)?;
        }
        Ok(())
    }

    fn malformed(&self, error: &AttrError) -> Problem {
        let (AttrError::ExpectedEq(position)
        | AttrError::ExpectedName(position)
        | AttrError::ExpectedValue(position)
        | AttrError::UnquotedValue(position)
        | AttrError::ExpectedQuote(position, _)
        | AttrError::Duplicated(position, _)) = error;
        let cause = format!("<{}> has a malformed attribute", excerpt(self.name));
        Problem::new(self.offset + position, cause, "write each attribute as name=\"value\", in straight quotes")
    }

    /// The element without its children.
    pub fn element(&self) -> Result<Element<'a>> {
        let mut element =
            Element { name: self.name, offset: self.offset, attributes: Vec::new(), children: Vec::new() };
        self.for_each_attribute(|name, value| {
            let refuse = |what: &str, remedy| Err(element.problem(format!("`{}` {what}", excerpt(name)), remedy));
            if element.attributes.iter().any(|(other, _)| *other == name) {
                return refuse("is given twice", "remove one of them");
            }
            if element.attributes.len() == MAX_ATTRIBUTES {
                return refuse(&format!("exceeds the limit of {MAX_ATTRIBUTES} attributes"), "remove some");
            }
            if !value.chars().all(is_xml_char) {
                return refuse("contains a control character, which XML does not allow", "remove it");
            }
            element.attributes.push((name, value));
            Ok(())
        })?;
        Ok(element)
    }
}

pub fn is_xml_char(c: char) -> bool {
    !matches!(c, '\0'..='\x08' | '\x0b' | '\x0c' | '\x0e'..='\x1f' | '\u{fffe}' | '\u{ffff}')
}

/// Whether `c` may occur in an XML name without a colon. Outside ASCII, this is a subset that every parser accepts.
pub fn is_id_char(c: char) -> bool {
    is_id_start(c) || c.is_ascii_digit() || matches!(c, '-' | '.')
}

pub fn is_id_start(c: char) -> bool {
    c == '_'
        || (c.is_alphabetic() && matches!(c, 'A'..='z' | 'À'..='ı' | 'Ά'..='ώ' | 'Ё'..='џ' | 'ぁ'..='ゔ' | '一'..='龥'))
}

#[derive(Clone)]
pub struct Parser<'a> {
    text: &'a str,
    reader: quick_xml::Reader<&'a [u8]>,
    open: Vec<Tag<'a>>,
    /// The innermost open element was written as `<name/>`.
    is_empty: bool,
    tree_elements: usize,
}

impl<'a> Parser<'a> {
    pub fn new(text: &'a str) -> Self {
        let mut reader = quick_xml::Reader::from_str(text);
        // End tags are matched here, where the line of the start tag is known.
        reader.config_mut().check_end_names = false;
        reader.config_mut().allow_unmatched_ends = true;
        Parser { text, reader, open: Vec::new(), is_empty: false, tree_elements: 0 }
    }

    /// Enters the next child of the current element. Returns `None` and leaves the element if there is none.
    pub fn child(&mut self) -> Result<Option<Tag<'a>>> {
        if std::mem::take(&mut self.is_empty) {
            self.open.pop();
            return Ok(None);
        }
        loop {
            let offset = self.reader.buffer_position() as usize;
            let event = self.reader.read_event().map_err(|error| {
                let offset = self.reader.error_position() as usize;
                // Every other syntax error is markup that is still open at the end of the input.
                if matches!(&error, quick_xml::Error::Syntax(kind) if *kind != SyntaxError::InvalidBangMarkup) {
                    let remedy = "check whether the file was cut off, or close the quote, tag or comment";
                    return Problem::new(offset, "the document ends early, inside the markup that starts here", remedy);
                }
                let cause = format!("the XML is not well-formed: {}", excerpt(&error.to_string()));
                Problem::new(offset, cause, "correct the markup")
            })?;
            match event {
                Event::Start(ref start) | Event::Empty(ref start) => {
                    self.is_empty = matches!(event, Event::Empty(_));
                    return self.enter(offset, start.len(), start.name().0.len()).map(Some);
                }
                Event::End(end) => return self.leave(offset, end.name().0).map(|()| None),
                Event::Eof => {
                    return self.open.last().map_or(Ok(None), |tag| {
                        let cause = format!("<{}> is never closed", excerpt(tag.name));
                        Err(Problem::new(tag.offset, cause, "add its end tag, or check whether the file was cut off"))
                    });
                }
                Event::Text(text) => {
                    if let Some(position) = text.bytes().position(|byte| !byte.is_ascii_whitespace()) {
                        return Err(stray_text(offset + position, text.trim()));
                    }
                }
                Event::CData(_) => return Err(stray_text(offset, "<![CDATA[")),
                Event::GeneralRef(_) => return Err(stray_text(offset, "&")),
                Event::DocType(doctype) if doctype.contains("<!ENTITY") => {
                    let remedy = "remove the DOCTYPE and write the values in place";
                    return Err(Problem::new(offset, "entity declarations are not supported", remedy));
                }
                Event::DocType(_) | Event::Comment(_) | Event::Decl(_) | Event::PI(_) => {}
            }
        }
    }

    fn enter(&mut self, offset: usize, length: usize, name_length: usize) -> Result<Tag<'a>> {
        if self.open.len() == MAX_DEPTH {
            let cause = format!("elements are nested more than {MAX_DEPTH} deep");
            return Err(Problem::new(offset, cause, "flatten the rules, or add the missing end tags"));
        }
        // Slicing the document gives the tag the document's lifetime, which the event's accessors do not.
        let content = self.text.get(offset + 1..offset + 1 + length);
        let tag = content.and_then(|content| Some(Tag { name: content.get(..name_length)?, content, offset }));
        let tag = tag.ok_or_else(|| Problem::new(offset, "the XML is not well-formed", "correct the markup"))?;
        self.open.push(tag);
        Ok(tag)
    }

    fn leave(&mut self, offset: usize, name: &str) -> Result<()> {
        let cause = match self.open.pop() {
            Some(tag) if tag.name == name => return Ok(()),
            Some(tag) => {
                let line = Lines::new(self.text.as_bytes()).at(tag.offset);
                format!("</{}> does not close <{}> from line {line}", excerpt(name), excerpt(tag.name))
            }
            None => format!("</{}> has no start tag", excerpt(name)),
        };
        Err(Problem::new(offset, cause, "remove the stray end tag or add the missing one"))
    }

    /// The text from the next child of the current element on.
    pub fn rest(&self) -> &'a str {
        self.text.get(self.reader.buffer_position() as usize..).filter(|_| !self.is_empty).unwrap_or_default()
    }

    /// Passes over the start of [`Self::rest`], which must consist of whole elements.
    pub fn advance(&mut self, length: usize) {
        self.reader.stream().consume(length);
    }

    /// Leaves the current element.
    pub fn skip(&mut self) -> Result<()> {
        while self.child()?.is_some() {
            self.skip()?;
        }
        Ok(())
    }

    /// Reads the rest of the current element, whose start tag is `tag`.
    pub fn tree(&mut self, tag: Tag<'a>) -> Result<Element<'a>> {
        self.tree_elements += 1;
        if self.tree_elements > MAX_ELEMENTS {
            let cause = format!("the configuration has more than {MAX_ELEMENTS} elements");
            return Err(Problem::new(tag.offset, cause, "split the cluster"));
        }
        let mut element = tag.element()?;
        while let Some(child) = self.child()? {
            element.children.push(self.tree(child)?);
        }
        Ok(element)
    }
}

fn stray_text(offset: usize, text: &str) -> Problem {
    let cause = format!("unexpected text `{}`", excerpt(text.lines().next().unwrap_or_default()));
    Problem::new(offset, cause, "remove it, or put it between <!-- and -->")
}

pub struct Element<'a> {
    pub name: &'a str,
    pub offset: usize,
    pub attributes: Vec<(&'a str, Cow<'a, str>)>,
    pub children: Vec<Element<'a>>,
}

/// Heartbeat writes `_` where Pacemaker writes `-`.
pub fn is_same_name(a: &str, b: &str) -> bool {
    let fold = |byte: u8| if byte == b'_' { b'-' } else { byte };
    a.len() == b.len() && a.bytes().map(fold).eq(b.bytes().map(fold))
}

impl Element<'_> {
    pub fn get(&self, name: &str) -> Option<&str> {
        self.attributes.iter().find(|(other, _)| is_same_name(other, name)).map(|(_, value)| &**value)
    }

    pub fn string(&self, name: &str) -> Option<String> {
        self.get(name).map(str::to_string)
    }

    pub fn id(&self) -> String {
        self.string("id").unwrap_or_default()
    }

    pub fn require(&self, name: &str) -> Result<&str> {
        self.get(name).filter(|value| !value.is_empty()).ok_or_else(|| self.missing(name))
    }

    pub fn missing(&self, name: &str) -> Problem {
        self.problem(format!("`{name}` is missing"), format!("add {name}=\"...\""))
    }

    /// Prefixes the cause with the element's name and ID.
    pub fn problem(&self, cause: impl AsRef<str>, remedy: impl Into<String>) -> Problem {
        let id = self.get("id").map(|id| format!(" id=\"{}\"", excerpt(id))).unwrap_or_default();
        Problem::new(self.offset, format!("<{}{id}>: {}", excerpt(self.name), cause.as_ref()), remedy)
    }

    pub fn invalid(&self, name: &str, value: &str, remedy: impl Into<String>) -> Problem {
        self.problem(format!("`{}` is not a valid value for {name}", excerpt(value)), remedy)
    }

    pub fn unsupported(&self, feature: &str, remedy: &str) -> Problem {
        self.problem(format!("{feature} are not supported"), remedy)
    }

    pub fn unexpected_in(&self, parent: &Element, allowed: &[&str]) -> Problem {
        let remedy = match closest(self.name, allowed.iter().copied()) {
            Some(name) => format!("did you mean <{name}>?"),
            None if allowed.is_empty() => "remove it".to_string(),
            None => format!("use <{}>", allowed.join(">, <")),
        };
        self.problem(format!("this element is not allowed in <{}>", parent.name), remedy)
    }

    pub fn parse<T>(&self, name: &str, parse: impl Fn(&str) -> Option<T>, remedy: &str) -> Result<Option<T>> {
        self.get(name).map(|value| parse(value).ok_or_else(|| self.invalid(name, value, remedy))).transpose()
    }

    pub fn keyword<T: Keyword>(&self, name: &str) -> Result<Option<T>> {
        self.get(name).map(|value| T::parse(value).ok_or_else(|| self.invalid(name, value, one_of::<T>()))).transpose()
    }

    pub fn boolean(&self, name: &str) -> Result<Option<bool>> {
        self.parse(name, parse_bool, A_BOOLEAN)
    }

    pub fn score(&self) -> Result<Option<Score>> {
        self.parse("score", Score::parse, A_SCORE)
    }

    pub fn duration(&self, name: &str) -> Result<Option<Millis>> {
        self.parse(name, Millis::parse, A_DURATION)
    }

    pub fn date(&self, name: &str) -> Result<Option<Timestamp>> {
        self.parse(name, Timestamp::parse, "use an ISO 8601 date such as 2030-01-20 or 2030-01-20T12:30:00Z")
    }

    /// The number of elements and of attribute bytes in this subtree.
    pub fn weight(&self) -> (usize, usize) {
        let own = (1, self.attributes.iter().map(|(_, value)| value.len()).sum());
        self.children.iter().map(Element::weight).fold(own, |sum, child| (sum.0 + child.0, sum.1 + child.1))
    }
}

pub fn one_of<T: Keyword>() -> String {
    format!("use one of {}", T::ALL.iter().map(|keyword| keyword.as_str()).collect::<Vec<_>>().join(", "))
}
