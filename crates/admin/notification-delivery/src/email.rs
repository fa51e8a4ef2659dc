//! Sends a message through an SMTP server.

use crate::{Message, TIMEOUT, certificates, connection_failed, timed_out};
use anyhow::{Context, Result, anyhow, ensure};
use lettre::message::Mailbox;
use lettre::message::header::ContentType;
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS};
use lettre::transport::smtp::client::{Certificate, CertificateStore, SmtpConnection, TlsParameters};
use lettre::transport::smtp::commands::{Data, Mail, Rcpt};
use lettre::transport::smtp::extension::{ClientId, Extension, MailParameter};
use serde::{Deserialize, Serialize};
use std::sync::{Arc, LazyLock, mpsc};
use url::{Host, Url};

const RECIPIENTS_MAX: usize = 20;
const CONNECTIONS_MAX: usize = 64;
/// Each open connection holds a clone.
static CONNECTIONS: LazyLock<Arc<()>> = LazyLock::new(Arc::default);

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Security {
    /// The delivery fails if the server does not offer it.
    #[default]
    Starttls,
    Tls,
    None,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Email {
    pub to: Vec<String>,
    pub from: String,
    /// `HOST[:PORT]`
    pub server: String,
    pub security: Security,
    pub user: Option<String>,
    pub password: Option<String>,
    /// In PEM format. They replace the system's authorities.
    pub ca_certificates: Option<String>,
}

fn mailbox(text: &str) -> Result<Mailbox> {
    let parsed = text.parse().ok().filter(|_| !text.contains(terminal::escape::is_unsafe));
    parsed.with_context(|| format!("invalid e-mail address `{}`; expected NAME@DOMAIN", terminal::escape::text(text)))
}

/// Returns the name for the greeting.
fn client_id(host: &str) -> ClientId {
    ClientId::Domain(host.replace(|c: char| !c.is_ascii_alphanumeric() && c != '.', "-"))
}

impl Email {
    fn address(&self) -> Result<(String, u16)> {
        let is_plain = self.server.chars().all(|c| c.is_ascii_alphanumeric() || ".-_:[]".contains(c));
        let url = Url::parse(&format!("smtp://{}", self.server)).ok().filter(|_| is_plain);
        let host = match url.as_ref().and_then(Url::host).context("invalid SMTP server; expected HOST[:PORT]")? {
            Host::Ipv6(ip) => ip.to_string(),
            host => host.to_string(),
        };
        let default_port = match self.security {
            Security::Starttls => 587,
            Security::Tls => 465,
            Security::None => 25,
        };
        Ok((host, url.and_then(|url| url.port()).unwrap_or(default_port)))
    }

    pub(crate) fn validate(&self) -> Result<()> {
        ensure!((1..=RECIPIENTS_MAX).contains(&self.to.len()), "a channel needs 1 to {RECIPIENTS_MAX} recipients");
        self.to.iter().chain([&self.from]).try_for_each(|text| mailbox(text).map(drop))?;
        self.address()?;
        ensure!(self.user.is_some() == self.password.is_some(), "a login needs both a user and a password");
        ensure!(
            self.security != Security::None || self.user.is_none(),
            "the password would be sent unencrypted; use the security `starttls` or `tls`, or no login"
        );
        self.ca_certificates.iter().try_for_each(|pem| certificates::parse(pem).map(drop))
    }

    pub(crate) fn send(&self, message: &Message) -> Result<Option<String>> {
        let from = mailbox(&self.from)?;
        let unique = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
        let id = format!("<pstorage.{unique}.{}@{}>", std::process::id(), from.email.domain());
        let mut mail = lettre::Message::builder().from(from).message_id(Some(id)).subject(message.subject());
        for recipient in &self.to {
            mail = mail.to(mailbox(recipient)?);
        }
        let mail = mail.header(ContentType::TEXT_PLAIN).body(message.to_plain_text())?;
        let client = client_id(&message.host);

        // The library limits only single reads and writes, so a thread provides the limit for the whole delivery.
        let (slot, email, (done, result)) = (CONNECTIONS.clone(), self.clone(), mpsc::channel());
        ensure!(
            Arc::strong_count(&slot) <= CONNECTIONS_MAX,
            "too many SMTP connections are stalled; check the mail servers"
        );
        std::thread::Builder::new().name("smtp".into()).spawn(move || {
            match email.connect(&client) {
                Ok(mut connection) => {
                    _ = done.send(email.submit(&mut connection, &mail));
                    _ = connection.quit();
                }
                Err(error) => _ = done.send(Err(error)),
            }
            drop(slot);
        })?;
        result.recv_timeout(TIMEOUT).map_err(|_| timed_out(&self.server))?
    }

    fn tls(&self, host: &str) -> Result<TlsParameters> {
        let mut tls = TlsParameters::builder(host.into()).certificate_store(CertificateStore::None);
        for root in certificates::roots(self.ca_certificates.as_deref())? {
            tls = tls.add_root_certificate(Certificate::from_der(root.to_vec())?);
        }
        Ok(tls.build()?)
    }

    fn connect(&self, client: &ClientId) -> Result<SmtpConnection> {
        let (host, port) = self.address()?;
        let tls = (self.security == Security::Tls).then(|| self.tls(&host)).transpose()?;
        let mut connection = SmtpConnection::connect((&*host, port), Some(TIMEOUT), client, tls.as_ref(), None)
            .map_err(|e| self.explain(&e, "the connection", "check the port and the security"))?;
        if self.security == Security::Starttls {
            ensure!(
                connection.can_starttls(),
                "{} does not offer STARTTLS; check the port, or choose another security",
                self.server
            );
            connection.starttls(&self.tls(&host)?, client).map_err(|e| self.explain(&e, "STARTTLS", "see its log"))?;
        }
        if let Some((user, password)) = self.user.clone().zip(self.password.clone()) {
            let login = connection.auth(DEFAULT_MECHANISMS, &Credentials::new(user, password));
            login.map_err(|e| self.explain(&e, "the login", "check the user and the password"))?;
        }
        Ok(connection)
    }

    /// Unlike [`SmtpConnection::send`], this names the recipients that the server has refused while it accepted others.
    fn submit(&self, connection: &mut SmtpConnection, mail: &lettre::Message) -> Result<Option<String>> {
        let failed = |e| self.explain(&e, "the message", "check the addresses, and whether it needs a login");
        let (server, envelope, content) = (&self.server, mail.envelope(), mail.formatted());
        // The library encodes everything but the addresses as ASCII.
        let needs_utf8 = !content.is_ascii();
        ensure!(
            !needs_utf8 || connection.server_info().supports_feature(Extension::SmtpUtfEight),
            "{server} does not offer SMTPUTF8; use addresses with only ASCII characters"
        );
        let options = Vec::from_iter(needs_utf8.then_some(MailParameter::SmtpUtfEight));
        connection.command(Mail::new(envelope.from().cloned(), options)).map_err(failed)?;
        let mut refused = Vec::new();
        for recipient in envelope.to() {
            let Err(error) = connection.command(Rcpt::new(recipient.clone(), Vec::new())) else { continue };
            match error.status() {
                Some(code) if refused.len() + 1 < envelope.to().len() => {
                    refused.push(format!("{recipient} with SMTP status {code}"))
                }
                _ => return Err(failed(error)),
            }
        }
        connection.command(Data).and_then(|_| connection.message(&content)).map_err(failed)?;
        Ok((!refused.is_empty()).then(|| {
            format!("{server} refused {}, but accepted the other recipients; check the addresses", refused.join(", "))
        }))
    }

    /// Leaves out the text of the server's reply, which can quote the login.
    fn explain(&self, error: &lettre::transport::smtp::Error, step: &str, advice: &str) -> anyhow::Error {
        let server = &self.server;
        match (error.status(), std::error::Error::source(error).and_then(|source| source.downcast_ref())) {
            _ if error.is_timeout() => timed_out(server),
            (Some(code), _) => anyhow!("{server} refused {step} with SMTP status {code}; {advice}"),
            (None, Some(error)) => connection_failed(server, error),
            _ if error.is_response() => anyhow!("{server} sent no valid SMTP reply; check the port and the security"),
            _ => anyhow!("cannot send through {server}: {error}"),
        }
    }
}
