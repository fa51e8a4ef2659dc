//! Runs BIND on a host and configures other hosts to use it.

use super::{Hosts, address};
use anyhow::Result;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a `resolv.conf` with these search domains and with the hosts `servers` as name servers.
pub fn resolv_conf(domains: &str, servers: &[usize]) -> String {
    let servers: String = servers.iter().map(|n| format!("nameserver {}\n", address(*n))).collect();
    // With `ndots:3`, the `host` command applies the search domains to service names.
    format!("search {domains}\n{servers}options ndots:3 timeout:1 attempts:1\n")
}

impl Hosts {
    /// Sets a host's search domains, and makes it use the DNS servers on the hosts `servers`.
    pub fn set_resolver(&mut self, host: usize, domains: &str, servers: &[usize]) -> Result<()> {
        let file = self.host(host).disk().join("resolv.conf");
        let new = !file.exists();
        std::fs::write(&file, resolv_conf(domains, servers))?;
        if new {
            self.host(host).run_ok(&["mount", "--bind", &file.display().to_string(), "/etc/resolv.conf"], TIMEOUT)?;
        }
        Ok(())
    }
    /// Starts BIND on a host. Each zone is given as its name, zone file and extra options. `keys` is added verbatim to
    /// `named.conf`.
    pub fn start_bind(&mut self, host: usize, zones: &[(&str, &str, &str)], keys: &str) -> Result<()> {
        let dir = self.host(host).disk().join("named");
        std::fs::create_dir(&dir)?;
        let d = dir.display();
        let mut conf = format!(
            "options {{ directory \"{d}\"; listen-on {{ any; }}; listen-on-v6 {{ none; }}; pid-file \"{d}/pid\"; \
             session-keyfile \"{d}/session.key\"; recursion no; dnssec-validation no; }};\ncontrols {{ }};\n{keys}"
        );
        for (name, text, more) in zones {
            std::fs::write(dir.join(name), text)?;
            conf += &format!("zone \"{name}\" {{ type master; file \"{name}\"; {more} }};\n");
        }
        let path = dir.join("named.conf");
        std::fs::write(&path, conf)?;
        let h = self.host(host);
        let mut command = h.command("named")?;
        command.args(["-4", "-g", "-c"]).arg(path);
        h.spawn("named", command)?.wait_for("all zones loaded", 0, TIMEOUT)?;
        Ok(())
    }
}
