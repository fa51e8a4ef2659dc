//! Directories, with their quotas and layouts.

use super::background;
use super::settings::{self, Durability, FailureDomain, chunk_sizes};
use crate::input::{Body, Query, Retry};
use crate::output::{Accepted, Created, Json};
use crate::values::{Amount, DirectoryCursor, DirectoryPath, Encoding, FileMode, Int, Replicas, UnixId};
use crate::{Call, Error, Needs};
use data_encoding::HEXLOWER;
use manage::ErrorKind;
use manage::files::{Attributes, ChildDirectory, Location, Ownership, QuotaChange, QuotaReport, normalize_path};
use manage::layout::{self, Change};
use manage::volumes::Settings;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use web_access::users::WebRole;

const DEFAULT_LIMIT: usize = 200;
const DEFAULT_MODE: u16 = 0o755;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InDirectory {
    /// The directory's path in the cluster.
    pub path: DirectoryPath,
}

/// All are null or 0 while the leader's release has no quotas.
#[derive(Serialize, JsonSchema)]
struct DirectoryUsage {
    /// The size of all files below it, including their holes.
    used_bytes: Option<u64>,
    /// The files and directories below it.
    used_files: Option<u64>,
    /// 0 means no limit.
    quota_bytes: u64,
    /// 0 means no limit.
    quota_files: u64,
    /// What its quota and those above it leave. Null if there is no limit.
    available_bytes: Option<u64>,
    /// What its quota and those above it leave. Null if there is no limit.
    available_files: Option<u64>,
}

impl From<Option<QuotaReport>> for DirectoryUsage {
    fn from(report: Option<QuotaReport>) -> DirectoryUsage {
        let (available_bytes, available_files) = report.map(|report| report.left).unwrap_or_default();
        DirectoryUsage {
            used_bytes: report.map(|report| report.used.bytes),
            used_files: report.map(|report| report.used.files),
            quota_bytes: report.map_or(0, |report| report.limit.bytes),
            quota_files: report.map_or(0, |report| report.limit.files),
            available_bytes,
            available_files,
        }
    }
}

/// A directory, with the layout that its new files get.
#[derive(Serialize, JsonSchema)]
pub struct Directory {
    path: String,
    #[serde(flatten)]
    usage: DirectoryUsage,
    replicas: u8,
    min_replicas: u8,
    tier: u8,
    failure_domain: Option<FailureDomain>,
    durability: Durability,
    chunk_size: u64,
    /// The erasure coding of quiet chunks, such as 4+2.
    encoding: Option<String>,
    /// The seconds without a write after which a chunk is encoded.
    encode_after: Option<u32>,
}

impl Directory {
    pub fn new(path: String, Attributes { layout, quota, .. }: Attributes) -> Directory {
        Directory {
            path,
            usage: quota.into(),
            replicas: layout.norm,
            min_replicas: layout.min,
            tier: layout.tier,
            failure_domain: layout::FailureDomain::of(&layout).map(Into::into),
            durability: layout.durability.into(),
            chunk_size: layout.chunk_bytes(),
            encoding: layout.encoding().map(|encoding| encoding.scheme.to_string()),
            encode_after: layout.encoding().map(|encoding| encoding.after),
        }
    }
}

fn read(call: &Call, path: &str) -> Result<Directory, Error> {
    Ok(Directory::new(normalize_path(path)?, call.cluster.files().directory(path)?))
}

