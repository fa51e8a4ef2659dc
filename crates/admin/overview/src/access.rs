//! The list of keys, as a table and as JSON.

use serde_json::{Value, json};
use terminal::table::{Cell, Table};
use terminal::units;
use wire::access::{KeyKind, KeyRecord, Scope};

pub fn role_name(kind: &KeyKind) -> &'static str {
    match kind {
        KeyKind::Server => "storage",
        KeyKind::Client => "client",
        KeyKind::Scoped(_) => "scoped",
    }
}

/// Formats seconds since 1970.
pub fn show_time(seconds: u64) -> String {
    units::time(i64::try_from(seconds).unwrap_or(i64::MAX).saturating_mul(1_000_000_000))
}

fn scope_of(key: &KeyRecord) -> Option<&Scope> {
    if let KeyKind::Scoped(scope) = &key.kind { Some(scope) } else { None }
}

fn token_of(key: &KeyRecord) -> Option<String> {
    key.redemption.filter(|_| scope_of(key).is_none()).map(|(token, _)| token.to_string())
}

pub fn to_json(key: &KeyRecord) -> Value {
    let (volumes, rights) =
        scope_of(key).map(|scope| (Vec::from_iter(scope.volume_patterns()), scope.rights.names())).unzip();
    let directories = scope_of(key).map(|scope| Vec::from_iter(scope.directory_patterns()));
    json!({
        "name": key.name, "role": role_name(&key.kind), "volumes": volumes, "allow": rights, "since": key.since,
        "token": token_of(key), "directories": directories,
    })
}

fn show_patterns<'a>(patterns: impl Iterator<Item = &'a str>) -> String {
    let text = Vec::from_iter(patterns).join(" ");
    if text.is_empty() { "-".into() } else { text }
}

pub fn table(keys: &[KeyRecord]) -> Table {
    let row = |key: &KeyRecord| {
        let (volumes, rights) = match (scope_of(key), &key.kind) {
            (Some(scope), _) => (show_patterns(scope.volume_patterns()), scope.rights.names().join(",")),
            (None, KeyKind::Server) => ("*".into(), "everything".into()),
            (None, _) => ("*".into(), "read,write,monitor".into()),
        };
        let directories = scope_of(key).map_or("/".into(), |scope| show_patterns(scope.directory_patterns()));
        let token = token_of(key).unwrap_or("-".into());
        [&key.name, role_name(&key.kind), &volumes, &directories, &rights, &show_time(key.since), &token]
            .map(Cell::text)
            .into()
    };
    Table {
        columns: &["NAME", "ROLE", "VOLUMES", "DIRECTORIES", "ALLOW", "SINCE (UTC)", "TOKEN"],
        rows: keys.iter().map(row).collect(),
    }
}
