//! A tree blob with all attributes of its entries, as restic writes it for an ordinary directory.

use super::{go_string, json};
use crate::{Corruption, Id};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The set-user-ID, set-group-ID and sticky bits in POSIX, and in Go's file modes.
const SPECIAL_BITS: [(u16, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EntryKind {
    #[default]
    File,
    #[serde(rename = "dir")]
    Directory,
    Symlink,
    #[serde(rename = "dev")]
    BlockDevice,
    #[serde(rename = "chardev")]
    CharDevice,
    Fifo,
    Socket,
}

impl EntryKind {
    fn go_mode(self) -> u32 {
        match self {
            Self::File => 0,
            Self::Directory => 1 << 31,
            Self::Symlink => 1 << 27,
            Self::BlockDevice => 1 << 26,
            Self::CharDevice => 1 << 26 | 1 << 21,
            Self::Fifo => 1 << 25,
            Self::Socket => 1 << 24,
        }
    }
}

/// An entry of a directory. Times are nanoseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    pub name: Vec<u8>,
    pub kind: EntryKind,
    /// Within 0o7777.
    pub mode: u16,
    pub uid: u32,
    pub gid: u32,
    pub atime: i64,
    pub mtime: i64,
    pub ctime: i64,
    /// It is the same for all links of a file, and in all backups of it.
    pub inode: u64,
    /// It is 0 for a directory.
    pub links: u64,
    /// It is 0 except for a regular file.
    pub size: u64,
    /// The number of a device, as in `st_rdev`.
    pub device: u64,
    pub link_target: Vec<u8>,
    /// The names and values, including those of access control lists.
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
    /// The file had lost data before it was read. A backup sets it from [`crate::TreeSource::are_damaged`].
    pub is_damaged: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    pub entry: Entry,
    pub content: Vec<Id>,
    pub subtree: Option<Id>,
}

impl From<Entry> for Node {
    fn from(entry: Entry) -> Self {
        Self { entry, ..Self::default() }
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct StoredNode {
    name: String,
    #[serde(rename = "type")]
    kind: EntryKind,
    #[serde(skip_serializing_if = "is_default")]
    mode: u32,
    #[serde(with = "json::time")]
    mtime: Timestamp,
    #[serde(with = "json::time")]
    atime: Timestamp,
    #[serde(with = "json::time")]
    ctime: Timestamp,
    uid: u32,
    gid: u32,
    #[serde(skip_serializing_if = "is_default")]
    inode: u64,
    #[serde(skip_serializing_if = "is_default")]
    size: u64,
    #[serde(skip_serializing_if = "is_default")]
    links: u64,
    #[serde(skip_serializing_if = "is_default")]
    linktarget: String,
    #[serde(with = "json::base64", skip_serializing_if = "is_default")]
    linktarget_raw: Vec<u8>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    extended_attributes: Vec<StoredXattr>,
    #[serde(skip_serializing_if = "is_default")]
    device: u64,
    #[serde(rename = "pstorage_damaged", skip_serializing_if = "is_default")]
    is_damaged: bool,
    /// `restic check` requires a list for a file, even if it is empty.
    content: Option<Vec<Id>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    subtree: Option<Id>,
}

#[derive(Serialize, Deserialize)]
struct StoredXattr {
    name: String,
    #[serde(rename = "pstorage_name_raw", default, with = "json::base64", skip_serializing_if = "is_default")]
    name_raw: Vec<u8>,
    value: Option<Value>,
}

#[derive(Serialize, Deserialize)]
struct Value(#[serde(with = "json::base64")] Vec<u8>);

#[derive(Deserialize)]
struct StoredTree {
    #[serde(deserialize_with = "json::null_as_empty")]
    nodes: Vec<StoredNode>,
}

/// JSON has only UTF-8, so other bytes are also returned for a second field.
fn split_raw(bytes: Vec<u8>) -> (String, Vec<u8>) {
    match String::from_utf8(bytes) {
        Ok(text) => (text, Vec::new()),
        Err(error) => (String::from_utf8_lossy(error.as_bytes()).into(), error.into_bytes()),
    }
}

fn join_raw(text: String, raw: Vec<u8>) -> Vec<u8> {
    if raw.is_empty() { text.into() } else { raw }
}

impl StoredNode {
    fn new(Node { entry, content, subtree }: Node) -> Self {
        let Entry { kind, mode, uid, gid, atime, mtime, ctime, inode, links, size, device, is_damaged, .. } = entry;
        let Entry { name, link_target, xattrs, .. } = entry;
        let special = SPECIAL_BITS.iter().filter(|(posix, _)| mode & posix != 0).map(|(_, go)| go).sum::<u32>();
        let [atime, mtime, ctime] = [atime, mtime, ctime]
            .map(|time| Timestamp::from_nanosecond(time.into()).expect("64 bits span less than 600 years"));
        let (linktarget, linktarget_raw) = split_raw(link_target);
        let xattr = |(name, value)| {
            let (name, name_raw) = split_raw(name);
            StoredXattr { name, name_raw, value: Some(Value(value)) }
        };
        Self {
            name: go_string::escape(&name),
            kind,
            mode: kind.go_mode() | special | u32::from(mode & 0o777),
            mtime,
            atime,
            ctime,
            uid,
            gid,
            inode,
            size,
            links,
            linktarget,
            linktarget_raw,
            extended_attributes: xattrs.into_iter().map(xattr).collect(),
            device,
            is_damaged,
            content: (kind == EntryKind::File).then_some(content),
            subtree,
        }
    }

    fn into_node(self) -> Option<Node> {
        let Self { kind, uid, gid, inode, size, links, device, subtree, .. } = self;
        let special = SPECIAL_BITS.iter().filter(|(_, go)| self.mode & go != 0).map(|(posix, _)| posix).sum::<u16>();
        let [atime, mtime, ctime] = [self.atime, self.mtime, self.ctime]
            .map(|time| time.as_nanosecond().clamp(i64::MIN.into(), i64::MAX.into()) as i64);
        let xattr = |StoredXattr { name, name_raw, value }| {
            (join_raw(name, name_raw), value.map(|value| value.0).unwrap_or_default())
        };
        let entry = Entry {
            name: go_string::unescape(&self.name)?,
            kind,
            mode: special | (self.mode & 0o777) as u16,
            uid,
            gid,
            atime,
            mtime,
            ctime,
            inode,
            links,
            size,
            device,
            link_target: join_raw(self.linktarget, self.linktarget_raw),
            xattrs: self.extended_attributes.into_iter().map(xattr).collect(),
            is_damaged: self.is_damaged,
        };
        let content = self.content.unwrap_or_default();
        (subtree.is_some() == (kind == EntryKind::Directory)).then_some(Node { entry, content, subtree })
    }
}

pub fn encode_tree(mut nodes: Vec<Node>) -> Vec<u8> {
    nodes.sort_unstable_by(|a, b| a.entry.name.cmp(&b.entry.name));
    let mut json = Vec::from(br#"{"nodes":["#);
    for (position, node) in nodes.into_iter().enumerate() {
        json.extend((position > 0).then_some(b','));
        json.extend(json::encode(&StoredNode::new(node)));
    }
    json.extend(b"]}\n");
    json
}

/// The nodes are sorted by name.
pub fn decode_tree(json: &[u8]) -> Result<Vec<Node>, Corruption> {
    let nodes = json::decode::<StoredTree>(json)?.nodes.into_iter().map(StoredNode::into_node);
    let mut nodes = nodes.collect::<Option<Vec<_>>>().ok_or(Corruption::Malformed)?;
    nodes.sort_unstable_by(|a, b| a.entry.name.cmp(&b.entry.name));
    Ok(nodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_unchanged() {
        let entry = Entry {
            name: b"a\"\xff".into(),
            kind: EntryKind::Symlink,
            mode: 0o5750,
            uid: 1,
            gid: 2,
            atime: -1,
            mtime: 1_500_000_000,
            ctime: i64::MAX,
            inode: 3,
            links: 2,
            link_target: b"\xfe".into(),
            xattrs: vec![(b"user.a".into(), Vec::new()), (b"\xfd".into(), b"v".into())],
            ..Entry::default()
        };
        let stored = concat!(
            r#"{"nodes":[{"name":"a\\\"\\xff","type":"symlink","mode":143655400,"mtime":"1970-01-01T00:00:01.5Z","#,
            r#""atime":"1969-12-31T23:59:59.999999999Z","ctime":"2262-04-11T23:47:16.854775807Z","uid":1,"gid":2,"inode":3,"#,
            r#""links":2,"linktarget":"�","linktarget_raw":"/g==","extended_attributes":[{"name":"user.a","value":""},"#,
            r#"{"name":"�","pstorage_name_raw":"/Q==","value":"dg=="}],"content":null}]}"#,
            "\n"
        );
        assert_eq!(String::from_utf8(encode_tree(vec![entry.clone().into()])).unwrap(), stored);
        assert_eq!(decode_tree(stored.as_bytes()), Ok(vec![entry.into()]));
        assert_eq!(decode_tree(br#"{"nodes":[{"name":"a","type":"dir"}]}"#), Err(Corruption::Malformed));
    }
}
