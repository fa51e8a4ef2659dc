//! The directory that represents an image in a snapshot.

use super::geometry::Geometry;
use crate::format::json;
use crate::format::pack::BlobKind;
use crate::format::tree::{Node, Tree};
use crate::storage::blobs::Blobs;
use crate::storage::packer::Packer;
use crate::{Error, Id, Result};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};

const LAYOUT_VERSION: u32 = 1;
const DATA_FILE: &str = "disk.img";
const DESCRIPTION_FILE: &str = "image.json";
/// `restic restore --sparse` creates holes only in a file that has a blob of exactly this many zeros. The first slot of zeros
/// is therefore stored as several such blobs.
pub const SPARSE_MARKER_SIZE: usize = 512 << 10;

/// Makes text safe for a file name and for a tag.
pub fn escape(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
    utf8_percent_encode(text, ESCAPED).to_string()
}

pub fn id_of_zeros(length: usize) -> Id {
    Id::of(&vec![0; length])
}

#[derive(Serialize, Deserialize)]
struct Description {
    version: u32,
    #[serde(default)]
    blob_size: usize,
    #[serde(default, with = "json::base64")]
    settings: Vec<u8>,
}

pub fn encode_description(geometry: Geometry, settings: &[u8]) -> Vec<u8> {
    json::encode(&Description { version: LAYOUT_VERSION, blob_size: geometry.blob_size, settings: settings.into() })
}

pub struct StoredImage {
    pub geometry: Geometry,
    pub settings: Vec<u8>,
    /// The hash of each slot. The blob for a complete slot of zeros need not exist.
    pub slots: Vec<Id>,
}

impl StoredImage {
    /// The id of the description file.
    pub fn description(&self) -> Id {
        Id::of(&encode_description(self.geometry, &self.settings))
    }

    /// Covers the size, the description and the place of every blob.
    pub fn digest(&self) -> Id {
        let mut context = ring::digest::Context::new(&ring::digest::SHA256);
        context.update(&self.geometry.size.to_le_bytes());
        [self.description()].iter().chain(&self.slots).for_each(|id| context.update(&id.0));
        Id(context.finish().as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }

    /// Returns the entry for the root tree.
    pub fn save(self, packer: &Packer, name: &str) -> Result<Node> {
        let Self { geometry, settings, slots: mut content } = self;
        let zeros = id_of_zeros(geometry.blob_size);
        if geometry.blob_size > SPARSE_MARKER_SIZE
            && let Some(slot) = content.iter().position(|id| *id == zeros)
        {
            let marker = packer.add(BlobKind::Data, &vec![0; SPARSE_MARKER_SIZE])?;
            content.splice(slot..=slot, vec![marker; geometry.blob_size / SPARSE_MARKER_SIZE]);
        }
        if content.contains(&zeros) {
            packer.add(BlobKind::Data, &vec![0; geometry.blob_size])?;
        }
        let description = encode_description(geometry, &settings);
        let nodes = vec![
            Node::file(DATA_FILE, geometry.size, content),
            Node::file(DESCRIPTION_FILE, description.len() as u64, vec![packer.add(BlobKind::Data, &description)?]),
        ];
        Ok(Node::directory(&escape(name), packer.add(BlobKind::Tree, &Tree { nodes }.encode())?))
    }

    pub fn load(blobs: Blobs, root: Id, name: &str) -> Result<Self> {
        let missing = || Error::NoSuchImage(name.into());
        let mut root: Tree = blobs.read_json(BlobKind::Tree, root)?;
        let tree_id = root.take(&escape(name)).and_then(|node| node.subtree).ok_or_else(missing)?;
        let mut tree: Tree = blobs.read_json(BlobKind::Tree, tree_id)?;
        let malformed = || blobs.report_malformed(BlobKind::Tree, tree_id);

        let [description] = tree.take(DESCRIPTION_FILE).ok_or_else(missing)?.content[..] else {
            return Err(malformed());
        };
        let description: Description = blobs.read_json(BlobKind::Data, description)?;
        if description.version != LAYOUT_VERSION {
            return Err(Error::UnsupportedLayout(description.version));
        }
        let data = tree.take(DATA_FILE).ok_or_else(missing)?;
        let geometry = Geometry::new(data.size, description.blob_size).ok_or_else(malformed)?;
        let slots = merge_sparse_marker(data.content, geometry).ok_or_else(malformed)?;
        Ok(Self { geometry, settings: description.settings, slots })
    }
}

fn merge_sparse_marker(mut content: Vec<Id>, geometry: Geometry) -> Option<Vec<Id>> {
    if content.len() > geometry.slot_count() && geometry.blob_size > SPARSE_MARKER_SIZE {
        let marker = vec![id_of_zeros(SPARSE_MARKER_SIZE); geometry.blob_size / SPARSE_MARKER_SIZE];
        let slot = content.windows(marker.len()).position(|window| window == marker)?;
        content.splice(slot..slot + marker.len(), [id_of_zeros(geometry.blob_size)]);
    }
    (content.len() == geometry.slot_count()).then_some(content)
}
