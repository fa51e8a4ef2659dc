//! `fs snapshot` and `fs clone`, and native snapshots in `status` and the metrics. The tests of mounts write such files.

use crate::{MIB, cluster};
use anyhow::Result;
use serde_json::json;
use testkit::http::Client;
use testkit::manual_cluster::{NAME, TIMEOUT, pattern};
use testkit::process::wait_until;

#[test]
fn files_have_snapshots_and_clones_whatever_their_paths_contain() -> Result<()> {
    let mut c = cluster("file-snapshots", 1, 1, "1:1")?;
    let (first, second) = (pattern(1, MIB + 5), pattern(2, 100));
    c.sh("pstorage fs mkdir /a@b; pstorage volume create disk --size 1M")?;
    c.put("/a@b/c@d", &first)?;
    c.put("/small", &second)?;
    let taken = c.json("fs snapshot /a@b/c@d@one /small@one")?;
    assert_eq!((&taken["snapshots"][0]["path"], &taken["snapshots"][1]["size"]), (&json!("/a@b/c@d"), &json!(100)));
    for (command, reason) in [
        ("snapshot /small", "expected FILE@NAME"),
        ("snapshot /a@b/c@d@two /small@one", "`/small@one` already exists"),
        ("snapshot /small@two /small@three", "named twice"),
        ("snapshot /@one", "cannot have snapshots"),
        ("snapshot /none@one", "no such file"),
        ("snapshot /.volumes/disk@one", "pstorage volume snapshot"),
        ("snapshot --delete /a@b/c@d@two", "does not exist"),
        ("clone /small@two /new", "does not exist"),
        ("clone /small /a@b/c@d", "already exists"),
        ("clone /small /.volumes", "pstorage volume clone"),
        ("clone /small /none/new", "none"),
    ] {
        c.refused(&format!("fs {command}"), reason)?;
    }

    assert_eq!(c.json("fs clone /a@b/c@d@one /")?["path"], "/c@d");
    c.ok("fs clone /c@d /small@one")?;
    c.refused("fs clone /small@one /new", "both a file and a snapshot")?;
    c.sh("pstorage fs clone --current /small@one /file; pstorage fs clone --snapshot one /small /snapshot")?;
    c.ok("fs snapshot --delete /small@one")?;
    let listed = &c.json("fs snapshots /small")?["snapshots"][0];
    assert!(listed["deleted"] == true && listed["clone_count"] == 1, "{listed}");
    assert!(c.ok("fs snapshots /c@d")?.contains("The file is a clone."));

    assert!(c.ok("status")?.contains("snapshots: 1 native; clones: 4"));
    c.start_gateway("web", &format!("web --listen {}:8080", c.address(1)))?;
    let metrics = Client::new((c.address(1), 8080).into()).get("/metrics")?.body;
    for (name, value) in [("snapshots", 1), ("snapshots_retained", 3), ("clones", 4), ("files_trimming", 0)] {
        assert!(metrics.contains(&format!("pstorage_{name}{{cluster=\"manual\"}} {value}\n")), "{name}: {metrics}");
    }

    c.ok("fs rm /a@b/c@d /c@d /small /small@one")?;
    c.verify("/file", &first)?;
    c.verify("/snapshot", &second)?;
    c.ok("fs rm /file /snapshot")?;
    wait_until("the space to return", TIMEOUT, || {
        c.json("status").is_ok_and(|status| status["report"]["chunks"] == 0)
    })?;
    Ok(())
}

#[test]
fn commands_warn_or_ask_before_they_delete_snapshots_with_their_file() -> Result<()> {
    let c = cluster("snapshot-guard", 1, 1, "1:1")?;
    c.sh("mkdir -p tree/sub; echo a >tree/sub/a; echo b >tree/b; pstorage fs put -qr tree /; pstorage fs cp -qr /tree /copy")?;
    c.sh("pstorage fs put -q tree/b /tree/sub/own; pstorage fs snapshot /tree/sub/own@kept")?;
    let warning = "deletes the file \"/tree/sub/a\" with its 2 snapshots";
    let take = || c.sh("pstorage fs snapshot /tree/sub/a@one; pstorage fs snapshot /tree/sub/a@two");
    for command in [
        "put tree/b /tree/sub/a",
        "put tree/sub/a /tree/sub",
        "put -r tree /",
        "cp /copy/b /tree/sub/a",
        "cp -rT /copy /tree",
        "mv /copy/sub/a /tree/sub",
    ] {
        take()?;
        let output = c.run(&format!("fs {command}"))?;
        assert!(output.status.success() && output.stderr.contains(warning), "{command}: {}", output.stderr);
        assert_eq!(output.stderr.matches("warning").count(), 1, "{command}: {}", output.stderr);
    }
    c.ok("fs put -r tree /")?;
    take()?;
    for harmless in ["put -r --resume tree /", "put tree/b /tree/b", "mv -n /copy/b /tree/sub/a", "rm /tree"] {
        assert!(!c.run(&format!("fs {harmless}"))?.stderr.contains("warning"), "{harmless}");
    }

    let on_terminal =
        |answer: &str| c.sh(&format!("echo {answer} | script -qc \"$0 -c {NAME} fs rm -r /tree\" /dev/null"));
    assert!(on_terminal("n")?.contains("cancelled; nothing was changed"));
    assert_eq!(c.json("fs snapshots /tree/sub/a")?["snapshots"].as_array().map(Vec::len), Some(2));
    assert!(on_terminal("y")?.contains(warning));
    c.refused("fs ls /tree", "no such file")
}
