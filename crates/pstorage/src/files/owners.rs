//! The options and the output of `attr` for quotas per user and group.

use anyhow::{Context, Result};
use manage::files::OwnerReport;
use serde_json::{Value, json};
use session::bail_as;
use std::collections::BTreeMap;
use std::process::Command;
use terminal::table::{Cell, Table};
use terminal::units;
use types::plural;
use wire::owner_quotas::{Owner, OwnerKind, OwnerUse, Subject, UNLIMITED};

/// The most ids in one call of getent(1).
const LOOKUPS_PER_CALL: usize = 1024;

#[derive(clap::Args)]
#[group(skip)]
pub struct OwnerArgs {
    /// Select the quota of this user, by name or id.
    #[arg(long, value_name = "USER", group = "owner")]
    user: Option<String>,
    /// Select the quota of this group, by name or id.
    #[arg(long, value_name = "GROUP", group = "owner")]
    group: Option<String>,
}

impl OwnerArgs {
    pub fn resolve(&self) -> Result<Option<Owner>> {
        let (kind, name) = match (&self.user, &self.group) {
            (Some(user), _) => (OwnerKind::User, user),
            (_, Some(group)) => (OwnerKind::Group, group),
            _ => return Ok(None),
        };
        if let Ok(id) = name.parse() {
            return Ok(Some(Owner { kind, id }));
        }
        // getent would take a number that is out of range for some other id.
        let is_name = !name.trim_start_matches(['-', '+', ' ']).bytes().all(|byte| byte.is_ascii_digit());
        let found = if is_name { look_up(kind, std::slice::from_ref(name))? } else { Vec::new() };
        match found.first() {
            Some(&(id, _)) => Ok(Some(Owner { kind, id })),
            None => bail_as!(InvalidInput, "this host has no {} `{name}`; give the numeric id instead", kind.name()),
        }
    }
}

#[derive(clap::Args)]
#[group(skip)]
pub struct SubjectArgs {
    #[command(flatten)]
    owner: OwnerArgs,
    /// Set the quota of each user that has none of its own, except root.
    #[arg(long, group = "owner")]
    default_user: bool,
    /// Set the quota of each group that has none of its own, except root.
    #[arg(long, group = "owner")]
    default_group: bool,
}

impl SubjectArgs {
    pub fn resolve(&self) -> Result<Option<Subject>> {
        Ok(match (self.default_user, self.default_group) {
            (true, _) => Some(Subject::Default(OwnerKind::User)),
            (_, true) => Some(Subject::Default(OwnerKind::Group)),
            _ => self.owner.resolve()?.map(Subject::Owner),
        })
    }
}

/// Returns the ids and names of the entries that exist. A static program cannot use the name service switch, through which
/// LDAP and Active Directory provide their users, so this asks getent(1).
fn look_up(kind: OwnerKind, keys: &[String]) -> Result<Vec<(u32, String)>> {
    let database = if kind == OwnerKind::User { "passwd" } else { "group" };
    let output = Command::new("getent").args(["--", database]).args(keys).output();
    let output = output.context("failed to run `getent` to look up a name; give the numeric id instead")?;
    let parse = |line: &str| {
        let mut fields = line.split(':');
        let name = fields.next()?.to_owned();
        Some((fields.nth(1)?.parse().ok()?, name))
    };
    Ok(String::from_utf8_lossy(&output.stdout).lines().filter_map(parse).collect())
}

/// Returns the names that this host knows.
fn names(owners: &[OwnerUse]) -> BTreeMap<Owner, String> {
    let mut names = BTreeMap::new();
    for kind in OwnerKind::ALL {
        let ids = Vec::from_iter(owners.iter().filter(|u| u.owner.kind == kind).map(|u| u.owner.id.to_string()));
        let found = ids.chunks(LOOKUPS_PER_CALL).flat_map(|ids| look_up(kind, ids).unwrap_or_default());
        names.extend(found.map(|(id, name)| (Owner { kind, id }, name)));
    }
    names
}

fn optional(limit: u64) -> Option<u64> {
    (limit != 0 && limit != UNLIMITED).then_some(limit)
}

pub fn to_json(OwnerReport { defaults, uncounted, owners }: &OwnerReport) -> Value {
    let names = names(owners);
    let [default_user, default_group] =
        defaults.map(|limit| json!({ "quota-bytes": optional(limit.bytes), "quota-files": optional(limit.files) }));
    let describe = |OwnerUse { owner, own_limit, limit, used }: &OwnerUse| {
        json!({
            "id": owner.id, "name": names.get(owner), "used-bytes": used.bytes, "used-files": used.files,
            "quota-bytes": optional(limit.bytes), "quota-files": optional(limit.files),
            "own-quota-bytes": own_limit.bytes != 0, "own-quota-files": own_limit.files != 0,
        })
    };
    let [users, groups] =
        OwnerKind::ALL.map(|kind| Vec::from_iter(owners.iter().filter(|u| u.owner.kind == kind).map(describe)));
    json!({
        "default-user": default_user, "default-group": default_group, "uncounted-files": uncounted,
        "users": users, "groups": groups,
    })
}

pub fn print(OwnerReport { defaults, uncounted, owners }: &OwnerReport) {
    let names = names(owners);
    let bytes = |bytes: u64| Cell::number(units::bytes(bytes), bytes as f64);
    let files = |files: u64| Cell::number(files, files as f64);
    let nothing = || Cell::number("-", 0);
    let limit = |applied: u64, set: u64, cell: &dyn Fn(u64) -> Cell| match optional(applied) {
        Some(limit) => cell(limit),
        None if set == UNLIMITED => Cell::number("unlimited", 0),
        None => nothing(),
    };
    let mut rows = Vec::new();
    for (kind, default) in OwnerKind::ALL.into_iter().zip(defaults) {
        if (default.bytes, default.files) != (0, 0) {
            let (bytes, files) =
                (limit(default.bytes, default.bytes, &bytes), limit(default.files, default.files, &files));
            rows.push(vec![
                Cell::text(kind.name()),
                nothing(),
                Cell::text("(default)"),
                nothing(),
                bytes,
                nothing(),
                files,
            ]);
        }
        rows.extend(owners.iter().filter(|u| u.owner.kind == kind).map(|u| {
            vec![
                Cell::text(kind.name()),
                Cell::number(u.owner.id, u.owner.id),
                Cell::text(names.get(&u.owner).map_or("-", String::as_str)),
                bytes(u.used.bytes),
                limit(u.limit.bytes, u.own_limit.bytes, &bytes),
                files(u.used.files),
                limit(u.limit.files, u.own_limit.files, &files),
            ]
        }));
    }
    println!();
    Table { columns: &["OWNER", "ID", "NAME", "USED", "QUOTA", "FILES", "FILE QUOTA"], rows }.print();
    if *uncounted > 0 {
        println!("{} not been counted yet; see `pstorage jobs`.", plural::phrase(uncounted, "file has", "files have"));
    }
}
