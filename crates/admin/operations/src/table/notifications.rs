//! The operations on notification channels.

use super::{ADMINISTRATOR, UNSCOPED};
use crate::Operation;
use crate::effect::{acts, destroys, reads};
use crate::resources::notification_channels as channels;

pub fn add(all: &mut Vec<Operation>) {
    operations! { all, "notifications":
        "GET /notification-channels", list_notification_channels, UNSCOPED, channels::list,
            ["notify list"], reads(),
            "List the notification channels, by name and without their secrets.";
        "PUT /notification-channels/{channel}", set_notification_channel, ADMINISTRATOR, channels::set,
            ["notify add"], acts("Set notification channel `{channel}`"),
            "Add or replace a notification channel. It then receives the causes that are open.";
        "DELETE /notification-channels/{channel}", delete_notification_channel, ADMINISTRATOR, channels::delete,
            ["notify remove"], destroys(channels::removal),
            "Remove a notification channel and its secrets.";
        "POST /notification-channels/{channel}/test", test_notification_channel, ADMINISTRATOR, channels::test,
            ["notify test"], acts("Test notification channel `{channel}`"),
            "Send a test message from this server. If that fails, the error names the cause.";
    }
}