pub fn get(call: Call, Query(at): Query<InDirectory>) -> Result<Json<Directory>, Error> {
    read(&call, &at.path).map(Json)
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DirectorySelection {
    /// The parent's path in the cluster.
    path: DirectoryPath,
    /// The `next` of the previous page.
    after: Option<DirectoryCursor>,
    /// The most items in the page. The default is 200.
    limit: Option<Int<1, 1000>>,
}

#[derive(Serialize, JsonSchema)]
struct Subdirectory {
    /// Bytes that are not UTF-8 are replaced.
    name: String,
    /// Null if the name is not UTF-8, so that no request can name the directory.
    path: Option<String>,
    #[serde(flatten)]
    usage: DirectoryUsage,
}

#[derive(Serialize, JsonSchema)]
pub struct SubdirectoryPage {
    items: Vec<Subdirectory>,
    /// The `after` for the next page, or null if this is the last.
    next: Option<String>,
}

pub fn list(call: Call, Query(query): Query<DirectorySelection>) -> Result<Json<SubdirectoryPage>, Error> {
    let parent = normalize_path(&query.path)?;
    // A cursor is a name in hexadecimal, because a name need not be UTF-8.
    let after = HEXLOWER.decode(query.after.as_deref().unwrap_or_default().as_bytes());
    let after = after.expect("the pattern admits only pairs of hexadecimal digits");
    let limit = query.limit.map_or(DEFAULT_LIMIT, Int::get);
    let found = call.cluster.files().child_directories(&parent, &after, limit)?;
    let describe = |ChildDirectory { name, quota }| Subdirectory {
        path: str::from_utf8(&name).ok().map(|name| format!("{}/{name}", parent.trim_end_matches('/'))),
        name: String::from_utf8_lossy(&name).into(),
        usage: quota.into(),
    };
    Ok(Json(SubdirectoryPage {
        items: found.directories.into_iter().map(describe).collect(),
        next: found.next.map(|name| HEXLOWER.encode(&name)),
    }))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewDirectory {
    path: DirectoryPath,
    /// The owner. The default is 0.
    uid: Option<UnixId>,
    /// The group. The default is 0.
    gid: Option<UnixId>,
    /// The permissions in octal. The default is 755.
    mode: Option<FileMode>,
}

pub fn create(call: Call, Body(new): Body<NewDirectory>) -> Result<Created<Directory>, Error> {
    let parse = |mode: FileMode| u16::from_str_radix(&mode, 8).expect("the pattern admits only four octal digits");
    let ownership = Ownership {
        uid: new.uid.map_or(0, Int::get),
        gid: new.gid.map_or(0, Int::get),
        mode: new.mode.map_or(DEFAULT_MODE, parse),
    };
    let path = normalize_path(&new.path)?;
    let attributes = call.cluster.files().create_directory(&path, ownership)?;
    Ok(Created { value: Directory::new(path, attributes), is_new: true })
}

/// Returns the path of a directory whose attributes the caller may change. Those of the root affect the whole cluster.
fn changeable_path(call: &Call, at: &InDirectory) -> Result<String, Error> {
    let path = normalize_path(&at.path)?;
    if path == "/" {
        call.caller.require_role(WebRole::Administrator)?;
    }
    Ok(path)
}

/// What is absent stays as it is.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DirectoryQuotaChange {
    /// The most bytes in all files below the directory, including their holes, or 0 for no limit.
    quota_bytes: Option<Amount>,
    /// The most files and directories below it, or 0 for no limit.
    quota_files: Option<Amount>,
}

#[derive(Serialize, JsonSchema)]
pub struct ChangedDirectory {
    #[serde(flatten)]
    directory: Directory,
    /// About this request, such as that the directory is over its new quota.
    warnings: Vec<String>,
}

pub fn set_quota(
    call: Call,
    (Query(at), Body(to)): (Query<InDirectory>, Body<DirectoryQuotaChange>),
) -> Result<Json<ChangedDirectory>, Error> {
    let path = changeable_path(&call, &at)?;
    let files = call.cluster.files();
    let location = Location { path: &path, inode: Some(files.find_directory(&path)?) };
    let quota = QuotaChange { bytes: to.quota_bytes.map(Int::get), files: to.quota_files.map(Int::get) };
    files.set_attributes(location, Change::default(), quota, false)?;
    Ok(Json(ChangedDirectory { directory: read(&call, &path)?, warnings: call.monitor.status().warnings }))
}

/// What is absent stays as it is.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DirectoryLayoutChange {
    /// Also changes everything below the directory. Otherwise only the files that are created in it later get the layout.
    #[serde(default)]
    recursive: bool,
    /// The target number of replicas.
    replicas: Option<Replicas>,
    /// The replicas that a write needs. It can only be set with `replicas`, and by default is one less.
    min_replicas: Option<Replicas>,
    tier: Option<Int<0, 3>>,
    failure_domain: Option<FailureDomain>,
    durability: Option<Durability>,
    /// A power of two. Existing files keep theirs.
    #[schemars(extend("enum" = chunk_sizes()))]
    chunk_size: Option<Int<{ 1 << 20 }, { 1 << 30 }>>,
    /// The data and parity shards in which quiet chunks are erasure coded. Each needs its own failure domain.
    encoding: Option<Encoding>,
    /// The seconds without a write after which a chunk is encoded. By default, it is a day.
    encode_after: Option<Int<0, { manage::encoding::Encoding::AFTER_MAX as i64 }>>,
    /// Accepts an encoding that survives fewer failures than the replicas.
    #[serde(default)]
    allow_less_redundancy: bool,
}

impl DirectoryLayoutChange {
    fn change(&self) -> Result<Change, Error> {
        let layout = Change {
            tier: self.tier.map(Int::get),
            failure_domain: self.failure_domain.map(Into::into),
            durability: self.durability.map(Into::into),
            encoding: self.encoding.as_deref().map(manage::encoding::parse_scheme).transpose()?,
            encode_after: self.encode_after.map(Int::get),
            allows_less_redundancy: self.allow_less_redundancy,
            ..Change::default()
        };
        let replicas = (self.replicas.map(Int::get), self.min_replicas.map(Int::get));
        let settings = Settings { layout, ..Settings::default() };
        Ok(settings::complete(settings, replicas, self.chunk_size.map(Int::get))?.layout)
    }
}

pub fn set_layout(
    call: Call,
    (Query(at), Body(to), retry): (Query<InDirectory>, Body<DirectoryLayoutChange>, Retry),
) -> Result<Accepted, Error> {
    let path = changeable_path(&call, &at)?;
    let change = to.change()?;
    if change.is_empty() {
        return Err(Error::of(ErrorKind::InvalidInput, "the body names no part of the layout"));
    }
    let needs = if path == "/" { Needs::Administrator } else { Needs::NoScope };
    background::start(call, (needs, None), retry, move |cluster| {
        let files = cluster.files();
        let location = Location { path: &path, inode: Some(files.find_directory(&path)?) };
        let changed = files.set_attributes(location, change, QuotaChange::default(), to.recursive)?;
        Ok(vec![format!("files and directories changed: {changed}")])
    })
}
