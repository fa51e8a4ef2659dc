//! A `volume receive` that dies after it has taken its snapshot, and before it has cleared the volume's mark.

use super::{io, names, with_agents};
use crate::MIB;
use anyhow::{Context, Result};
use connect::find::DiscoveryMethod;
use connect::link::Link;
use connect::volumes;
use manage::ClusterSpec;
use serde_json::json;
use testkit::manual_cluster::{ManualCluster, NAME, TIMEOUT, pattern};
use wire::names::{MetaOp, MetaOutcome, XattrMode};
use wire::volume::{MARKS_XATTR, Marks};

/// Gives volume `b` the mark that it had just before the end of its newest stream.
fn restore_mark(c: &ManualCluster) -> Result<()> {
    let all = c.json("volume snapshots b")?["snapshots"].take();
    let (newest, older) = all.as_array().and_then(|all| all.split_last()).context("the volume has no snapshot")?;
    let text = |value: &serde_json::Value| value.as_str().unwrap_or("0").to_owned();
    let (uuid, name) = (text(&newest["uuid"]), text(&newest["name"]));
    let base = older.last().map_or("0".into(), |base| text(&base["uuid"]));
    let (bootstrap, methods) = (vec![format!("{}:2510", c.address(1))], vec![DiscoveryMethod::List]);
    let mut link = Link::open(&ClusterSpec { bootstrap, methods, ..ClusterSpec::named(NAME) }, TIMEOUT)?;
    let ino = volumes::get_for_change(&mut link, "b")?.ino;
    let mut marks = match link.meta(MetaOp::Getxattr { ino, name: MARKS_XATTR.into() })? {
        Ok(MetaOutcome::Body(stored)) => Marks::decode(&stored),
        _ => Marks::default(),
    };
    marks.incomplete = Some(format!("receive:{uuid}:{base}:{}:{name}", newest["size"]));
    link.meta(MetaOp::Setxattr { ino, name: MARKS_XATTR.into(), value: marks.encode(), mode: XattrMode::Either })??;
    link.close()?;
    assert_eq!(c.json("volume info b")?["health"], "incomplete");
    Ok(())
}

#[test]
fn the_next_command_completes_a_stream_whose_snapshot_was_taken() -> Result<()> {
    for engine in ["native", "csnap"] {
        let mut c = with_agents(&format!("stream-mark-{engine}"))?;
        std::fs::write(c.path("source.img"), pattern(1, 2 * MIB))?;
        c.ok("volume import -q a source.img")?;
        c.start_gateway("nbd", "nbd --socket nbd.sock")?;
        for number in 1..=3 {
            io(&c, "a", &format!("-c 'write -P {number} {number}k 64k'"))?;
            c.ok(&format!("volume snapshot a@s{number}"))?;
        }
        c.sh(&format!("pstorage volume send a@s1 | pstorage volume receive --engine {engine} b"))?;
        let send = |from, to| format!("pstorage volume send --from a@s{from} a@s{to} | pstorage volume receive b");
        let commands = [
            send(1, 2),
            send(1, 2),
            send(2, 3),
            "pstorage volume delete b@s2".into(),
            "pstorage volume snapshot b@own".into(),
        ];
        for command in commands {
            restore_mark(&c)?;
            c.sh(&command)?;
            assert_eq!(c.json("volume snapshots b")?["incomplete"], false, "{command}");
        }
        assert_eq!(names(&c, "b")?, [json!("s1"), json!("s3"), json!("own")]);
        c.sh("pstorage volume export a@s3 - > a.img; pstorage volume export b - | cmp - a.img")?;
    }
    Ok(())
}
