//! The scripts, the style sheet and the icon, which are part of the program.

use std::sync::LazyLock;

macro_rules! embed {
    ($($name:literal,)+) => { &[$(($name, include_str!(concat!("../assets/", $name)))),+] };
}

const ALL: &[(&str, &str)] = embed![
    "actions.js",
    "api.js",
    "app.js",
    "batches.js",
    "charts.js",
    "data.js",
    "dialogs.js",
    "dom.js",
    "format.js",
    "icon.svg",
    "login.js",
    "operations.js",
    "previews.js",
    "style.css",
    "tabs.js",
    "ui.js",
    "uploads.js",
    "values.js",
    "pages/backup-list.js",
    "pages/backup-schedules.js",
    "pages/backups.js",
    "pages/cluster-restores.js",
    "pages/connect.js",
    "pages/deleted.js",
    "pages/directory-actions.js",
    "pages/directory-snapshots.js",
    "pages/disks.js",
    "pages/downloads.js",
    "pages/events.js",
    "pages/files.js",
    "pages/ha-actions.js",
    "pages/ha.js",
    "pages/host-actions.js",
    "pages/hosts.js",
    "pages/iscsi-actions.js",
    "pages/iscsi.js",
    "pages/jobs.js",
    "pages/keys.js",
    "pages/mirror-peers.js",
    "pages/mirrors.js",
    "pages/notifications.js",
    "pages/overview.js",
    "pages/scoped.js",
    "pages/scrubs.js",
    "pages/settings.js",
    "pages/share-actions.js",
    "pages/shares.js",
    "pages/snapshots.js",
    "pages/space.js",
    "pages/users.js",
    "pages/volume-actions.js",
    "pages/volume-cells.js",
    "pages/volume-settings.js",
    "pages/volume.js",
    "pages/volumes.js",
];

/// A script that is made from the table of operations, so that a new destructive route cannot be sent without its preview.
static DESTRUCTIVE_ROUTES: LazyLock<String> = LazyLock::new(|| {
    let destructive = operations::table::ALL.iter().filter(|operation| operation.is_destructive);
    let lines = Vec::from_iter(destructive.map(|operation| format!("{} v2{}", operation.method, operation.path)));
    format!("export const DESTRUCTIVE_ROUTES = {};\n", serde_json::json!(lines))
});

/// Returns the name and the content of each asset.
fn all() -> impl Iterator<Item = (&'static str, &'static str)> {
    ALL.iter().copied().chain([("destructive-routes.js", DESTRUCTIVE_ROUTES.as_str())])
}

/// Returns the media type and the content.
pub fn find(name: &str) -> Option<(&'static str, &'static str)> {
    let (_, content) = all().find(|(own, _)| *own == name)?;
    let media_type = match name.rsplit('.').next() {
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    Some((media_type, content))
}

/// Returns the links with which a browser fetches all scripts at once, instead of one level of imports after the other.
pub fn preload_links() -> String {
    let scripts = all().filter(|(name, _)| name.ends_with(".js"));
    Vec::from_iter(scripts.map(|(name, _)| format!("<link rel=\"modulepreload\" href=\"assets/{name}\">"))).join("\n")
}
