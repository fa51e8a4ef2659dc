//! The manifest and the label of a shard.

use super::{Target, read_u32, write_u32};
use stripe::{Contents, MANIFEST_BLOCKS_MAX, Manifest, OldContent};
use types::{Scheme, Seq, ViewVer};
use wire::stripes::ShardLabel;

const HEADER_LEN: usize = 16;

pub fn all() -> Vec<Target> {
    vec![
        Target { name: "manifest", seeds: manifests, fix_up: Some(seal), run: manifest },
        Target { name: "shard-label", seeds: || vec![vec![0x80, 0, 0, 0, 7, 4, 2, 255, 9]], fix_up: None, run: label },
    ]
}

fn manifests() -> Vec<Vec<u8>> {
    let old = |snapshot| OldContent { snapshot, data: (1..40).into(), holes: (50..52).into() };
    let current = [0..9, 30..256].into_iter().collect();
    let contents = Contents { current, old: vec![old(2), old(5)], snapshots: vec![2, 3, 5], highest: 6 };
    let encode = |(chunk_log2, data, parity)| {
        let mut bytes = Manifest::new(chunk_log2, Scheme { data, parity }, contents.clone()).ok()?.encode();
        bytes.truncate(HEADER_LEN + read_u32(&bytes, 12) as usize);
        Some(bytes)
    };
    [(20, 2, 1), (26, 4, 2), (28, 16, 4)].into_iter().filter_map(encode).collect()
}

#[expect(clippy::ptr_arg, reason = "other targets change the length")]
fn seal(bytes: &mut Vec<u8>) {
    if let Some((crc, length)) = bytes.get(HEADER_LEN..).map(|body| (checksum::crc32c(body), body.len())) {
        write_u32(bytes, 4, crc);
        write_u32(bytes, 12, length as u32);
    }
}

fn manifest(bytes: &[u8]) -> Result<(), String> {
    let Ok(manifest) = Manifest::decode(bytes) else { return Ok(()) };
    if Manifest::decode(&manifest.encode()).as_ref() != Ok(&manifest) {
        return Err("the manifest does not round-trip".into());
    }
    let (contents, geometry) = (manifest.contents(), manifest.describe().geometry);
    contents.usage(&contents.snapshots[..contents.snapshots.len().min(4)]);
    let stored = Vec::from_iter((0..geometry.scheme.data.into()).map(|shard| manifest.positions(shard)));
    for snapshot in contents.snapshots.iter().copied().take(4).chain([u32::MAX]) {
        for block in contents.allocated(snapshot, 0..u32::MAX).runs().iter().flat_map(|run| [run.start, run.end - 1]) {
            let is_stored = |at: u32| at >= MANIFEST_BLOCKS_MAX && stored[geometry.shard_of(block)].contains(at);
            if !manifest.position(snapshot, block).is_some_and(is_stored) {
                return Err(format!("block {block} of snapshot {snapshot} is in no shard"));
            }
        }
    }
    Ok(())
}

fn label(bytes: &[u8]) -> Result<(), String> {
    let Some(last) = bytes.first_chunk().map(|last| Seq(u64::from_be_bytes(*last))) else { return Ok(()) };
    let ver = ViewVer(read_u32(bytes, 8));
    match ShardLabel::decode(last, ver) {
        Some(label) if label.encode() != (last, ver) || !ShardLabel::is_in(last) => {
            Err("it does not round-trip".into())
        }
        _ => Ok(()),
    }
}
