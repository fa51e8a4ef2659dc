//! How the program behaves to people and scripts that have nothing but it: every command explains itself with an example and has a
//! page, exit codes mean what the manual says, and whoever has no cluster, no server or no rights is told what to do.
//!
//! Because the program has a test of this kind, cargo builds it wherever it builds all tests: those of other packages use it.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::{chown, symlink};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};

const PROGRAM: &str = env!("CARGO_BIN_EXE_pstorage");
/// Pages that people wrote.
const WRITTEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../package/man");
const NOBODY: u32 = 65_534;

/// A host without anything: a configuration folder of its own.
struct Fresh {
    dir: PathBuf,
    address: String,
}
impl Fresh {
    fn new(name: &str) -> Fresh {
        static NUMBER: AtomicU8 = AtomicU8::new(1);
        let n = NUMBER.fetch_add(1, Ordering::Relaxed);
        let pid = std::process::id();
        let dir = std::env::temp_dir().join(format!("manners-{name}-{pid}"));
        std::fs::create_dir_all(dir.join("etc")).unwrap();
        // Every process and test has a loopback address of its own, so the usual ports are free.
        Fresh { dir, address: format!("127.{}.{}.{n}", 64 + pid / 250 % 64, 1 + pid % 250) }
    }
    fn command(&self, program: &Path, args: &[&str]) -> Command {
        let mut c = Command::new(program);
        c.args(args).current_dir(&self.dir).stdin(Stdio::null()).env("PSTORAGE_CONFIG", self.dir.join("etc"));
        c.env("PSTORAGE_FIND_BY", "list").env_remove("PSTORAGE_NAME");
        c
    }
    fn call(&self, args: &[&str]) -> (i32, String) {
        told(self.command(Path::new(PROGRAM), args).output().unwrap())
    }
    /// Called by another name, as through a link.
    fn as_link(&self, name: &str, args: &[&str]) -> (i32, String) {
        let link = self.dir.join(name);
        if !link.exists() {
            symlink(PROGRAM, &link).unwrap();
        }
        told(self.command(&link, args).output().unwrap())
    }
    /// Ends with that code and says all of these.
    #[track_caller]
    fn says(&self, args: &[&str], code: i32, words: &[&str]) {
        expect(args, self.call(args), code, words);
    }
    /// The first metadata server of a cluster, not started.
    #[track_caller]
    fn found(&self, name: &str) {
        self.says(&["-c", name, "make-mds", "-I", "-a", &self.address, "-r", "mds"], 0, &["Start it with"]);
    }
}
impl Drop for Fresh {
    fn drop(&mut self) {
        let _ = self.call(&["service", "mdsd", "stop"]);
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}
fn told(o: Output) -> (i32, String) {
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

/// What `--help` lists below a command.
fn below(host: &Fresh, command: &[String]) -> Vec<String> {
    let args: Vec<&str> = command.iter().map(String::as_str).chain(["--help"]).collect();
    let (code, help) = host.call(&args);
    assert_eq!(code, 0, "{command:?}: {help}");
    let list = help.split_once("\nCommands:\n").map_or("", |l| l.1);
    // Names are indented by two blanks, what goes on from the line before by more.
    let names = list.lines().take_while(|l| !l.is_empty()).filter_map(|l| l.strip_prefix("  "));
    let names = names.filter(|l| !l.starts_with(' ')).filter_map(|l| l.split_whitespace().next());
    names.filter(|n| *n != "help").map(String::from).collect()
}
fn all_commands(host: &Fresh) -> Vec<Vec<String>> {
    let mut all = vec![vec![]];
    let mut at = 0;
    while at < all.len() {
        let command: Vec<String> = all[at].clone();
        all.extend(below(host, &command).into_iter().map(|n| [&command[..], &[n]].concat()));
        at += 1;
    }
    all
}

#[test]
fn every_command_shows_an_example() {
    let host = Fresh::new("help");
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
    /// They need no cluster.
    const LOCAL: [&str; 7] = ["dev", "discover", "list-services", "service", "mdsd", "csd", "hwflush-check"];
    let host = Fresh::new("wrong");
    std::fs::write(host.dir.join("file"), "x").unwrap();
    for command in all_commands(&host) {
        let mut args: Vec<&str> = command.iter().map(String::as_str).collect();
        host.says(&[&args[..], &["--nonsense"]].concat(), 2, &["--nonsense", "--help"]);
        let needed: &[&str] = match args[..] {
            [first, ..] if LOCAL.contains(&first) => continue,
            ["make-mds" | "make-cs"] => &["-a", &host.address, "-r", "new"],
            ["rm-mds" | "rm-cs"] => &["1025"],
            ["get-attr" | "revoke"] => &["-p", "/"],
            ["set-attr"] => &["-p", "/", "replicas=3"],
            ["set-config"] => &["cs.log.level=3"],
            ["mount"] => &["."],
            ["fs", "put"] => &["file", "/b"],
            ["fs", "get" | "cp" | "mv"] => &["/a", "/b"],
            ["fs", _] => &["/a"],
            _ => &[],
        };
        args.extend(needed);
        match host.call(&args) {
            (2, text) if needed.is_empty() => assert!(text.contains("--help"), "{args:?}: {text}"),
            said if args == ["top"] => expect(&args, said, 1, &["stat"]),
            said => expect(&args, said, 1, &["which cluster?", "pstorage discover"]),
        }
    }
}

/// Pages that a page names under SEE ALSO, in any way of writing them.
fn see_also(page: &str) -> BTreeSet<String> {
    let text =
        page.split_once(".SH SEE ALSO").map_or("", |s| s.1).replace("\\-", "-").replace(".BR ", "").replace(" (", "(");
    let words = text.split(|c: char| c.is_whitespace() || c == ',');
    words.filter_map(|w| w.split_once('(')).map(|(n, s)| format!("{n}.{}", s.trim_end_matches(')'))).collect()
}

#[test]
fn every_command_has_a_page_and_every_page_that_is_named_exists() {
    let host = Fresh::new("pages");
    host.says(&["pages", "pages"], 0, &[]);
    let mut pages = BTreeMap::new();
    for dir in [host.dir.join("pages/man1"), WRITTEN.into()] {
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
        assert!(!named.is_empty(), "{name} leads nowhere");
        for other in named.iter().filter(|n| own(n)) {
            assert!(pages.contains_key(other), "{name} names {other}, which does not exist");
        }
    }
    // Those that the manual of such systems names.
    let overview = see_also(&pages["pstorage-overview.7"]);
    assert!(overview.len() >= 13, "{overview:?}");
}

#[test]
fn exit_codes_are_those_of_the_manual() {
    let host = Fresh::new("codes");
    host.says(&["pages", "pages"], 0, &[]);
    let page = std::fs::read_to_string(host.dir.join("pages/man1/pstorage.1")).unwrap();
    let section = page.split_once(".SH EXIT STATUS\n").unwrap().1.split(".SH").next().unwrap();
    let documented: BTreeSet<i32> =
        section.lines().filter_map(|l| l.strip_prefix(".B ")).map(|c| c.parse().unwrap()).collect();

    let mut seen = BTreeSet::new();
    let mut provoke = |args: &[&str], code: i32, words: &[&str]| {
        host.says(args, code, words);
        seen.insert(code);
    };
    provoke(&["--version"], 0, &["pstorage "]);
    provoke(&["-c", "nowhere", "status"], 1, &["`nowhere` is not known", "-b ADDR"]);
    provoke(&["make-cs"], 2, &["--repository", "--help"]);
    provoke(&["service", "csd", "start"], 6, &["no chunk server is set up on this host", "make-cs"]);
    host.found("codes");
    provoke(&["service", "mdsd", "status"], 3, &["does not run"]);
    // A cluster that answers and has no place for data.
    host.says(&["service", "mdsd", "start"], 0, &["runs, process"]);
    provoke(&["-b", &host.address, "status"], 3, &["start chunk servers"]);

    // mount(8) has codes of its own for its helpers, and passes on options of its own.
    let helper = "mount.fuse.pstorage";
    let mount = ["pstorage://nowhere", "mnt", "-o", "rw,nofail,_netdev"];
    expect(&mount, host.as_link(helper, &mount), 32, &["`nowhere` is not known"]);
    seen.insert(32);
    expect(&["-f"], host.as_link(helper, &["pstorage://nowhere", "mnt", "-f", "-n", "-o", "rw"]), 0, &[]);
    expect(&[], host.as_link(helper, &[]), 1, &["Usage"]);
    assert_eq!(seen, documented);
}

#[test]
fn servers_are_started_stopped_and_found_without_systemd() {
    let host = Fresh::new("service");
    host.found("home");
    host.says(&["service", "mdsd", "start", "elsewhere"], 1, &["no metadata server for `elsewhere`", "home in"]);
    host.says(&["service", "mdsd", "reload"], 1, &["does not run: start it"]);
    host.says(
        &["service", "pstorage-mdsd", "start", "home"],
        0,
        &["metadata server 1 of cluster `home` runs, process"],
    );
    host.says(&["service", "mdsd", "start"], 0, &["runs already"]);
    host.says(&["service", "mdsd", "status", "./mds"], 0, &["runs, process"]);
    host.says(&["service", "mdsd", "reload"], 0, &["reads its description again"]);
    host.says(&["service", "mdsd", "restart"], 0, &["has stopped", "runs, process"]);
    host.says(&["service", "mdsd", "forget", "mds"], 1, &["stop it first"]);
    host.says(&["service", "mdsd", "stop"], 0, &["has stopped"]);
    host.says(&["service", "mdsd", "stop"], 0, &["does not run"]);
    let log = std::fs::read_to_string(host.dir.join("etc/log/mdsd-home-1.log")).unwrap();
    assert!(log.contains("was read again") && log.matches("listens at").count() == 2, "{log}");

    // A server that does not start says why where it was asked for.
    let (store, aside) = (host.dir.join("mds/store"), host.dir.join("aside"));
    std::fs::rename(&store, &aside).unwrap();
    host.says(&["service", "mdsd", "start"], 1, &["does not start", "store` is missing", "log`"]);
    std::fs::rename(&aside, &store).unwrap();

    // A disk that is not there, and one that comes from elsewhere.
    let moved = host.dir.join("moved");
    std::fs::rename(host.dir.join("mds"), &moved).unwrap();
    host.says(&["service", "mdsd", "status"], 3, &["is missing", "mount its disk", "forget"]);
    host.says(&["service", "mdsd", "forget", &host.dir.join("mds").display().to_string()], 0, &[]);
    host.says(&["service", "mdsd", "status"], 6, &["make-mds"]);
    host.says(&["service", "mdsd", "add", "moved"], 0, &["is set up"]);
    host.says(&["service", "mdsd", "start"], 0, &["runs, process"]);

    // By the options of the daemon itself.
    host.says(&["service", "mdsd", "stop"], 0, &[]);
    expect(&["-D"], host.as_link("mdsd", &["-D", "-l", "own.log", "-r", "moved"]), 0, &[]);
    host.says(&["service", "mdsd", "status"], 0, &["runs, process"]);
    assert!(std::fs::read_to_string(host.dir.join("own.log")).unwrap().contains("listens at"));
}

#[test]
fn whoever_has_no_cluster_or_no_rights_is_told_what_to_do() {
    let host = Fresh::new("told");
    host.says(&["status"], 1, &["which cluster?", "-c NAME", "pstorage discover"]);
    let make = ["make-mds", "-I", "-a", &host.address, "-r", "x"];
    host.found("one");
    host.says(&make, 1, &["which cluster?"]);
    // The only one that this host knows is meant; of two, none.
    host.says(&["status"], 1, &["`one`"]);
    host.says(&["-c", "two", "make-mds", "-I", "-a", &host.address, "-r", "mds2"], 0, &[]);
    host.says(&["status"], 1, &["which cluster?", "one, two"]);
    std::fs::write(host.dir.join("etc/pstorage.conf"), "cluster = two\ncolour = red\n").unwrap();
    host.says(&["status"], 1, &["`two`", "line 2: `colour` is not known"]);
    host.says(&["statsu"], 2, &["status", "--help"]);

    // Tests that run without rights have tried it already.
    if chown(host.dir.join("mds2"), Some(NOBODY), Some(NOBODY)).is_ok() {
        let mut other = host.command(Path::new(PROGRAM), &["service", "mdsd", "start", "one"]);
        expect(&["as nobody"], told(other.uid(NOBODY).gid(NOBODY).output().unwrap()), 1, &["another user", "as root"]);
    }
}
