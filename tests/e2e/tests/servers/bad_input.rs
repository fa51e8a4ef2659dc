//! Tests user errors, corrupt repositories and malformed network traffic. Each must produce a clear error and exit code
//! 1 without losing data.

use crate::fixture::{Fixture, TIMEOUT, addresses, all_paths, files, restrict_to_owner};
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};
use testkit::process::wait_until;
use testkit::rng::Rng;
use types::{ClusterId, Incarnation, NodeId};
use wire::Msg;
use wire::frame::FrameHeader;
use wire::hello::Hello;

/// Returns `len` pseudo-random bytes determined by `seed`.
fn random_bytes(seed: u64, len: usize) -> Vec<u8> {
    let c = Rng::seeded(seed);
    let mut v: Vec<u8> = (0..len.div_ceil(8)).flat_map(|_| c.next().to_le_bytes()).collect();
    v.truncate(len);
    v
}

#[test]
fn unusable_directories_are_rejected() {
    let fx = Fixture::new("directories");
    fs::create_dir(fx.path("full")).unwrap();
    fs::write(fx.path("full/letter"), "mine").unwrap();
    fs::write(fx.path("file"), "mine").unwrap();
    let a = fx.address(0).to_string();
    let before = all_paths(&fx.path(""));
    let makers: [&[&str]; 3] = [
        &["-c", "bad", "make-mds", "-I", "-a", &a, "-r"],
        &["-c", "bad", "-b", &a, "make-cs", "-r"],
        &["dev", "--dir"],
    ];
    for maker in makers {
        let on = |dir: &str| fx.run(&maker.iter().copied().chain([dir]).collect::<Vec<_>>());
        let remedy = if maker[0] == "dev" { "choose a different --dir" } else { "specify an empty directory" };
        on("full").assert_error(&["full", "not empty", "letter", remedy]);
        on("file").assert_error(&["`file`", "specify a new or empty directory"]);
        on("file/below").assert_error(&["`file/below`", "specify a new or empty directory"]);
    }
    for (daemon, maker) in [("mdsd", "mds create"), ("csd", "cs create")] {
        fx.run(&[daemon, "-r", "missing"])
            .assert_error(&["`missing` is not a repository", &format!("`pstorage {maker}`")]);
        fx.run(&[daemon, "-r", "full"]).assert_error(&["`full` is not a repository", &format!("`pstorage {maker}`")]);
        fx.run(&[daemon, "-r", "file"]).assert_error(&["`file/", "specify a repository directory"]);
    }
    assert_eq!(all_paths(&fx.path("")), before, "files were added or removed");
    assert_eq!(fs::read(fx.path("full/letter")).unwrap(), b"mine");

    // The directory already holds a repository.
    fx.run(&["-c", "bad", "make-mds", "-I", "-a", &a, "-r", "mds"]).assert_success();
    let before = files(&fx.path("mds"));
    for maker in makers {
        let output = fx.run(&maker.iter().copied().chain(["mds"]).collect::<Vec<_>>());
        output.assert_error(&["directory `mds` is not empty"]);
    }
    fx.run(&["csd", "-r", "mds"]).assert_error(&["`mds` is not a repository"]);
    assert_eq!(files(&fx.path("mds")), before);
}

