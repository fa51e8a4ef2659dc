//! Runs every command from the manual's overview and discovery pages, in order, on three clean hosts that have the
//! package installed and use the manual's addresses. The run is repeated for each discovery method.

mod commands;

use crate::operations::debian_package::{self, Rootfs};
use crate::operations::discovery::MANUAL_ZONE;
use anyhow::{Context, Result, bail, ensure};
use commands::{FOLLOW_UP, LINES, Line, TESTCL};
use std::path::PathBuf;
use std::time::Duration;
use testkit::arguments::Arguments;
use testkit::hosts::{HostOptions, Hosts, dns};
use testkit::process::wait_until;
use testkit::product::{CommandOutput, Product};
use testkit::tools;
use testkit::work_dir::WorkDir;

const HOSTS: usize = 3;
/// The host that runs the DNS server and the `host` queries.
const DNS_HOST: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(120);
/// Discovery methods as (part name, `find-by` value in `pstorage.conf`, extra command-line option).
const METHODS: [(&str, &str, &str); 4] =
    [("dns", "dns", ""), ("zeroconf", "zeroconf", ""), ("list", "list", ""), ("address", "list", " -b 192.168.0.1")];

/// Runs the test and returns its result line.
pub fn run(a: &Arguments) -> Result<String> {
    a.validate_parts(&METHODS.map(|w| w.0))?;
    [("named", "bind9"), ("host", "bind9-host")]
        .into_iter()
        .try_for_each(|(what, from)| tools::require_program(what, from))?;
    let debian = tools::debian_rootfs()?;
    let work_dir = WorkDir::create(a)?;
    let product = Product::install(work_dir.dir())?;
    let deb = debian_package::build_package(&product, work_dir.dir())?;
    let mut tested = vec![];
    for (method, find_by, option) in METHODS.into_iter().filter(|w| a.is_selected(w.0)) {
        let dir = work_dir.dir().join(method);
        let trees = (1..=HOSTS).map(|n| Rootfs::new(&debian, &dir.join(format!("system{n}")), &deb));
        let trees: Vec<Rootfs> = trees.collect::<Result<_>>()?;
        // Create the hosts after the overlays, so that they see the mounts and are dropped before the unmount.
        let hosts = Hosts::new(&dir.join("hosts"), DNS_HOST, &HostOptions::default())?;
        let roots = trees.iter().map(|t| t.mount_point.clone()).collect();
        let mut fx = Fixture { hosts, roots, option };
        fx.run_examples(method, find_by).with_context(|| format!("using {method}"))?;
        drop(fx);
        drop(trees);
        tested.push(method);
    }
    work_dir.remove()?;
    Ok(format!(
        "{} commands from the manual and {} more on {HOSTS} hosts with the package installed, using {}",
        LINES.len(),
        FOLLOW_UP.len(),
        tested.join(", ")
    ))
}

struct Fixture {
    hosts: Hosts,
    roots: Vec<PathBuf>,
    /// Extra option for commands that need an explicit cluster address.
    option: &'static str,
}

impl Fixture {
    fn run_examples(&mut self, method: &str, find_by: &str) -> Result<()> {
        for n in 1..=HOSTS {
            self.install(n, method, find_by)?;
        }
        if method == "dns" {
            let zone = format!("{MANUAL_ZONE}{TESTCL}");
            self.hosts.start_bind(DNS_HOST, &[("pstorage.test", &zone, "allow-transfer { any; };")], "")?;
            self.hosts.set_resolver(DNS_HOST, "pstorage.test", &[DNS_HOST])?;
        }
        println!("\n== {method}");
        for line in LINES.iter().chain(&FOLLOW_UP).filter(|l| l.host <= HOSTS || method == "dns") {
            self.run_line(line)?;
        }
        for (n, stop) in (1..=HOSTS).flat_map(|n| [(n, "umount MOUNTPOINT"), (n, "service pstorage-csd stop")]) {
            self.run(n, stop, "")?;
        }
        Ok(())
    }
    /// Installs the package and configures discovery, which the manual assumes has been done.
    fn install(&mut self, n: usize, method: &str, find_by: &str) -> Result<()> {
        let root = &self.roots[n - 1];
        let write = |path: &str, text: &str| -> Result<()> {
            let path = root.join(path);
            std::fs::create_dir_all(path.parent().context("the path has no parent directory")?)?;
            std::fs::write(&path, text).with_context(|| format!("failed to write `{}`", path.display()))
        };
        write(
            "etc/resolv.conf",
            &if method == "dns" { dns::resolv_conf("pstorage.test", &[DNS_HOST]) } else { String::new() },
        )?;
        if method == "list" {
            write("etc/pstorage/clusters/testcl/bs.list", commands::LIST)?;
        }
        let script = "mount -t proc proc /proc; mount -t tmpfs shm /dev/shm; [ -e /dev/fuse ] || mknod /dev/fuse c 10 229; \
                      mkdir -p /dev/pts; mount -t devpts -o newinstance,ptmxmode=0666 devpts /dev/pts; ln -sf pts/ptmx /dev/ptmx; \
                      dpkg -i /opt/pstorage.deb";
        let output = self.run(n, script, "")?;
        ensure!(
            output.status.success(),
            "failed to install the package on host{n}: {}{}",
            output.stdout,
            output.stderr
        );
        let conf = self.roots[n - 1].join("etc/pstorage/pstorage.conf");
        let text = std::fs::read_to_string(&conf).with_context(|| format!("failed to read `{}`", conf.display()))?;
        Ok(std::fs::write(&conf, format!("{text}\nfind-by = {find_by}\n"))?)
    }
    /// Runs a script in root's home directory. Each line of `answers` is typed only after its prompt appears, because
    /// the terminal discards earlier input.
    fn run(&mut self, host: usize, script: &str, answers: &str) -> Result<CommandOutput> {
        let asked = |n: usize| format!("until [ $(grep -o assword asked | wc -l) -ge {n} ]; do sleep 0.1; done");
        let typed: String =
            answers.lines().enumerate().map(|(i, a)| format!("{}; echo '{a}'; ", asked(i + 1))).collect();
        let script = match answers {
            "" => format!("cd /root; {script}"),
            // Password prompts require a terminal.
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
        h.run(command, TIMEOUT)
    }
    /// Runs one command and checks its output, retrying if allowed, because a newly started cluster may need a moment.
    fn run_line(&mut self, l: &Line) -> Result<()> {
        let command_line = match l.text.strip_prefix("pstorage ") {
            Some(rest) if l.discovers && !self.option.is_empty() => format!("pstorage{} {rest}", self.option),
            _ => l.text.into(),
        };
        let mut last = None;
        let good = |s: &CommandOutput| s.status.success() && s.stdout.contains(l.expected);
        let waited = wait_until("the expected output", TIMEOUT, || {
            let output = self.run(l.host, &command_line, l.answers);
            let done = output.as_ref().is_ok_and(good) || !l.retry;
            last = Some(output);
            done
        });
        let output = last.context("the command was never run")??;
        let shown: Vec<&str> = output.stdout.lines().map(str::trim).filter(|t| !t.is_empty()).collect();
        println!("host{}:~# {command_line}\n    {}", l.host, shown.join("\n    "));
        if waited.is_err() || !good(&output) {
            bail!(
                "`{command_line}` on host{} exited with {} and printed: {}{}",
                l.host,
                output.status,
                output.stdout,
                output.stderr
            );
        }
        Ok(())
    }
}
