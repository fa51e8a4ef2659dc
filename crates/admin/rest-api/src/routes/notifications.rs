//! The routes for notification channels.

use super::{ADMINISTRATOR, UNSCOPED};
use crate::resources::notification_channels as channels;
use crate::route::Route;

pub fn add(all: &mut Vec<Route>) {
    routes! { all, "notifications":
        "GET /notification-channels", list_notification_channels, UNSCOPED, channels::list,
            "List the notification channels, by name and without their secrets.";
        "PUT /notification-channels/{channel}", set_notification_channel, ADMINISTRATOR, channels::set,
            "Add or replace a notification channel. It then receives the causes that are open.";
        "DELETE /notification-channels/{channel}", delete_notification_channel, ADMINISTRATOR, channels::delete,
            "Remove a notification channel and its secrets.";
        "POST /notification-channels/{channel}/test", test_notification_channel, ADMINISTRATOR, channels::test,
            "Send a test message from this server. If that fails, the error names the cause.";
    }
}