#[test]
fn invalid_arguments_and_wrong_clusters_are_rejected() {
    let mut fx = Fixture::new("names");
    let (a, b) = (fx.address(0).to_string(), fx.address(1).to_string());
    for name in ["two words", "a/b", "../x", ""] {
        fx.run(&["-c", name, "make-mds", "-I", "-a", &a, "-r", "m"]).assert_error(&["cluster name", "use 1 to 63"]);
    }
    fx.run(&["make-mds", "-I", "-a", &a, "-r", "m"]).assert_error(&["no cluster specified", "-c NAME"]);
    fx.run(&["-c", "x", "make-mds", "-I", "-a", "300.1.2.3", "-r", "m"]).assert_error(&["300.1.2.3"]);
    fx.run(&["-c", "x", "make-mds", "-I", "-a", &format!("{a}:65535"), "-r", "m"])
        .assert_error(&["two consecutive ports"]);
    fx.run(&["-c", "x", "make-mds", "-I", "-a", &a, "-r", "m", "--replicas", "2:3"])
        .assert_error(&["2:3", "for example 3:2"]);
    fx.run(&["-c", "nowhere", "status"]).assert_error(&["`nowhere` not found", "-b ADDR"]);
    fx.run(&["-c", "x", "-b", &a, "make-cs", "-r", "cs", "--journal", "7"])
        .assert_error(&["journal size 7 MiB (--journal", "expected"]);
    assert!(!fx.path("m").exists(), "the directory must not be created");
    fx.run(&["-c", "x", "make-mds", "-a", &a, "-r", "m"]).assert_error(&["`x` not found", "-b ADDR"]);
    assert!(all_paths(&fx.path("m")).is_empty(), "a failed attempt must leave the directory empty");

    fx.create_cluster("one", "mds-a", 0);
    fx.make_cs("two", "cs", 0, 2).assert_error(&["belongs to cluster `one`, not `two`", "correct the cluster name"]);
    let output = fx.run_on_cluster("two", 0, &["status"]).assert_error(&["belongs to cluster `one`, not `two`"]);
    assert!(
        !output.text.contains("is responding"),
        "a rejection must not be retried until the timeout: {}",
        output.text
    );
    fx.run_on_cluster("one", 1, &["make-cs", "-r", "cs"])
        .assert_error(&["no metadata server of cluster `one` is responding", "check that one is running"]);
    assert!(all_paths(&fx.path("cs")).is_empty(), "a failed attempt must leave the directory empty");
    fx.make_cs("one", "cs", 0, 2).assert_success();

    // Point the chunk server at a different cluster with the same name.
    fx.create_cluster("one", "mds-b", 1);
    let text = fs::read_to_string(fx.path("cs/cs.json")).unwrap();
    fs::write(fx.path("cs/cs.json"), text.replace(&format!("{a}:"), &format!("{b}:"))).unwrap();
    let before = files(&fx.path("cs"));
    fx.run(&["csd", "-r", "cs"]).assert_error(&[
        "chunk server 1025",
        "also named `one` (id",
        "not those of its cluster",
    ]);
    assert_eq!(files(&fx.path("cs")), before);
    // Configure the chunk server with the wrong cluster name.
    fs::write(fx.path("cs/cs.json"), text.replace("\"one\"", "\"two\"")).unwrap();
    fx.run(&["csd", "-r", "cs"]).assert_error(&["chunk server 1025", "belongs to cluster `one`, not `two`"]);
    fs::write(fx.path("cs/cs.json"), text).unwrap();
    fx.start("cs", &["csd", "-r", "cs"], "is listening on");
    fx.wait_servers("one", 0, 1);
    fx.run_on_cluster("one", 0, &["fs", "mkdir", "/there"]).assert_success();
}

/// A way to corrupt a file.
enum Corruption<'a> {
    /// Inverts the bytes at this offset and length.
    Flip(u64, usize),
    /// Truncates the file to this length.
    Truncate(u64),
    Remove,
    /// Replaces the first string with the second.
    Replace(&'a str, &'a str),
}

/// Corrupts a file, checks that the daemon refuses to start with an error containing `words` and changes no file, and
/// then restores the file.
fn assert_corruption_is_rejected(
    fx: &Fixture,
    daemon: &str,
    repo: &str,
    file: &str,
    harm: &Corruption<'_>,
    words: &[&str],
) {
    let path = fx.path(repo).join(file);
    let aside = fx.path("aside");
    let before = files(&fx.path(repo));
    fs::rename(&path, &aside).unwrap();
    match harm {
        Corruption::Flip(at, len) => {
            fs::copy(&aside, &path).unwrap();
            let f = fs::File::options().read(true).write(true).open(&path).unwrap();
            let mut b = vec![0; *len];
            std::os::unix::fs::FileExt::read_exact_at(&f, &mut b, *at).unwrap();
            b.iter_mut().for_each(|x| *x ^= 0xff);
            std::os::unix::fs::FileExt::write_all_at(&f, &b, *at).unwrap();
        }
        Corruption::Truncate(len) => {
            let mut head = vec![];
            fs::File::open(&aside).unwrap().take(*len).read_to_end(&mut head).unwrap();
            fs::write(&path, head).unwrap();
        }
        Corruption::Remove => {}
        Corruption::Replace(from, to) => {
            let text = fs::read_to_string(&aside).unwrap();
            assert!(text.contains(from), "{text}");
            fs::write(&path, text.replace(from, to)).unwrap();
        }
    }
    let corrupted = files(&fx.path(repo));
    fx.run(&[daemon, "-r", repo]).assert_error(words);
    assert_eq!(files(&fx.path(repo)), corrupted, "{file}: a file was removed, added or resized");
    fs::rename(&aside, &path).unwrap();
    assert_eq!(files(&fx.path(repo)), before);
}

