//! Simulates a new user's first session, including mistakes, and runs `stat` and `top` in an 80x24 terminal. The output
//! is written to `tour.md` in the work directory.

use anyhow::{Result, ensure};
use testkit::arguments::Arguments;
use testkit::hosts::{HostOptions, Operator};
use testkit::tools;
use testkit::work_dir::WorkDir;

const CLIENT_HOST: usize = 4;
const TMUX: &str = "LC_ALL=C.UTF-8 tmux -u -f /dev/null -S /dev/shm/tmux";

/// A command line, its expected exit code, and the hint that its error message must contain.
type Mistake = (&'static str, i32, &'static str);

const NO_CLUSTER: &[Mistake] = &[
    ("pstorage stat", 1, "pstorage discover"),
    ("pstorage -c mycl stat", 1, "-b ADDR"),
    ("pstorage stats", 2, "'stat'"),
    ("pstorage -c mycl make-cs", 2, "--help"),
    ("pstorage service csd start", 6, "cs create"),
    ("pstorage-hwflush-check -s host1 -d /mnt", 1, "pstorage-hwflush-check -l"),
];
const NO_KEY: &[Mistake] =
    &[("pstorage -c mycl stat", 1, "auth login"), ("echo guess | pstorage -c mycl auth-node -P", 1, "try again")];
const BAD_ARGUMENTS: &[Mistake] = &[
    ("pstorage set-attr /mnt/mycl copies=3", 1, "replicas"),
    ("pstorage get-attr /etc", 1, "use -p"),
    ("pstorage set-config cs.log.level=9", 1, "from 0 to 4"),
    ("pstorage revoke /mnt/mycl", 1, "use -R"),
    ("pstorage rm-cs 1025", 1, "cs create"),
    ("pstorage rm-mds 9", 1, "status"),
    ("pstorage stat -S speed", 1, "iolat"),
    ("pstorage top > /dev/null", 1, "stat"),
];
const UNPRIVILEGED: &[Mistake] = &[
    ("pstorage -c mycl stat", 1, "root"),
    ("pstorage-mount -c mycl /mnt/mycl", 1, "root"),
    ("pstorage service csd stop", 1, "root"),
    ("pstorage -c other make-mds -I -a 127.0.0.1 -r /srv/mds", 1, "that this user can write to"),
];
/// For each screen: a heading, the keys to press, text that must appear and text that must be absent.
const SCREENS: &[(&str, &str, &str, &str)] = &[
    ("`pstorage stat`", "'pstorage stat' Enter", "CLID", "h help"),
    ("`pstorage top`", "clear Enter 'pstorage top' Enter", "h help", "pstorage top"),
    ("`top`: `c` for chunk servers, `/host2` as a filter", "c /host2 Enter", "1026", "1025"),
    ("`top`: `e` for events", "/ Enter e", "password", "CSID"),
    ("`top`: `h` for help", "h", "this help", "AUTH"),
];

struct Tour {
    o: Operator,
    page: String,
    tried: usize,
}

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&[])?;
    ["tmux", "fio"].into_iter().try_for_each(|p| tools::require_program(p, p))?;
    let work_dir = WorkDir::create(a)?;
    let page = "# A tour\n\nThis page shows what a new user sees: common mistakes with their error messages and \
         exit codes, then `stat` and `top` in an 80x24 terminal.\n`cargo xtask e2e first-use --keep` runs \
         the commands on four hosts and writes this page to `tour.md` in its work directory.\n";
    let mut t =
        Tour { o: Operator::new(work_dir.dir(), CLIENT_HOST, &HostOptions::default())?, page: page.into(), tried: 0 };
    t.section("Without a cluster", CLIENT_HOST, "", NO_CLUSTER)?;
    t.o.create_cluster()?;
    t.o.mount(CLIENT_HOST)?;
    t.section("On a host without a key", CLIENT_HOST, "PSTORAGE_CONFIG=/dev/shm/new", NO_KEY)?;
    t.section("Wrong arguments", CLIENT_HOST, "", BAD_ARGUMENTS)?;
    t.section("Without privileges", 1, "setpriv --reuid 65534 --regid 65534 --clear-groups", UNPRIVILEGED)?;
    t.screens()?;
    let Tour { o, page, tried } = t;
    let page = page.replace(&format!("{}/host1", o.hosts.dir().display()), "");
    drop(o);
    print!("{page}");
    std::fs::write(work_dir.dir().join("tour.md"), page)?;
    work_dir.remove()?;
    Ok(format!(
        "{tried} mistakes, each with the expected exit code and a next step; {} screens fit 80x24",
        SCREENS.len()
    ))
}

impl Tour {
    /// Runs the commands and adds them to the page. `prefix` is prepended to the shell that runs each one.
    fn section(&mut self, heading: &str, host: usize, prefix: &str, tries: &[Mistake]) -> Result<()> {
        let (mut results, mut wrong) = (vec![], vec![]);
        for (line, code, next) in tries {
            match self.o.expect_output(host, &format!("{prefix} sh -c '{line}'"), *code, next) {
                Ok(answer) => results.push(format!("$ {line}\n{}\n[exit code {code}]", answer.trim_end())),
                Err(e) => wrong.push(format!("{e:#}")),
            }
        }
        ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
        self.tried += tries.len();
        self.show(heading, &results.join("\n\n"));
        Ok(())
    }
    fn show(&mut self, heading: &str, text: &str) {
        self.page += &format!("\n## {heading}\n\n```text\n{}\n```\n", text.trim_end());
    }
    fn screens(&mut self) -> Result<()> {
        let fio = "fio --name=/mnt/mycl/load --size=16M --direct=1 --rw=randrw --rate_iops=100 --fsync=32 --time_based --runtime=600";
        let load = self.o.command(CLIENT_HOST, fio)?;
        self.o.hosts.host(CLIENT_HOST).spawn("fio", load)?;
        self.o.run_ok(
            CLIENT_HOST,
            &format!("sleep 25; {TMUX} set -g status off \\; new -d -x 80 -y 24 \"PS1='$ ' sh\"; sleep 1"),
        )?;
        for (heading, keys, there, gone) in SCREENS {
            self.o.run_ok(CLIENT_HOST, &format!("{TMUX} send {keys}; sleep 3"))?;
            // -J joins wrapped lines, so that overlong lines can be detected.
            let script =
                format!("{TMUX} capture-pane -pJ | tee screen; grep -q '{there}' screen; ! grep -q '{gone}' screen");
            let screen = self.o.retry(CLIENT_HOST, &script)?;
            let lines: Vec<&str> = screen.lines().map(str::trim_end).collect();
            let fits = lines.iter().all(|l| l.chars().count() <= 80) && screen.contains("Cluster 'mycl'");
            ensure!(fits, "{heading} does not fit:\n{screen}");
            self.show(heading, &lines.join("\n"));
        }
        self.o.run_ok(CLIENT_HOST, &format!("{TMUX} send q; sleep 2; {TMUX} send 'echo ended $?' Enter"))?;
        self.o.retry(CLIENT_HOST, &format!("{TMUX} capture-pane -p | grep 'ended 0'")).map(drop)
    }
}
