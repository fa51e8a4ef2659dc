//! Parses the XML of listings and error replies.

use crate::Object;
use quick_xml::Reader;
use quick_xml::events::Event;

pub struct Page {
    /// Their names are complete keys.
    pub objects: Vec<Object>,
    /// Present unless this is the last page.
    pub next_token: Option<String>,
}

/// Accepts only a complete document. A listing that silently lacked a snapshot would let pruning delete its data.
pub fn parse_page(body: &[u8]) -> Option<Page> {
    let fields = root_children(body, "ListBucketResult")?;
    let mut objects = Vec::new();
    for (_, content) in fields.iter().filter(|(name, _)| name == "Contents") {
        let fields = children(content)?;
        objects.push(Object {
            name: text(&fields, "Key")?,
            size: text(&fields, "Size")?.parse().ok()?,
            modified: text(&fields, "LastModified").and_then(|time| time.parse().ok()),
            is_archived: text(&fields, "StorageClass").is_some_and(|class| is_archive_class(&class)),
        });
    }
    let is_truncated: bool = text(&fields, "IsTruncated")?.parse().ok()?;
    let next_token = if is_truncated { Some(text(&fields, "NextContinuationToken")?) } else { None };
    Some(Page { objects, next_token })
}

/// The last two are the names that Alibaba OSS and Tencent COS use.
fn is_archive_class(class: &str) -> bool {
    ["GLACIER", "DEEP_ARCHIVE", "ARCHIVE", "COLDARCHIVE"].iter().any(|name| class.eq_ignore_ascii_case(name))
}

/// The fields of an error reply. The others are discarded, because servers quote the signed request in them.
#[derive(Default)]
pub struct Refusal {
    pub code: Option<String>,
    /// It may quote the signed request too.
    pub message: Option<String>,
    pub region: Option<String>,
}

pub fn parse_refusal(body: &[u8]) -> Refusal {
    let fields = root_children(body, "Error").unwrap_or_default();
    let [code, message, region] = ["Code", "Message", "Region"].map(|name| text(&fields, name));
    Refusal { code: code.filter(|code| is_word(code)), message, region: region.filter(|region| is_word(region)) }
}

/// Whether the text can be an error code or a region.
pub fn is_word(text: &str) -> bool {
    (1..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}

/// A name, and the XML between the tags.
type Element = (String, String);

fn root_children(body: &[u8], root: &str) -> Option<Vec<Element>> {
    let (_, content) = children(str::from_utf8(body).ok()?)?.into_iter().find(|(name, _)| name == root)?;
    children(&content)
}

fn children(xml: &str) -> Option<Vec<Element>> {
    let mut reader = Reader::from_str(xml);
    let mut elements = Vec::new();
    loop {
        match reader.read_event().ok()? {
            Event::Start(tag) => {
                let content = reader.read_text(tag.name()).ok()?;
                elements.push((tag.local_name().into_inner().to_string(), content.into_inner().into_owned()));
            }
            Event::Eof => return Some(elements),
            _ => {}
        }
    }
}

fn text(elements: &[Element], wanted: &str) -> Option<String> {
    let (_, content) = elements.iter().find(|(name, _)| name == wanted)?;
    Some(quick_xml::escape::unescape(content).ok()?.into_owned())
}