#[test]
fn corrupt_repositories_are_rejected() {
    let mut fx = Fixture::new("damage");
    fx.create_cluster("bad", "mds", 0);
    fx.make_cs("bad", "cs", 0, 1).assert_success();
    fx.start("cs", &["csd", "-r", "cs"], "is listening on");
    fx.wait_servers("bad", 0, 1);
    fs::write(fx.path("content"), random_bytes(1, 300_000)).unwrap();
    fx.run_on_cluster("bad", 0, &["fs", "put", "-q", "content", "/content"]).assert_success();
    fx.stop("cs");
    fx.stop("mds");

    let replace = "replace this disk";
    let cs: [(&str, Corruption<'_>, &[&str]); 15] = [
        ("store/super", Corruption::Flip(20, 8160), &["chunk server 1025", "both superblocks", replace]),
        ("store/super", Corruption::Truncate(100), &["`super`", "too short to hold two superblock slots", replace]),
        ("store/super", Corruption::Remove, &["super", "No such file", "restore the file"]),
        ("store/journal", Corruption::Truncate(1_000_000), &["`journal` has 1000000 bytes", "restore the file"]),
        ("store/journal", Corruption::Remove, &["journal", "No such file", "restore the file"]),
        ("store/seg-00000", Corruption::Truncate(5000), &["`seg-00000` has 5000 bytes", "restore the file"]),
        ("store/map", Corruption::Flip(4096, 131_072), &["bitmap", "does not match its checksum", replace]),
        ("cs.json", Corruption::Flip(30, 1), &["`cs/cs.json` is corrupt", "restore it"]),
        ("cs.json", Corruption::Truncate(40), &["`cs/cs.json` is corrupt", "restore it"]),
        ("cs.json", Corruption::Truncate(0), &["`cs/cs.json` is corrupt", "restore it"]),
        ("cs.json", Corruption::Replace("ring_bytes", "wrong_bytes"), &["`cs/cs.json` is corrupt", "wrong_bytes"]),
        (
            "cs.json",
            Corruption::Replace("\"version\": 1", "\"version\": 9"),
            &["version 9", "supports version 1", "use the release"],
        ),
        (
            "cs.json",
            Corruption::Replace("\"id\": 1025", "\"id\": 1026"),
            &["chunk server 1025, not 1026", "check the path"],
        ),
        (
            "cs.json",
            Corruption::Replace("cluster_id\": \"", "cluster_id\": \"zz"),
            &["is corrupt", "invalid cluster id"],
        ),
        ("cs.json", Corruption::Replace("127.", "one hundred."), &["is corrupt", "invalid address"]),
    ];
    for (file, what, words) in &cs {
        assert_corruption_is_rejected(&fx, "csd", "cs", file, what, words);
    }
    let text = fs::read_to_string(fx.path("mds/mds.json")).unwrap();
    let id = text.split("cluster_id\": \"").nth(1).unwrap()[..32].to_string();
    let other: String = id.chars().rev().collect();
    let peers = "pstorage metadata rebuild";
    let snapshot = "store/snap-0000000000000001-00000001";
    let mds: [(&str, Corruption<'_>, &[&str]); 13] = [
        ("store/super", Corruption::Flip(20, 8160), &["metadata server 1", "`super` is corrupt", peers]),
        ("store/super", Corruption::Truncate(100), &["`super` is corrupt", "too short", peers]),
        ("store/super", Corruption::Remove, &["`super` is missing", "mds create"]),
        ("store/log-00000001", Corruption::Flip(10, 8), &["`log-00000001` is corrupt at byte 0", peers]),
        (
            "store/log-00000001",
            Corruption::Flip(12_310, 8),
            &["`log-00000001` is corrupt at byte 12288", "from index 3", peers],
        ),
        ("store/log-00000001", Corruption::Truncate(12_288), &["`log-00000001` is corrupt", peers]),
        ("store/log-00000001", Corruption::Truncate(0), &["`log-00000001` is corrupt", peers]),
        (snapshot, Corruption::Flip(50, 8), &["snap-0000000000000001", "is corrupt", peers]),
        (snapshot, Corruption::Remove, &["snap-0000000000000001", "the file is missing", peers]),
        ("mds.json", Corruption::Flip(30, 1), &["`mds/mds.json` is corrupt", "restore it"]),
        ("mds.json", Corruption::Truncate(40), &["`mds/mds.json` is corrupt", "restore it"]),
        (
            "mds.json",
            Corruption::Replace("\"id\": 1,", "\"id\": 2,"),
            &["belongs to metadata server 1, not 2", "check the path"],
        ),
        ("mds.json", Corruption::Replace(&id, &other), &["belongs to cluster", "check the path"]),
    ];
    for (file, what, words) in &mds {
        assert_corruption_is_rejected(&fx, "mdsd", "mds", file, what, words);
    }
    for (daemon, repo) in [("csd", "cs"), ("mdsd", "mds")] {
        fs::rename(fx.path(repo).join("store"), fx.path("aside")).unwrap();
        fx.run(&[daemon, "-r", repo]).assert_error(&["store` is missing", "restore it"]);
        fs::write(fx.path(repo).join("store"), "").unwrap();
        fx.run(&[daemon, "-r", repo]).assert_error(&["/store`", "Not a directory", "restore it"]);
        fs::remove_file(fx.path(repo).join("store")).unwrap();
        fs::rename(fx.path("aside"), fx.path(repo).join("store")).unwrap();
    }

    // With all files restored, the servers start and the data is intact.
    fx.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    fx.start("cs", &["csd", "-r", "cs"], "is listening on");
    fx.wait_servers("bad", 0, 1);
    fx.run_on_cluster("bad", 0, &["fs", "get", "-q", "/content", "back"]).assert_success();
    assert!(fs::read(fx.path("back")).unwrap() == random_bytes(1, 300_000));
}

#[test]
fn repository_or_port_in_use_is_rejected() {
    let mut fx = Fixture::new("ports");
    let (a, b) = (fx.address(0), fx.address(1));
    fx.run(&["-c", "bad", "make-mds", "-I", "-a", &a.to_string(), "-r", "mds"]).assert_success();
    for port in [2510, 2511] {
        let _taken = TcpListener::bind((a, port)).unwrap();
        let here = format!("{a}:{port}");
        fx.run(&["mdsd", "-r", "mds"]).assert_error(&[
            "metadata server 1",
            &here,
            "in use",
            "stop it or choose another",
        ]);
    }
    fx.start("mds", &["mdsd", "-r", "mds"], "leading in term");
    let own = fx.process("mds").pid().to_string();
    fx.run(&["mdsd", "-r", "mds"]).assert_error(&["`mds` is in use by process", &own, "stop that process"]);

    fx.make_cs("bad", "cs", 0, 1).assert_success();
    let text = fs::read_to_string(fx.path("cs/cs.json")).unwrap();
    let taken = TcpListener::bind((b, 0)).unwrap();
    let here = taken.local_addr().unwrap().to_string();
    fs::write(fx.path("cs/cs.json"), text.replace(&format!("{b}:0"), &here)).unwrap();
    fx.run(&["csd", "-r", "cs"]).assert_error(&["chunk server 1025", &here, "in use", "stop it or choose another"]);
    // This address is reserved for documentation (RFC 5737), so no interface has it.
    fs::write(fx.path("cs/cs.json"), text.replace(&format!("{b}:0"), "192.0.2.1:7")).unwrap();
    fx.run(&["csd", "-r", "cs"]).assert_error(&["192.0.2.1:7", "no interface of this host has that address"]);
    fs::write(fx.path("cs/cs.json"), text).unwrap();
    fx.start("cs", &["csd", "-r", "cs"], "is listening on");
    let own = fx.process("cs").pid().to_string();
    fx.run(&["csd", "-r", "cs"]).assert_error(&["`cs` is in use by process", &own, "stop that process"]);
    fx.wait_servers("bad", 0, 1);
    fx.run_on_cluster("bad", 0, &["fs", "mkdir", "/still-served"]).assert_success();
}

#[test]
fn missing_permissions() {
    let mut fx = Fixture::new("rights");
    let (a, b) = (fx.address(0).to_string(), fx.address(1).to_string());
    fx.run(&["-c", "bad", "make-mds", "-I", "-a", &a, "-r", "mds"]).assert_success();
    fx.run(&["-c", "bad", "make-mds", "-I", "-a", &b, "-r", "closed"]).assert_success();
    fs::create_dir(fx.path("own")).unwrap();
    if !fx.drop_privileges() {
        // Without root the test cannot switch users, so it removes its own permissions.
        use std::os::unix::fs::PermissionsExt;
        fs::set_permissions(fx.path("closed"), fs::Permissions::from_mode(0o000)).unwrap();
        fx.run(&["mdsd", "-r", "closed"]).assert_error(&["closed/mds.json", "ermission", "user"]);
        fs::set_permissions(fx.path("closed"), fs::Permissions::from_mode(0o700)).unwrap();
        return;
    }
    restrict_to_owner(&fx.path("closed"));
    let before = (files(&fx.path("mds")), files(&fx.path("closed")));
    fx.run(&["mdsd", "-r", "mds"]).assert_error(&["mds/lock", "ermission denied", "must exist, be writable"]);
    fx.run(&["mdsd", "-r", "closed"]).assert_error(&["closed/mds.json", "ermission denied", "run as its owner"]);
    fx.run(&["-c", "x", "make-mds", "-I", "-a", &a, "-r", "own/new"]).assert_error(&[
        "`own/new`",
        "ermission denied",
        "specify a",
    ]);
    fx.run(&["-c", "x", "-b", &a, "make-cs", "-r", "own/new"]).assert_error(&[
        "`own/new`",
        "ermission denied",
        "specify a",
    ]);
    fx.run(&["dev", "--dir", "own/new"]).assert_error(&["`own/new`", "ermission denied", "specify a"]);
    assert_eq!((files(&fx.path("mds")), files(&fx.path("closed"))), before);
    fx.restore_privileges();
    fx.start("mds", &["mdsd", "-r", "mds"], "leading in term");
}

/// Opens a connection and sends the kind of malformed traffic that `n` selects. The server's response is ignored.
fn send_malformed_traffic(to: SocketAddr, n: u64, hello: &Hello) -> std::io::Result<()> {
    let c = Rng::from_parts(&[n, u64::from(to.port())]);
    let mut s = TcpStream::connect_timeout(&to, Duration::from_secs(2))?;
    s.set_write_timeout(Some(Duration::from_millis(200)))?;
    let frame = |h: &Hello| Msg::Hello(Box::new(h.clone())).encode().head.to_vec();
    let mut mine = hello.clone();
    mine.node = NodeId::Client(Incarnation(c.next() | 1));
    let good = frame(&mine);
    // Builds a frame with valid checksums and a random opcode.
    let odd = |body: &[u8]| {
        let (opcode, payload_len) = (c.below(12) as u16, if c.one_in(3) { 4096 } else { 0 });
        let body_len = body.len() as u32;
        let mut v = FrameHeader { opcode, body_len, payload_len, body_crc: checksum::crc32c(body) }.encode().to_vec();
        v.extend_from_slice(body);
        v.resize(v.len() + payload_len as usize, 7);
        v
    };
    let huge = FrameHeader { opcode: 5, body_len: 80 << 20, payload_len: 17 << 20, body_crc: 1 }.encode();
    let bytes = match n % 9 {
        0 => random_bytes(n, c.below(5000) as usize),
        1 => good[..c.below(good.len() as u64) as usize].to_vec(),
        2 => [good, random_bytes(n, 1 + c.below(3000) as usize)].concat(),
        3 => [good, odd(&random_bytes(n, c.below(200) as usize)), odd(&[0; 12])].concat(),
        4 => huge.to_vec(),
        5 => [&good[..], &huge[..], &random_bytes(n, 100_000)].concat(),
        6 => {
            match c.below(4) {
                0 => mine.name = "another".into(),
                1 => mine.cluster = ClusterId(1),
                2 => mine.incompat = 1 << 40,
                _ => (mine.min, mine.max) = (7, 9),
            }
            frame(&mine)
        }
        7 => {
            let mut v = good.clone();
            let at = c.below(v.len() as u64) as usize;
            v[at] ^= 1 << c.below(8);
            v
        }
        _ => [&good[..], &good[..], &good[..]].concat(),
    };
    s.write_all(&bytes)?;
    if c.one_in(2) {
        s.set_read_timeout(Some(Duration::from_millis(5)))?;
        let _ = s.read(&mut [0; 512])?;
    }
    Ok(())
}

#[test]
fn servers_survive_malformed_traffic_on_every_port() {
    let mut fx = Fixture::new("malformed");
    // As root, `dev` would register the cluster in the machine's configuration.
    fx.drop_privileges();
    let name = format!("bad-{}", std::process::id());
    fx.start("dev", &["dev", "--name", &name, "--dir", "dev"], " is ready ");
    fx.run(&["dev", "--name", &name, "--dir", "dev"])
        .assert_error(&["`dev` is in use by process", "stop that process"]);
    let mut ports: Vec<SocketAddr> = addresses(&fx.path("dev/mds1/mds.json"));
    let clients: Vec<SocketAddr> = ports.iter().map(|a| SocketAddr::new(a.ip(), a.port() + 1)).collect();
    ports.extend(clients);
    for i in 1..=3 {
        let own = addresses(&fx.path(&format!("dev/cs{i}/cs.json")));
        ports.push(own[0]);
    }
    assert_eq!(ports.len(), 9, "{ports:?}");
    let id = fs::read_to_string(fx.path("dev/mds1/mds.json")).unwrap();
    let id = id.split("\"cluster_id\": \"").nth(1).and_then(|t| u128::from_str_radix(&t[..32], 16).ok()).unwrap();
    let hello = Hello::new(ClusterId(id), &name, NodeId::Client(Incarnation(1)), Incarnation(1));

    let over = AtomicBool::new(false);
    let connections = AtomicU32::new(0);
    let mut rounds = 0;
    std::thread::scope(|s| {
        for t in 0..2 {
            let (ports, hello, over, connections) = (&ports, &hello, &over, &connections);
            s.spawn(move || {
                for n in (t..).step_by(2) {
                    if over.load(Ordering::Relaxed) {
                        break;
                    }
                    // Errors are expected, because the server should close the connection.
                    let _ = send_malformed_traffic(ports[n as usize % ports.len()], n / ports.len() as u64, hello);
                    connections.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let check_io = || {
            let started = Instant::now();
            while started.elapsed() < Duration::from_secs(8) || rounds < 3 {
                rounds += 1;
                fs::write(fx.path("data/one"), random_bytes(rounds, 400_000 + rounds as usize)).unwrap();
                let to = format!("/file-{rounds}");
                fx.run(&["-c", &name, "fs", "put", "-q", "data/one", &to]).assert_success();
                fx.run(&["-c", &name, "fs", "get", "-q", &to, "data/back"]).assert_success();
                assert!(fs::read(fx.path("data/back")).unwrap() == random_bytes(rounds, 400_000 + rounds as usize));
                fs::remove_file(fx.path("data/back")).unwrap();
            }
        };
        fs::create_dir_all(fx.path("data")).unwrap();
        std::os::unix::fs::chown(fx.path("data"), owner(&fx.path("dev")), None).unwrap();
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(check_io));
        over.store(true, Ordering::Relaxed);
        if let Err(e) = result {
            std::panic::resume_unwind(e);
        }
    });
    println!(
        "made {} malformed connections to {} ports while writing and reading {rounds} files",
        connections.load(Ordering::Relaxed),
        ports.len()
    );
    let output = fx.process("dev").output().unwrap();
    assert!(!output.contains("restarting it"), "a server exited: {output}");
    for log in files(&fx.path("dev")).into_keys().filter(|p| p.extension().is_some_and(|e| e == "log")) {
        let text = fs::read_to_string(&log).unwrap();
        assert!(!text.contains("panicked"), "{}: {text}", log.display());
    }
    fx.stop("dev");
}
fn owner(path: &Path) -> Option<u32> {
    use std::os::unix::fs::MetadataExt;
    fs::metadata(path).ok().map(|m| m.uid())
}

/// Uploads files until one fails with an error containing `words`. Returns the number of complete uploads.
fn fill(fx: &Fixture, name: &str, prefix: &str, words: &[&str]) -> u64 {
    for n in 0..40 {
        fs::write(fx.path("piece"), random_bytes(n, 6_000_000)).unwrap();
        let output = fx.run_on_cluster(name, 0, &["fs", "put", "-q", "piece", &format!("/{prefix}{n}")]);
        if output.code != Some(0) {
            output.assert_error(words);
            return n;
        }
    }
    panic!("the disk never became full");
}
#[track_caller]
fn assert_content(fx: &Fixture, name: &str, path: &str, seed: u64) {
    fx.run_on_cluster(name, 0, &["fs", "get", "-q", path, "back"]).assert_success();
    assert!(fs::read(fx.path("back")).unwrap() == random_bytes(seed, 6_000_000), "{path} has the wrong content");
    fs::remove_file(fx.path("back")).unwrap();
}

#[test]
fn full_disk_rejects_writes_and_recovers() {
    let mut fx = Fixture::new("space");
    if !fx.small_disk("disk", 152) {
        return;
    }
    fx.create_cluster("bad", "mds", 0);
    fx.make_cs("bad", "disk/cs", 0, 1).assert_success();
    fx.start("cs", &["csd", "-r", "disk/cs"], "is listening on");
    fx.wait_servers("bad", 0, 1);

    // Fill the disk with cluster data.
    let complete = fill(&fx, "bad", "file", &["free space"]);
    assert!(complete >= 3, "full after {complete} files");
    for n in 0..complete {
        assert_content(&fx, "bad", &format!("/file{n}"), n);
    }
    for n in 0..=complete {
        fx.run_on_cluster("bad", 0, &["fs", "rm", &format!("/file{n}")]);
    }
    let put = |fx: &Fixture, to: &str| fx.run_on_cluster("bad", 0, &["fs", "put", "-q", "piece", to]);
    wait_until("space to be freed", TIMEOUT, || put(&fx, "/again").code == Some(0)).unwrap();

    // Fill the disk from outside the cluster.
    fs::write(fx.path("piece"), random_bytes(77, 6_000_000)).unwrap();
    fx.run_on_cluster("bad", 0, &["fs", "rm", "/again"]).assert_success();
    wait_until("an upload to succeed", TIMEOUT, || put(&fx, "/kept").code == Some(0)).unwrap();
    let mut hog = fs::File::create(fx.path("disk/hog")).unwrap();
    while hog.write_all(&[1; 1 << 16]).is_ok() {}
    let complete = fill(&fx, "bad", "more", &["free space"]);
    assert_content(&fx, "bad", "/kept", 77);
    fx.stop("cs");
    fx.start("cs", &["csd", "-r", "disk/cs"], "is listening on");
    fx.wait_servers("bad", 0, 1);
    assert_content(&fx, "bad", "/kept", 77);
    (0..complete).for_each(|n| assert_content(&fx, "bad", &format!("/more{n}"), n));
    drop(hog);
    fs::remove_file(fx.path("disk/hog")).unwrap();
    for n in 0..=complete {
        fx.run_on_cluster("bad", 0, &["fs", "rm", &format!("/more{n}")]);
    }
    wait_until("uploads to resume", TIMEOUT, || put(&fx, "/resumed").code == Some(0)).unwrap();
    assert_content(&fx, "bad", "/kept", 77);
}
