//! The JSON of the `notify` commands.

use crate::resources::notification_channels::NotificationChannel;
use manage::notifications::{ChannelListing, ChannelSummary};
use serde_json::{Value, json};

pub fn channel(channel: &ChannelSummary) -> Value {
    json!(NotificationChannel::from(channel.clone()))
}

pub fn list(listing: &ChannelListing) -> Value {
    let channels = Value::from_iter(listing.channels.iter().map(channel));
    json!({ "channels": channels, "sender": listing.sender, "warnings": Vec::from_iter(listing.warning()) })
}
