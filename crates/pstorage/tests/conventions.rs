//! Black-box tests of the command line: every command has an example and a man page, exit codes match the manual, and
//! errors about a missing cluster, server or permission suggest a next step.
//!
//! Because this package has an integration test, cargo builds the binary whenever it builds all tests. Tests in other
//! packages rely on that.

#[allow(dead_code, reason = "other tests use the rest")]
#[path = "../../../tests/testkit/src/prerequisite.rs"]
mod prerequisite;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::{chown, symlink};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};

const PROGRAM: &str = env!("CARGO_BIN_EXE_pstorage");
/// The man pages that are written by hand instead of generated.
const STATIC_MAN_PAGES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../package/man");
const UNPRIVILEGED_ID: u32 = 65_534;

/// An unconfigured host, simulated by a private configuration directory.
struct TestHost {
    dir: PathBuf,
    address: String,
}
impl TestHost {
    fn new(name: &str) -> TestHost {
        static NUMBER: AtomicU8 = AtomicU8::new(1);
        let n = NUMBER.fetch_add(1, Ordering::Relaxed);
        let pid = std::process::id();
        let dir = std::env::temp_dir().join(format!("cli-{name}-{pid}"));
        std::fs::create_dir_all(dir.join("etc")).unwrap();
        // Each test in each process gets its own loopback address, so the default ports are free.
        TestHost { dir, address: format!("127.{}.{}.{n}", 64 + pid / 250 % 64, 1 + pid % 250) }
    }
    fn command(&self, program: &Path, args: &[&str]) -> Command {
        let mut c = Command::new(program);
        c.args(args).current_dir(&self.dir).stdin(Stdio::null()).env("PSTORAGE_CONFIG", self.dir.join("etc"));
        c.env("PSTORAGE_FIND_BY", "list").env_remove("PSTORAGE_NAME");
        c
    }
    fn call(&self, args: &[&str]) -> (i32, String) {
        code_and_output(self.command(Path::new(PROGRAM), args).output().unwrap())
    }
    /// Runs the program through a symlink called `name`.
    fn as_link(&self, name: &str, args: &[&str]) -> (i32, String) {
        let link = self.dir.join(name);
        if !link.exists() {
            symlink(PROGRAM, &link).unwrap();
        }
        code_and_output(self.command(&link, args).output().unwrap())
    }
    /// Asserts that the command exits with `code` and that its output contains all of `words`.
    #[track_caller]
    fn assert_output(&self, args: &[&str], code: i32, words: &[&str]) {
        expect(args, self.call(args), code, words);
    }
    /// Creates a cluster with one metadata server, without starting it.
    #[track_caller]
    fn create_cluster(&self, name: &str) {
        self.assert_output(&["-c", name, "make-mds", "-I", "-a", &self.address, "-r", "mds"], 0, &["Start it with"]);
    }
}
impl Drop for TestHost {
    fn drop(&mut self) {
        let _ = self.call(&["service", "mdsd", "stop"]);
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}
fn code_and_output(o: Output) -> (i32, String) {
    (o.status.code().unwrap_or(-1), String::from_utf8_lossy(&[o.stdout, o.stderr].concat()).into_owned())
}
#[track_caller]
fn expect(args: &[&str], (ended, text): (i32, String), code: i32, words: &[&str]) {
    assert_eq!(ended, code, "{args:?}: {text}");
    assert!(!text.contains("panicked"), "{args:?}: {text}");
    for w in words {
        assert!(text.contains(w), "{args:?}: `{w}` is missing in: {text}");
    }
}

/// Returns the subcommands that `--help` lists for a command, or that `help --all` lists for the program.
fn subcommands(host: &TestHost, command: &[String]) -> Vec<String> {
    let flags = if command.is_empty() { &["help", "--all"][..] } else { &["--help"] };
    let args: Vec<&str> = command.iter().map(String::as_str).chain(flags.iter().copied()).collect();
    let (code, help) = host.call(&args);
    assert_eq!(code, 0, "{command:?}: {help}");
    let list = match command {
        // The program's own commands are listed under several headings.
        [] => help.split_once("\nUsage:").and_then(|l| l.1.split_once("\nOptions:\n")),
        _ => help.split_once("\nCommands:\n").and_then(|l| l.1.split_once("\n\n")),
    };
    // Names are indented by two spaces, and continuation lines by more.
    let names = list.map_or("", |l| l.0).lines().filter_map(|l| l.strip_prefix("  "));
    let names = names.filter(|l| !l.starts_with(' ')).filter_map(|l| l.split_whitespace().next());
    names.filter(|n| *n != "help").map(String::from).collect()
}
fn all_commands(host: &TestHost) -> Vec<Vec<String>> {
    let mut all = vec![vec![]];
    let mut at = 0;
    while at < all.len() {
        let command: Vec<String> = all[at].clone();
        all.extend(subcommands(host, &command).into_iter().map(|n| [&command[..], &[n]].concat()));
        at += 1;
    }
    all
}

#[test]
fn help_lists_every_visible_command_exactly_once() {
    let host = TestHost::new("groups");
    host.assert_output(&["pages", "pages"], 0, &[]);
    // The man page lists the commands as they are defined, without the table of groups.
    let page = std::fs::read_to_string(host.dir.join("pages/man1/pstorage.1")).unwrap().replace("\\-", "-");
    let section = page.split_once(".SH SUBCOMMANDS\n").unwrap().1.split(".SH").next().unwrap();
    let pages = section.split(".TP\n").filter_map(|entry| entry.lines().next()?.strip_suffix("(1)"));
    let mut defined: Vec<&str> = pages.map(|name| name.trim_start_matches("pstorage-")).collect();
    let mut listed = subcommands(&host, &[]);
    assert_eq!(listed[0], "status");
    defined.sort_unstable();
    listed.sort_unstable();
    assert_eq!(listed, defined);
    let (_, help) = host.call(&["--help"]);
    assert_eq!(host.call(&["help"]), (0, help));
    let bare = host.command(Path::new(PROGRAM), &[]).env_remove("PSTORAGE_FIND_BY").output().unwrap();
    expect(&[], code_and_output(bare), 2, &["Everyday commands:"]);
    let with_option = host.command(Path::new(PROGRAM), &[]).env("PSTORAGE_FIND_BY", "list").output().unwrap();
    expect(&[], code_and_output(with_option), 2, &["Everyday commands:"]);
}

#[test]
fn the_short_help_fits_a_screen_and_a_half_and_leads_to_the_full_one() {
    let host = TestHost::new("short");
    let (code, help) = host.call(&["--help"]);
    assert!(code == 0 && help.lines().count() <= 36 && help.contains("`pstorage help --all`"), "{help}");
    assert!(help.lines().skip(1).all(|line| line.len() <= 80), "{help}");
    let rows = help.split_once("\nExamples:").unwrap().0.lines().filter_map(|line| line.strip_prefix("  "));
    let (listed, all) = (Vec::from_iter(rows.filter_map(|row| row.split(' ').next())), subcommands(&host, &[]));
    assert!(listed.len() > 10 && listed.iter().all(|name| all.iter().any(|known| known == name)), "{listed:?}");
    for rare in ["make-mds", "get-config", "mdsd", "libvirt-hook"] {
        assert!(!listed.contains(&rare) && all.iter().any(|known| known == rare), "{rare}");
    }
    let full = host.call(&["help", "--all"]);
    assert!(full.1.contains("--bootstrap") && full.1.contains("Exit codes:"), "{}", full.1);
    assert_eq!(host.call(&["--help", "--all"]), full);
    assert_eq!(host.call(&["-c", "x", "help", "--all"]), full);
    assert_eq!(host.call(&["help", "config", "set"]), host.call(&["config", "set", "--help"]));
}

#[test]
fn the_commands_of_other_systems_get_a_tip() {
    let host = TestHost::new("guesses");
    for (line, code, tip) in [
        ("health", 2, "`pstorage status`"),
        ("-c x snapshot create vm1", 2, "`pstorage volume snapshot VOLUME@NAME`"),
        ("snapshot list vm1", 2, "`pstorage volume snapshots VOLUME`"),
        ("volume restore vm1", 2, "`pstorage volume undelete VOLUME`"),
        ("volume restore vm1", 2, "`pstorage backup restore`"),
        ("volume copy vm1 vm2", 2, "`pstorage volume flatten NEW`"),
        ("volume snapshot vm1", 1, "`pstorage volume snapshot vm1@monday`"),
        ("volume snapshot list vm1", 1, "`pstorage volume snapshots VOLUME`"),
        ("volume snapshot create vm1@a", 1, "`pstorage volume snapshot VOLUME@NAME`"),
        ("volume clone vm1 c1", 1, "`pstorage volume clone vm1@base c1`"),
    ] {
        host.assert_output(&Vec::from_iter(line.split(' ')), code, &[tip]);
    }
    assert!(!host.call(&["health"]).1.contains("auth"));
    assert_eq!(host.call(&["version"]), host.call(&["--version"]));
}

#[test]
fn older_names_point_to_current_ones_and_keep_their_completions() {
    let host = TestHost::new("older");
    host.assert_output(&["pages", "pages"], 0, &[]);
    let completions = std::fs::read_to_string(host.dir.join("pages/completions/pstorage.bash")).unwrap();
    let (_, help) = host.call(&["help", "--all"]);
    let rows = Vec::from_iter(help.lines().filter_map(|line| line.split_once("  Now ")));
    assert!(rows.len() >= 19, "{help}");
    for (older, current) in rows {
        let older = older.trim();
        assert!(completions.contains(&format!("pstorage,{older})")), "{older} has no completion");
        for name in current.split('`').skip(1).step_by(2) {
            host.assert_output(&[older, "--help"], 0, &["is an older name", &format!("`pstorage {name}`")]);
            let args = Vec::from_iter(name.split(' ').chain(["--help"]));
            host.assert_output(&args, 0, &[&format!("Usage: pstorage {name}")]);
        }
    }
}

#[test]
fn every_command_shows_an_example() {
    let host = TestHost::new("help");
    let all = all_commands(&host);
    assert!(all.len() > 25, "{all:?}");
    for command in all {
        let args: Vec<&str> = command.iter().map(String::as_str).chain(["--help"]).collect();
        let (_, help) = host.call(&args);
        let example = help.split_once("\nExample").map_or("", |e| e.1);
        let name = command.last().map_or("pstorage", String::as_str);
        assert!(example.lines().skip(1).any(|l| l.starts_with("  ") && l.contains(name)), "{command:?}: {help}");
    }
}

#[test]
fn every_command_answers_wrong_arguments_and_a_missing_cluster_with_a_next_step() {
    /// Commands that need no cluster.
    const LOCAL: [&str; 9] =
        ["showmapped", "dev", "discover", "ha", "list-services", "service", "mdsd", "csd", "hwflush-check"];
    let host = TestHost::new("wrong");
    std::fs::write(host.dir.join("file"), "x").unwrap();
    for command in all_commands(&host) {
        let mut args: Vec<&str> = command.iter().map(String::as_str).collect();
        host.assert_output(&[&args[..], &["--nonsense"]].concat(), 2, &["--nonsense", "--help"]);
        let needed: &[&str] = match args[..] {
            [first, ..] if LOCAL.contains(&first) => continue,
            ["metadata", "verify" | "rebuild" | "recover" | "restore"] | ["web", "openapi"] => continue,
            ["volume", "mapped"] | ["kubernetes", "guard"] | ["host", "memory"] => continue,
            ["kubernetes", "storage"] => &["--release", "a", "--pod", "a", "--address", "127.0.0.1"],
            ["backup", "create" | "restore"] => &["a"],
            // They must work when the cluster is gone.
            ["backup", ..] => continue,
            ["mirror", "add" | "sync" | "pause" | "resume" | "test" | "switch" | "failback" | "remove"] => &["a"],
            ["mirror", "promote"] => &["a", "--force"],
            ["mirror", "peer", "token" | "add" | "set"] => &["a", "--volumes", "a"],
            // They serve whichever clusters the devices of this host belong to.
            ["proxmox", "monitor"] | ["disk", "unlock"] => continue,
            ["proxmox", "status" | "list"] => &["--storage", "a"],
            ["metadata", "backup" | "accept-loss"] => &["/a"],
            ["make-mds" | "make-cs"] | ["mds" | "cs", "create"] => &["-a", &host.address, "-r", "new"],
            ["rm-mds" | "rm-cs"] | ["mds" | "cs", "remove"] | ["maintenance", _] => &["1025"],
            ["get-attr" | "revoke"] | ["attr", "get"] | ["fs", "revoke"] => &["-p", "/"],
            ["set-attr"] | ["attr", "set"] => &["-p", "/", "replicas=3"],
            ["set-config"] | ["config", "set"] => &["cs.log.level=3"],
            ["config", "get"] => &["cs.log.level"],
            ["auth", "revoke"] => &["a"],
            ["volume", "snapshot-priority"] => &["a@b", "1"],
            ["volume", "create" | "resize" | "snapshot-limit"] => &["a", "--size", "1G"],
            ["volume", "rename" | "import" | "export"] => &["a", "file"],
            ["volume", "info" | "set" | "delete" | "map"] | ["map"] => &["a"],
            ["csi", "controller" | "node"] => &["--socket", "socket"],
            ["nbd"] => &["--socket", "socket"],
            ["vhost-user"] => &["a", "--socket", "socket"],
            ["iscsi", "create"] => &["-n", "a"],
            ["iscsi", "serve"] => &["-t", "a", "--portal", &host.address],
            ["iscsi", "account-add"] => &["-t", "a", "-u", "a"],
            ["share", "add"] => &["smb", "/a", "--address", "192.0.2.1"],
            ["fs", "schedule"] => &["/a", "--every", "1h", "--keep", "1"],
            ["fs", "rollback" | "snapshot"] => &["/a@b"],
            ["mount"] => &["."],
            ["web", "token", "create" | "revoke"] => &["a"],
            ["lock", "run"] => &["a", "--", "true"],
            ["web", "user", "add" | "set"] => &["a", "--role", "viewer"],
            ["web", "user", "password" | "remove"] => &["a"],
            ["group", "resolve"] => &["a:b"],
            ["node", "fence" | "unfence" | "remove"]
            | ["group", "members" | "watch" | "join"]
            | ["lock", "dump" | "purge"] => &["a"],
            ["fs", "put"] => &["file", "/b"],
            ["fs", "get" | "cp" | "mv" | "clone"] => &["/a", "/b"],
            ["fs", "locks"] => &[],
            ["fs", _] => &["/a"],
            _ => &[],
        };
        args.extend(needed);
        match host.call(&args) {
            (2, text) if needed.is_empty() => assert!(text.contains("--help"), "{args:?}: {text}"),
            result if args == ["top"] => expect(&args, result, 1, &["stat"]),
            result => expect(&args, result, 1, &["no cluster specified", "pstorage discover"]),
        }
    }
}

/// Returns the pages listed under SEE ALSO, in either roff notation.
fn see_also(page: &str) -> BTreeSet<String> {
    let text =
        page.split_once(".SH SEE ALSO").map_or("", |s| s.1).replace("\\-", "-").replace(".BR ", "").replace(" (", "(");
    let words = text.split(|c: char| c.is_whitespace() || c == ',');
    words.filter_map(|w| w.split_once('(')).map(|(n, s)| format!("{n}.{}", s.trim_end_matches(')'))).collect()
}

#[test]
fn every_command_has_a_page_and_every_page_that_is_named_exists() {
    let host = TestHost::new("pages");
    host.assert_output(&["pages", "pages"], 0, &[]);
    let mut pages = BTreeMap::new();
    for dir in [host.dir.join("pages/man1"), STATIC_MAN_PAGES.into()] {
        for e in std::fs::read_dir(dir).unwrap().map(Result::unwrap) {
            let text = std::fs::read_to_string(e.path()).unwrap();
            let before = pages.insert(e.file_name().into_string().unwrap(), text);
            assert!(before.is_none(), "{:?} is there twice", e.file_name());
        }
    }
    for command in all_commands(&host) {
        let name = match &command[..] {
            [link] if link == "mdsd" || link == "csd" => link.clone(),
            names => [&["pstorage".to_string()], names].concat().join("-"),
        };
        let page = pages.get(&format!("{name}.1")).unwrap_or_else(|| panic!("{name} has no page"));
        assert!(page.contains(".SH EXAMPLES"), "{name}: {page}");
    }
    let own = |n: &String| n.starts_with("pstorage") || n.starts_with("mdsd.") || n.starts_with("csd.");
    for (name, page) in &pages {
        let named = see_also(page);
        assert!(!named.is_empty(), "{name} has no SEE ALSO entries");
        for other in named.iter().filter(|n| own(n)) {
            assert!(pages.contains_key(other), "{name} names {other}, which does not exist");
        }
    }
    // The overview must link to every page that the original Parallels manual lists.
    let overview = see_also(&pages["pstorage-overview.7"]);
    assert!(overview.len() >= 13, "{overview:?}");
}

#[test]
fn exit_codes_are_those_of_the_manual() {
    let host = TestHost::new("codes");
    host.assert_output(&["pages", "pages"], 0, &[]);
    let page = std::fs::read_to_string(host.dir.join("pages/man1/pstorage.1")).unwrap();
    let section = page.split_once(".SH EXIT STATUS\n").unwrap().1.split(".SH").next().unwrap();
    let documented: BTreeSet<i32> =
        section.lines().filter_map(|l| l.strip_prefix(".B ")).map(|c| c.parse().unwrap()).collect();

    let mut seen = BTreeSet::new();
    let mut provoke = |args: &[&str], code: i32, words: &[&str]| {
        host.assert_output(args, code, words);
        seen.insert(code);
    };
    provoke(&["--version"], 0, &["pstorage "]);
    provoke(&["-c", "nowhere", "status"], 1, &["`nowhere` not found", "-b ADDR"]);
    provoke(&["make-cs"], 2, &["--repository", "--help"]);
    provoke(&["service", "csd", "start"], 6, &["no chunk server is configured on this host", "cs create"]);
    std::fs::write(host.dir.join("invalid.xml"), "<cib><configuration><nonsense/></configuration></cib>").unwrap();
    provoke(&["ha", "verify", "-x", "invalid.xml"], 78, &["nonsense"]);
    host.create_cluster("codes");
    provoke(&["service", "mdsd", "status"], 3, &["is not running"]);
    // A cluster that responds but has no chunk servers.
    host.assert_output(&["service", "mdsd", "start"], 0, &["is running, pid"]);
    provoke(&["-b", &host.address, "status"], 3, &["[too-few-cs]", "disk add PATH"]);

    // mount(8) expects its own exit codes from helpers and passes its own options to them.
    let helper = "mount.fuse.pstorage";
    let mount = ["pstorage://nowhere", "mnt", "-o", "rw,nofail,_netdev"];
    expect(&mount, host.as_link(helper, &mount), 32, &["`nowhere` not found"]);
    seen.insert(32);
    expect(&["-f"], host.as_link(helper, &["pstorage://nowhere", "mnt", "-f", "-n", "-o", "rw"]), 0, &[]);
    expect(&[], host.as_link(helper, &[]), 1, &["Usage"]);
    // The `nodes` end-to-end test provokes this one, which needs a gateway and an agent.
    seen.insert(77);
    assert_eq!(seen, documented);
}

#[test]
fn servers_are_started_stopped_and_found_without_systemd() {
    let host = TestHost::new("service");
    host.create_cluster("home");
    host.assert_output(
        &["service", "mdsd", "start", "elsewhere"],
        1,
        &["no metadata server for `elsewhere`", "home in"],
    );
    host.assert_output(&["service", "mdsd", "reload"], 1, &["is not running; start it"]);
    host.assert_output(
        &["service", "pstorage-mdsd", "start", "home"],
        0,
        &["metadata server 1 of cluster `home` is running, pid"],
    );
    host.assert_output(&["service", "mdsd", "start"], 0, &["is already running"]);
    host.assert_output(&["service", "mdsd", "status", "./mds"], 0, &["is running, pid"]);
    host.assert_output(&["service", "mdsd", "reload"], 0, &["is reloading its configuration"]);
    host.assert_output(&["service", "mdsd", "restart"], 0, &["has stopped", "is running, pid"]);
    host.assert_output(&["service", "mdsd", "unregister", "mds"], 1, &["stop it first"]);
    host.assert_output(&["service", "mdsd", "stop"], 0, &["has stopped"]);
    host.assert_output(&["service", "mdsd", "stop"], 0, &["is not running"]);
    let log = std::fs::read_to_string(host.dir.join("etc/log/mdsd-home-1.log")).unwrap();
    assert!(log.contains("reloaded") && log.matches("is listening on").count() == 2, "{log}");

    // A startup failure is reported by the command that started the server.
    let (store, aside) = (host.dir.join("mds/store"), host.dir.join("aside"));
    std::fs::rename(&store, &aside).unwrap();
    host.assert_output(&["service", "mdsd", "start"], 1, &["failed to start", "store` is missing", "log`"]);
    std::fs::rename(&aside, &store).unwrap();

    // A missing disk, and a disk moved from another host.
    let moved = host.dir.join("moved");
    std::fs::rename(host.dir.join("mds"), &moved).unwrap();
    host.assert_output(&["service", "mdsd", "status"], 3, &["is missing", "mount its disk", "unregister"]);
    host.assert_output(&["service", "mdsd", "unregister", &host.dir.join("mds").display().to_string()], 0, &[]);
    host.assert_output(&["service", "mdsd", "status"], 6, &["mds create"]);
    host.assert_output(&["service", "mdsd", "add", "moved"], 0, &["Registered"]);
    host.assert_output(&["service", "mdsd", "start"], 0, &["is running, pid"]);

    // Start the server directly, with the daemon's own options.
    host.assert_output(&["service", "mdsd", "stop"], 0, &[]);
    expect(&["-D"], host.as_link("mdsd", &["-D", "-l", "own.log", "-r", "moved"]), 0, &[]);
    host.assert_output(&["service", "mdsd", "status"], 0, &["is running, pid"]);
    assert!(std::fs::read_to_string(host.dir.join("own.log")).unwrap().contains("is listening on"));
}

#[test]
fn missing_cluster_or_permission_errors_suggest_a_next_step() {
    let host = TestHost::new("hints");
    host.assert_output(&["status"], 1, &["no cluster specified", "-c NAME", "pstorage discover"]);
    let make = ["make-mds", "-I", "-a", &host.address, "-r", "x"];
    host.create_cluster("one");
    host.assert_output(&make, 1, &["no cluster specified"]);
    // The only known cluster is the default. With two, there is no default.
    host.assert_output(&["status"], 1, &["`one`"]);
    host.assert_output(&["-c", "two", "make-mds", "-I", "-a", &host.address, "-r", "mds2"], 0, &[]);
    host.assert_output(&["status"], 1, &["no cluster specified", "one, two"]);
    std::fs::write(host.dir.join("etc/pstorage.conf"), "cluster = two\ncolour = red\n").unwrap();
    host.assert_output(&["status"], 1, &["`two`", "line 2: unknown option `colour`"]);
    host.assert_output(&["statsu"], 2, &["status", "--help"]);

    if prerequisite::has_root() {
        chown(host.dir.join("mds2"), Some(UNPRIVILEGED_ID), Some(UNPRIVILEGED_ID)).unwrap();
        let mut other = host.command(Path::new(PROGRAM), &["service", "mdsd", "start", "one"]);
        expect(
            &["as another user"],
            code_and_output(other.uid(UNPRIVILEGED_ID).gid(UNPRIVILEGED_ID).output().unwrap()),
            1,
            &["another user", "as root"],
        );
    }
}
