//! `web expose` and `web certificate`: make the dashboard reachable from other machines.

use crate::volumes::volume::Outcome;
use anyhow::Result;
use serde_json::json;
use session::cluster::ClusterSpec;
use std::net::SocketAddr;
use std::path::PathBuf;
use web_access::WebAccess;
use web_access::exposure::{ExposeOptions, Exposed, fingerprint};

const DEFAULT_PORT: u16 = 2443;

/// Make this host's dashboard reachable from other machines, with TLS and a login.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  pstorage -c mycl web expose
  pstorage -c mycl web expose --name storage.example.org --listen 192.0.2.1:8443
  pstorage -c mycl web expose --name storage.example.org --tls-cert fullchain.pem --tls-key privkey.pem
  pstorage -c mycl web expose --off

The running dashboard opens a second port, and does so again after each restart. http://localhost:2520 works as before. Each run of
this command replaces the previous setting.

By default, the cluster's authority issues a certificate for this host's names and addresses, and the dashboard renews it.
`pstorage web certificate` prints the authority's certificate for your browser. Your own files are copied, so run this command again
after you have renewed them.")]
pub struct Expose {
    /// Listen address. The default port is 2443.
    #[arg(long, value_name = "ADDR[:PORT]", default_value = "0.0.0.0:2443", value_parser = parse_listen)]
    listen: SocketAddr,
    /// A further DNS name or IP address under which browsers reach this host. It can be repeated.
    #[arg(long = "name", value_name = "DNS_NAME", value_delimiter = ',')]
    dns_names: Vec<String>,
    /// Use the certificate chain in this PEM file.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// The certificate's private key.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Close the port, and delete the dashboard's copy of the certificate.
    #[arg(long, conflicts_with_all = ["listen", "dns_names", "tls_cert", "tls_key"])]
    off: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

fn parse_listen(text: &str) -> Result<SocketAddr, String> {
    input::address::listen(text, DEFAULT_PORT)
}

impl Expose {
    pub fn run(&self, at: &ClusterSpec) -> Result<()> {
        let (name, cluster) = (at.name()?, crate::observer::cluster(at));
        if self.off {
            let text = match cluster.web_exposure().disable()? {
                Some(listen) => format!("The dashboard is no longer exposed on {listen}."),
                None => "The dashboard is not exposed.".into(),
            };
            Outcome { text, json: json!({ "exposed": false }) }.print(self.json);
            return Ok(());
        }
        let own_files = self.tls_cert.clone().zip(self.tls_key.clone());
        let options = ExposeOptions { listen: self.listen, names: self.dns_names.clone(), own_files };
        let Exposed { setting, authority_fingerprint, is_serving } = cluster.web_exposure().enable(&options)?;
        if !is_serving {
            eprintln!(
                "pstorage: warning: the setting is stored, but no dashboard on this host has applied it; start one with \
                 `systemctl restart pstorage-web@{name}` or `pstorage -c {name} web`"
            );
        }
        if self.json {
            let json = json!({
                "exposed": true, "serving": is_serving, "listen": setting.listen, "urls": setting.urls(),
                "fingerprint": setting.fingerprint, "authority_fingerprint": authority_fingerprint,
            });
            println!("{json}");
            return Ok(());
        }
        println!(
            "The dashboard {} at these addresses, and needs a login there:",
            if is_serving { "is" } else { "will be" }
        );
        setting.urls().iter().for_each(|url| println!("  {url}"));
        println!("The SHA-256 fingerprint of this host's certificate is:");
        println!("  {}", setting.fingerprint);
        if let Some(fingerprint) = authority_fingerprint {
            println!("To trust the dashboards of all hosts, import this file as an authority in your browser:");
            println!("  pstorage -c {name} web certificate > {name}-dashboards.crt");
            println!("The authority's fingerprint is:");
            println!("  {fingerprint}");
        }
        if cluster.web_tokens().are_local()? {
            println!("This host has no server key, so its dashboard has no users. To create a token for a login, run:");
            println!("  pstorage -c {name} web token create NAME");
        } else if cluster.web_users().last_known().unwrap_or_default().is_empty() {
            println!("To add the first user, run:");
            println!("  pstorage -c {name} web user add NAME --role administrator");
        }
        Ok(())
    }
}

pub fn print_certificate(at: &ClusterSpec, as_json: bool) -> Result<()> {
    let pem = crate::observer::cluster(at).web_exposure().authority_certificate()?;
    match as_json {
        true => println!("{}", json!({ "certificate": pem, "fingerprint": fingerprint(&pem)? })),
        false => terminal::output::write_raw(pem.as_bytes()),
    }
    Ok(())
}
