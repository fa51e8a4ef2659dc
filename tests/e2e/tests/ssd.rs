//! Journals on another device and the read cache, by the commands that people use.

#[allow(dead_code, reason = "other tests use the rest of the yard")]
mod fixture;

use fixture::{Yard, files, program};
use std::fs;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;

const NAME: &str = "fast";
const CSD: [&str; 3] = ["csd", "-r", "cs"];

/// A cluster whose only chunk server has its journal below `ssd` and holds the file `/f`, a copy of `in`.
fn yard(name: &str) -> Yard {
    let mut y = Yard::new(name);
    y.found(NAME, "mds", 0);
    let make = ["make-cs", "-r", "cs", "--segment=8", "--ring=1", "-j", "ssd", "-s", "72"];
    y.ask(NAME, 0, &make).refused(&["`ssd`", "mount"]);
    fs::create_dir(y.at("ssd")).unwrap();
    y.ask(NAME, 0, &make).good();
    y.start("cs", &CSD, "listens at");
    y.wait_servers(NAME, 0, 1);
    fs::write(y.at("in"), (0..30_000u32).flat_map(u32::to_le_bytes).collect::<Vec<_>>()).unwrap();
    y.ask(NAME, 0, &["fs", "put", "in", "/f"]).good();
    y
}
/// The only journal that there is, and its MiB.
fn journal(y: &Yard) -> (PathBuf, u64) {
    let is_one = |p: &PathBuf| !p.is_symlink() && p.file_name().unwrap().to_string_lossy().starts_with("journal");
    let all: Vec<_> = files(&y.at("")).into_iter().filter(|f| is_one(&f.0)).collect();
    let [(path, bytes)] = &all[..] else { panic!("{all:?}") };
    (path.clone(), bytes >> 20)
}
fn serves(y: &mut Yard) {
    y.start("again", &CSD, "listens at");
    y.ask(NAME, 0, &["fs", "get", "/f", "out"]).good();
    assert!(fs::read(y.at("out")).unwrap() == fs::read(y.at("in")).unwrap());
    fs::remove_file(y.at("out")).unwrap();
    y.stop("again");
}
fn configure(y: &Yard, words: &[&str]) -> fixture::Said {
    y.call(&[&["configure-cs", "-r", "cs"], words].concat())
}

#[test]
fn a_journal_is_resized_dropped_and_attached_and_leaves_nothing_behind() {
    let mut y = yard("moved");
    configure(&y, &["-d"]).refused(&["in use", "service csd stop"]);
    y.stop("cs");
    // As an interrupted change leaves it.
    let next = journal(&y).0.with_file_name("journal-2");
    std::os::unix::fs::symlink(&next, y.at("cs/store/journal-2")).unwrap();
    fs::write(next.with_extension("creating"), "half").unwrap();
    fs::create_dir(y.at("other")).unwrap();
    for (words, place) in [(&["-s", "73"][..], "ssd"), (&["-m", "other"], "other"), (&["-d"], "cs/store")] {
        configure(&y, words).good();
        let (file, mib) = journal(&y);
        assert!(file.starts_with(y.at(place)) && mib == 73, "{words:?}: {file:?}, {mib} MiB");
    }
    assert_eq!(fs::read_dir(y.at("ssd")).unwrap().count(), 0);
    if y.small_disk("small ssd", 100) {
        configure(&y, &["-a", "small ssd", "-s", "200"]).refused(&["small ssd", "room"]);
        assert!(journal(&y).0.starts_with(y.at("cs")));
        let advice = y.ask(NAME, 0, &["advise-configuration", "--cs", "cs", "--ssd", "small ssd"]).good().text;
        let script = format!("pstorage() {{ {:?} \"$@\"; }}\n{advice}pstorage service csd stop", program());
        let mut sh = std::process::Command::new("sh");
        sh.args(["-ec", &script]).env("PSTORAGE_CONFIG", y.at("etc")).env("PSTORAGE_FIND_BY", "list");
        assert!(sh.output().unwrap().status.success(), "{script}");
        assert!(journal(&y).0.starts_with(y.at("small ssd")) && journal(&y).1 == 80, "{advice}");
        assert!(fs::read_to_string(y.at("etc/services.json")).unwrap().contains("small ssd"));
    }
    serves(&mut y);
}

#[test]
fn without_its_journal_a_server_says_what_to_do() {
    let mut y = yard("lost");
    y.process("cs").kill9().unwrap();
    fs::rename(y.at("ssd"), y.at("away")).unwrap();
    y.call(&CSD).refused(&["/ssd/cs-", "Mount the right device", "rm-cs"]);
    configure(&y, &["-d"]).refused(&["may hold writes"]);
    fs::rename(y.at("away"), y.at("ssd")).unwrap();
    serves(&mut y);
    fs::remove_dir_all(y.at("ssd")).unwrap();
    y.call(&CSD).refused(&["held nothing", "configure-cs"]);
    configure(&y, &["-d"]).good();
    serves(&mut y);
}

#[test]
fn a_mount_reads_from_its_cache_what_is_whole_and_current() {
    if !nix::unistd::geteuid().is_root() {
        return eprintln!("skipped: mounting needs root");
    }
    let mut y = yard("cache");
    y.ask(NAME, 0, &["mount", "-C", "ssd/cache", "a"]).refused(&["-R"]);
    y.ask(NAME, 0, &["mount", "-o", "cache=/c,cachesize=1,cache=none", "a"]).refused(&["cache=none"]);
    let (address, content) = (y.address(0).to_string(), fs::read(y.at("in")).unwrap());
    for (point, cache) in [("a", "ssd/cache"), ("b", "in")] {
        fs::create_dir(y.at(point)).unwrap();
        y.start(point, &["-c", NAME, "-b", &address, "mount", "-f", "-C", cache, "-R", "1", point], "mounted");
    }
    assert!(y.process("b").output().unwrap().contains("without the read cache"));
    assert!(fs::read(y.at("in")).unwrap() == content, "a file that is no cache was overwritten");

    let file = fs::File::options().read(true).custom_flags(nix::libc::O_DIRECT).open(y.at("a/f")).unwrap();
    let twice = |right: &[u8]| {
        for _ in 0..2 {
            let mut block = host::buffer::AlignedBuf::zeroed(4096);
            file.read_exact_at(&mut block, 0).unwrap();
            assert!(block[..] == *right);
        }
    };
    let write = |path, byte, at| {
        let file = fs::File::options().write(true).open(y.at(path)).unwrap();
        file.write_all_at(&[byte; 4096], at).and_then(|()| file.sync_all()).unwrap();
    };
    twice(&content[..4096]);
    write("ssd/cache", 9, 4096);
    twice(&content[..4096]);
    for (path, byte) in [("b/f", 1), ("a/f", 2), ("a/f", 3)] {
        write(path, byte, 0);
        twice(&[byte; 4096]);
    }
    drop(file);
    ["a", "b"].into_iter().for_each(|point| y.stop(point));
    let log = fs::read_to_string(y.at("a.log")).unwrap();
    assert!(log.contains(" 1 found damaged") && !log.contains("cache: 0 of"), "{log}");
}
