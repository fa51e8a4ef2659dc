//! Story: the manual, line by line. Three hosts at the printed addresses, each a clean system with the package installed, run every command
//! that the two pages print, in their order. Once for each way in which hosts find the cluster.

mod commands;

use crate::operations::debian_package::{self, Tree};
use crate::operations::discovery::PRINTED;
use anyhow::{Context, Result, bail, ensure};
use commands::{AFTER, LINES, Line, TESTCL};
use std::path::PathBuf;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::hosts::{Hosts, Make, dns};
use testkit::process::wait_until;
use testkit::product::{Product, Said};
use testkit::tools;
use testkit::work_dir::Stage;

const HOSTS: usize = 3;
/// It answers questions about names, and asks some.
const NAMES: usize = 4;
const PATIENCE: Duration = Duration::from_secs(120);
/// Ways to find a cluster: what `pstorage.conf` allows, and what stands before each command.
const WAYS: [(&str, &str, &str); 4] =
    [("dns", "dns", ""), ("zeroconf", "zeroconf", ""), ("list", "list", ""), ("address", "list", " -b 192.168.0.1")];

/// Runs it; the line to print.
pub fn run(a: &Arguments) -> Result<String> {
    a.parts(&WAYS.map(|w| w.0))?;
    [("named", "bind9"), ("host", "bind9-host")].into_iter().try_for_each(|(what, from)| tools::package(what, from))?;
    let debian = tools::debian()?;
    let stage = Stage::set(a)?;
    let product = Product::copied(stage.dir())?;
    let deb = debian_package::package(&product, stage.dir())?;
    let mut played = vec![];
    for (way, find_by, option) in WAYS.into_iter().filter(|w| a.wants(w.0)) {
        let dir = stage.dir().join(way);
        let trees = (1..=HOSTS).map(|n| Tree::over(&debian, &dir.join(format!("system{n}")), &deb));
        let trees: Vec<Tree> = trees.collect::<Result<_>>()?;
        // They see what is mounted now; and they end before it is unmounted.
        let hosts = Hosts::new(&dir.join("hosts"), NAMES, &Make::default())?;
        let roots = trees.iter().map(|t| t.point.clone()).collect();
        let mut g = Ground { hosts, roots, option };
        g.play(way, find_by).with_context(|| format!("by {way}"))?;
        drop(g);
        drop(trees);
        played.push(way);
    }
    stage.clear()?;
    Ok(format!(
        "{} printed lines and {} more on {HOSTS} hosts with the package installed, by {}",
        LINES.len(),
        AFTER.len(),
        played.join(", ")
    ))
}

struct Ground {
    hosts: Hosts,
    roots: Vec<PathBuf>,
    /// For commands that have to be told where the cluster is.
    option: &'static str,
}

impl Ground {
    fn play(&mut self, way: &str, find_by: &str) -> Result<()> {
        for n in 1..=HOSTS {
            self.install(n, way, find_by)?;
        }
        if way == "dns" {
            let zone = format!("{PRINTED}{TESTCL}");
            self.hosts.named(NAMES, &[("pstorage.test", &zone, "allow-transfer { any; };")], "")?;
            self.hosts.searches(NAMES, "pstorage.test", &[NAMES])?;
        }
        println!("\n== {way}");
        for line in LINES.iter().chain(&AFTER).filter(|l| l.host <= HOSTS || way == "dns") {
            self.line(line)?;
        }
        for (n, stop) in (1..=HOSTS).flat_map(|n| [(n, "umount MOUNTPOINT"), (n, "service pstorage-csd stop")]) {
            self.run(n, stop, "")?;
        }
        Ok(())
    }
    /// What a host is before the manual begins.
    fn install(&mut self, n: usize, way: &str, find_by: &str) -> Result<()> {
        let root = &self.roots[n - 1];
        let write = |path: &str, text: &str| -> Result<()> {
            let path = root.join(path);
            std::fs::create_dir_all(path.parent().context("a folder")?)?;
            std::fs::write(&path, text).with_context(|| format!("write `{}`", path.display()))
        };
        write("etc/resolv.conf", &if way == "dns" { dns::resolver("pstorage.test", &[NAMES]) } else { String::new() })?;
        if way == "list" {
            write("etc/pstorage/clusters/testcl/bs.list", commands::LIST)?;
        }
        let script = "mount -t proc proc /proc; mount -t tmpfs shm /dev/shm; [ -e /dev/fuse ] || mknod /dev/fuse c 10 229; \
                      mkdir -p /dev/pts; mount -t devpts -o newinstance,ptmxmode=0666 devpts /dev/pts; ln -sf pts/ptmx /dev/ptmx; \
                      dpkg -i /opt/pstorage.deb";
        let said = self.run(n, script, "")?;
        ensure!(said.status.success(), "the package on host{n}: {}{}", said.out, said.err);
        let conf = self.roots[n - 1].join("etc/pstorage/pstorage.conf");
        let text = std::fs::read_to_string(&conf).with_context(|| format!("read `{}`", conf.display()))?;
        Ok(std::fs::write(&conf, format!("{text}\nfind-by = {find_by}\n"))?)
    }
    /// Runs a script in root's home folder; each line of `answers` is typed once it is asked for: a terminal
    /// forgets what came before.
    fn run(&mut self, host: usize, script: &str, answers: &str) -> Result<Said> {
        let asked = |n: usize| format!("until [ $(grep -o assword asked | wc -l) -ge {n} ]; do sleep 0.1; done");
        let typed: String =
            answers.lines().enumerate().map(|(i, a)| format!("{}; echo '{a}'; ", asked(i + 1))).collect();
        let script = match answers {
            "" => format!("cd /root; {script}"),
            // Whoever asks for a password wants a terminal.
            _ => format!("cd /root; : > asked; ({typed} sleep 1) | script -qfec '{script}' asked"),
        };
        let root = (host <= HOSTS).then(|| self.roots[host - 1].clone());
        let h = self.hosts.host(host);
        let mut command = match &root {
            Some(root) => {
                let mut c = h.command("chroot")?;
                c.arg(root).args(["/bin/sh", "-c"]);
                c
            }
            None => {
                let mut c = h.command("/bin/sh")?;
                c.arg("-c");
                c
            }
        };
        command.arg(script);
        h.run(command, PATIENCE)
    }
    /// Runs a printed line until it says what it should: a cluster that has just been started may need a moment.
    fn line(&mut self, l: &Line) -> Result<()> {
        let told = match l.text.strip_prefix("pstorage ") {
            Some(rest) if l.finds && !self.option.is_empty() => format!("pstorage{} {rest}", self.option),
            _ => l.text.into(),
        };
        let mut last = None;
        let good = |s: &Said| s.status.success() && s.out.contains(l.says);
        let waited = wait_until("a printed line", PATIENCE, || {
            let said = self.run(l.host, &told, l.answers);
            let done = said.as_ref().is_ok_and(good) || !l.again;
            last = Some(said);
            done
        });
        let said = last.context("it was never run")??;
        let shown: Vec<&str> = said.out.lines().map(str::trim).filter(|t| !t.is_empty()).collect();
        println!("host{}:~# {told}\n    {}", l.host, shown.join("\n    "));
        if waited.is_err() || !good(&said) {
            bail!("`{told}` on host{} ended with {} and said: {}{}", l.host, said.status, said.out, said.err);
        }
        Ok(())
    }
}
