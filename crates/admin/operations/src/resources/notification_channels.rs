//! The webhooks and e-mail addresses that are notified when the cluster's health changes.

use crate::input::{Body, Path, Query};
use crate::output::{Created, Json};
use crate::paging::{Page, Paging};
use crate::secrets::{Confidential, Password};
use crate::values::{ChannelName, Time};
use crate::{Call, Destruction, Error, destructive};
use manage::ErrorKind;
use manage::notifications::{ChannelSummary, Destination, Email, Level, Security, Webhook};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Deserialize, JsonSchema)]
pub struct InChannel {
    channel: ChannelName,
}

/// The lowest level of the causes that a channel receives.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum NotificationLevel {
    Warning,
    Critical,
}

#[derive(Serialize, JsonSchema)]
pub struct NotificationChannel {
    name: String,
    /// `webhook` or `email`.
    kind: &'static str,
    /// The scheme and host of a webhook, or the recipients and the mail server.
    destination: String,
    level: NotificationLevel,
    last_sent: Option<Time>,
    /// Why the last delivery or test has failed, or null if it has succeeded.
    last_error: Option<String>,
}

impl From<ChannelSummary> for NotificationChannel {
    fn from(ChannelSummary { name, kind, destination, level, last_sent, last_error }: ChannelSummary) -> Self {
        let level = match level {
            Level::Warning => NotificationLevel::Warning,
            Level::Critical => NotificationLevel::Critical,
        };
        NotificationChannel { name, kind, destination, level, last_sent: last_sent.map(Time), last_error }
    }
}

#[derive(Serialize, JsonSchema)]
pub struct NotificationChannels {
    #[serde(flatten)]
    page: Page<NotificationChannel>,
    /// The dashboard that sends, as HOST:PORT, or null if none does.
    sender: Option<String>,
    warnings: Vec<String>,
}

pub fn list(call: Call, Query(paging): Query<Paging>) -> Result<Json<NotificationChannels>, Error> {
    let listing = call.cluster.notifications().list()?;
    let warnings = Vec::from_iter(listing.warning().map(String::from));
    let page = paging.page(listing.channels.into_iter().map(NotificationChannel::from), |channel| &channel.name);
    Ok(Json(NotificationChannels { page, sender: listing.sender, warnings }))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct NewWebhook {
    /// An http or https URL. Only its scheme, host and port are ever shown.
    url: Password,
    /// The value of the `Authorization` header.
    authorization: Option<Password>,
    /// The certificates of a private CA, in PEM format.
    ca_certificates: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum SmtpSecurity {
    Starttls,
    Tls,
    None,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct NewEmail {
    to: Vec<String>,
    from: String,
    /// `HOST[:PORT]`. The default port is 587 for `starttls`, 465 for `tls` and 25 for `none`.
    server: String,
    /// The default is `starttls`. A login cannot be combined with `none`.
    security: Option<SmtpSecurity>,
    user: Option<String>,
    password: Option<Password>,
    /// The certificates of a private CA, in PEM format.
    ca_certificates: Option<String>,
}

/// It needs either `webhook` or `email`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewNotificationChannel {
    /// The default is `warning`.
    level: Option<NotificationLevel>,
    webhook: Option<Confidential<NewWebhook>>,
    email: Option<Confidential<NewEmail>>,
}

pub fn set(
    call: Call,
    (Path(at), Body(new)): (Path<InChannel>, Body<NewNotificationChannel>),
) -> Result<Created<NotificationChannel>, Error> {
    let destination = match (new.webhook, new.email) {
        (Some(Confidential(NewWebhook { url, authorization, ca_certificates })), None) => {
            Destination::Webhook(Webhook {
                url: url.0,
                authorization: authorization.map(|value| value.0),
                ca_certificates,
            })
        }
        (None, Some(Confidential(NewEmail { to, from, server, security, user, password, ca_certificates }))) => {
            let security = match security {
                Some(SmtpSecurity::Starttls) | None => Security::Starttls,
                Some(SmtpSecurity::Tls) => Security::Tls,
                Some(SmtpSecurity::None) => Security::None,
            };
            let password = password.map(|password| password.0);
            Destination::Email(Email { to, from, server, security, user, password, ca_certificates })
        }
        _ => return Err(Error::of(ErrorKind::InvalidInput, "a channel needs either `webhook` or `email`")),
    };
    let level = match new.level {
        Some(NotificationLevel::Warning) | None => Level::Warning,
        Some(NotificationLevel::Critical) => Level::Critical,
    };
    let (channel, is_new) = call.cluster.notifications().set(&at.channel, level, destination)?;
    Ok(Created { value: channel.into(), is_new })
}

pub fn removal(Path(at): &Path<InChannel>) -> Destruction {
    destructive::access::channel_removal(&at.channel)
}

pub fn delete(call: Call, Path(at): Path<InChannel>) -> Result<(), Error> {
    Ok(call.cluster.notifications().remove(&at.channel)?)
}

#[derive(Serialize, JsonSchema)]
pub struct NotificationTest {
    /// Says where the test message went.
    message: String,
}

pub fn test(call: Call, Path(at): Path<InChannel>) -> Result<Json<NotificationTest>, Error> {
    Ok(Json(NotificationTest { message: call.cluster.notifications().test(&at.channel)? }))
}
