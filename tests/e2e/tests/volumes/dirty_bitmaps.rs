//! The changes between native snapshots, as libnbd and QEMU see them.

use crate::cluster;
use anyhow::Result;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use testkit::manual_cluster::{ManualCluster, TIMEOUT};
use testkit::native_snapshots::{dirty_ranges, uri};

const MIB: u64 = 1 << 20;

fn contexts(c: &ManualCluster, export: &str) -> Result<Value> {
    let mut info: Value = serde_json::from_str(&c.sh(&format!("nbdinfo --json --no-content {}", uri(export)))?)?;
    Ok(info["exports"][0]["contexts"].take())
}

/// Selects several contexts at once, which neither `nbdinfo` nor QEMU does.
struct Client(UnixStream);

impl Client {
    fn open(c: &ManualCluster, export: &str, contexts: &[&str]) -> Result<Client> {
        let string = |text: &str| [&(text.len() as u32).to_be_bytes(), text.as_bytes()].concat();
        let mut client = Client(UnixStream::connect(c.path("nbd.sock"))?);
        client.0.set_read_timeout(Some(TIMEOUT))?;
        client.receive(18)?;
        client.0.write_all(&3u32.to_be_bytes())?;
        let queries = contexts.iter().flat_map(|name| string(name)).collect();
        let selection = [string(export), (contexts.len() as u32).to_be_bytes().into(), queries].concat();
        // STRUCTURED_REPLY, SET_META_CONTEXT and GO.
        for (code, data) in [(8u32, Vec::new()), (10, selection), (7, [string(export), vec![0; 2]].concat())] {
            client.0.write_all(
                &[&b"IHAVEOPT"[..], &code.to_be_bytes(), &(data.len() as u32).to_be_bytes(), &data].concat(),
            )?;
            while let [.., kind, length] = client.words(20)?[..] {
                client.receive(length as usize)?;
                assert!(kind < 1 << 31, "option {code} failed");
                if kind == 1 {
                    break;
                }
            }
        }
        Ok(client)
    }

    fn receive(&mut self, length: usize) -> Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.0.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    fn words(&mut self, length: usize) -> Result<Vec<u32>> {
        Ok(self.receive(length)?.as_chunks().0.iter().map(|word| u32::from_be_bytes(*word)).collect())
    }

    /// Returns the content of each reply chunk.
    fn block_status(&mut self, offset: u64, length: u32) -> Result<Vec<Vec<u32>>> {
        self.0.write_all(
            &[0x2560_9513, 7, 0, 0, (offset >> 32) as u32, offset as u32, length].map(u32::to_be_bytes).concat(),
        )?;
        let mut chunks = Vec::new();
        loop {
            let header = self.words(20)?;
            chunks.push(self.words(header[4] as usize)?);
            if header[1] & 1 << 16 != 0 {
                return Ok(chunks);
            }
        }
    }
}

#[test]
fn a_snapshot_has_a_dirty_bitmap_for_each_older_one() -> Result<()> {
    let mut c = cluster("dirty-bitmaps", 1, 1, "1:1")?;
    c.ok("volume create disk --size 3G")?;
    c.start_gateway("nbd", "nbd --socket nbd.sock")?;
    for (commands, name) in [
        ("-c 'write -P 1 0 1M'", "a"),
        ("-c 'write -P 2 4k 512' -c 'write -P 2 2G 8k'", "b"),
        ("-c 'discard 64k 64k'", "c"),
        ("-c 'write -P 4 8M 4k'", "d"),
    ] {
        c.sh(&format!("qemu-io -f raw -d unmap {} {commands}; pstorage volume snapshot disk@{name}", uri("disk")))?;
    }
    assert_eq!(contexts(&c, "disk@c")?, json!(["base:allocation", "qemu:dirty-bitmap:a", "qemu:dirty-bitmap:b"]));
    assert_eq!(
        [contexts(&c, "disk@a")?, contexts(&c, "disk")?],
        [json!(["base:allocation"]), json!(["base:allocation"])]
    );
    let (written, discarded, far) = (4096..8192, 65_536..131_072, 2048 * MIB..2048 * MIB + 8192);
    let since_a = [written.clone(), discarded.clone(), far.clone()];
    assert_eq!(dirty_ranges(&c, "disk@b", "a")?, [written, far]);
    assert_eq!(dirty_ranges(&c, "disk@c:ro", "b")?, [discarded]);
    assert_eq!(dirty_ranges(&c, "disk@c", "a")?, since_a);
    for name in ["c", "d", "none"] {
        assert!(dirty_ranges(&c, "disk@c", name).is_err(), "{name}");
    }

    // QEMU shows what is dirty as a hole.
    let options = "driver=nbd,server.type=unix,server.path=nbd.sock,export=disk@c,x-dirty-bitmap=qemu:dirty-bitmap:a";
    let map: Vec<Value> = serde_json::from_str(&c.sh(&format!("qemu-img map --output=json --image-opts {options}"))?)?;
    let range = |e: &Value| e["start"].as_u64().zip(e["length"].as_u64()).map(|(start, length)| start..start + length);
    assert_eq!(Vec::from_iter(map.iter().filter(|e| e["data"] == false).filter_map(range)), since_a);

    let mut client = Client::open(&c, "disk@c", &["base:allocation", "qemu:dirty-bitmap:a", "qemu:dirty-bitmap:b"])?;
    let expected =
        [vec![1, 65_536, 0, 4096, 3], vec![2, 4096, 0, 4096, 1, 57_344, 0, 4096, 1], vec![3, 65_536, 0, 4096, 1]];
    assert_eq!(client.block_status(0, 69_632)?, expected);

    // A bitmap whose snapshot has gone fails with EIO, and the others still include its changes.
    c.ok("volume delete disk@b")?;
    assert_eq!(client.block_status(2048 * MIB, 4096)?.last().map(|error| error[0]), Some(5));
    assert_eq!(dirty_ranges(&c, "disk@c", "a")?, since_a);
    assert_eq!(contexts(&c, "disk@c")?, json!(["base:allocation", "qemu:dirty-bitmap:a"]));
    c.stop("nbd")
}
