//! Makes a host that lacks the packaged systemd units run `pstorage service host start` at boot.

use super::systemd;
use crate::host_config::remove_file;
use anyhow::{Context, Result, ensure};
use session::cluster::config_dir_override;
use session::observer::Observer;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const NAME: &str = "pstorage-host";
const UNIT: &str = "/etc/systemd/system/pstorage-host.service";
const SCRIPT: &str = "/etc/init.d/pstorage-host";

/// A program that adds an init script to the run levels.
struct Registrar {
    program: &'static str,
    add: &'static [&'static str],
    remove: &'static [&'static str],
}

const REGISTRARS: [Registrar; 3] = [
    Registrar { program: "update-rc.d", add: &[NAME, "defaults"], remove: &["-f", NAME, "remove"] },
    Registrar { program: "chkconfig", add: &["--add", NAME], remove: &["--del", NAME] },
    Registrar { program: "rc-update", add: &["add", NAME, "default"], remove: &["del", NAME, "default"] },
];

fn registrar() -> Option<(PathBuf, &'static Registrar)> {
    let paths = REGISTRARS.iter().flat_map(|r| ["/usr/sbin", "/sbin"].map(|dir| (Path::new(dir).join(r.program), r)));
    paths.into_iter().find(|(path, _)| path.exists())
}

fn unit(program: &Path) -> String {
    let (program, guests) = (systemd::quote(program), super::mount_order::GUEST_UNITS);
    format!(
        "# Written by `pstorage init` or `pstorage join`.
[Unit]
Description=pstorage services of this host
Wants=network-online.target
After=network-online.target local-fs.target
Before={guests}

[Service]
Type=oneshot
RemainAfterExit=yes
# A server whose disk has failed must not take the others down with the unit.
ExecStart=-\"{program}\" service host start
ExecStop=\"{program}\" service host stop
TimeoutSec=30min
LimitNOFILE=1048576
LimitMEMLOCK=infinity
TasksMax=infinity
OOMPolicy=continue

[Install]
WantedBy=multi-user.target
"
    )
}

fn script(program: &Path) -> Result<String> {
    let program = program.to_string_lossy();
    let program = shlex::try_quote(&program)?;
    Ok(format!(
        "#!/bin/sh
# Written by `pstorage init` or `pstorage join`.
# chkconfig: 2345 80 20
### BEGIN INIT INFO
# Provides:          {NAME}
# Required-Start:    $remote_fs $network
# Required-Stop:     $remote_fs $network
# Should-Start:      pstorage-mdsd pstorage-csd pstorage-agent
# Should-Stop:       pstorage-mdsd pstorage-csd pstorage-agent
# X-Start-Before:    pstorage-mounts
# X-Stop-After:      pstorage-mounts
# Default-Start:     2 3 4 5
# Default-Stop:      0 1 6
# Short-Description: pstorage services of this host
### END INIT INFO

test -x {program} || exit 0
case \"$1\" in
start | stop | restart | status) exec {program} service host \"$1\" ;;
force-reload) exec {program} service host restart ;;
*) echo \"usage: $0 start|stop|restart|force-reload|status\" >&2 && exit 2 ;;
esac
"
    ))
}

fn write(path: &str, text: &str, mode: u32) -> Result<()> {
    let file = std::fs::File::options().write(true).create(true).truncate(true).mode(mode).open(path);
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()));
    written.with_context(|| format!("failed to write `{path}`"))
}

fn run(program: &Path, arguments: &[&str]) -> Result<()> {
    let output = Command::new(program).args(arguments).output();
    let output = output.with_context(|| format!("failed to run `{}`", program.display()))?;
    ensure!(
        output.status.success(),
        "`{}` failed: {}",
        program.display(),
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(())
}

/// Returns false if no entry was made.
pub fn install(program: &Path, observer: &dyn Observer) -> Result<bool> {
    if config_dir_override().is_some() {
        return Ok(false);
    }
    if systemd::is_running() {
        write(UNIT, &unit(program), 0o644)?;
        // Only a unit that was started is stopped at a shutdown.
        return systemd::run(&["daemon-reload"])
            .and_then(|()| systemd::run(&["enable", "--quiet", "--now", NAME]))
            .map(|()| true);
    }
    let Some((path, registrar)) = registrar().filter(|_| Path::new(SCRIPT).parent().is_some_and(Path::is_dir)) else {
        observer.warn("found no way to start services at boot; arrange for `pstorage service host start` to run then");
        return Ok(false);
    };
    write(SCRIPT, &script(program)?, 0o755)?;
    run(&path, registrar.add).map(|()| true)
}

pub fn uninstall() -> Result<()> {
    let exists = |path| config_dir_override().is_none() && Path::new(path).exists();
    if exists(UNIT) {
        systemd::run(&["disable", "--quiet", NAME])?;
        remove_file(UNIT.as_ref())?;
    }
    if let Some((path, registrar)) = registrar().filter(|_| exists(SCRIPT)) {
        run(&path, registrar.remove)?;
        remove_file(SCRIPT.as_ref())?;
    }
    Ok(())
}
