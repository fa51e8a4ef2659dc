//! Uploads of disk images in parts. The import is an operation, which reads the parts while they arrive.
//!
//! An image that comes through a pipe may not refer to any file on the server's host; see the `disk-image` crate.

use super::background::{self, BackgroundOperation, InOperation};
use super::volumes::{InVolume, with_key};
use crate::input::{Body, Data, Path, Query, Retry};
use crate::output::{Accepted, Json, Output, PartUpload};
use crate::table::MANAGE;
use crate::upload_pipe::UploadPipe;
use crate::values::{Amount, EncryptionKey, Size};
use crate::{Call, Error};
use manage::volumes::{Format, ImportOptions, Settings};
use manage::{Cluster, ErrorKind};
use schemars::JsonSchema;
use serde::Deserialize;
use std::io::{PipeReader, Read};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

const IDLE_LIMIT: Duration = Duration::from_secs(600);

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewImport {
    /// The bytes in the image file.
    length: Size,
    /// Stores the file as it is. Otherwise its content decides whether it is unpacked and converted.
    #[serde(default)]
    raw: bool,
    /// Encrypts the volume under this key, which the server's host must have.
    encryption_key: Option<EncryptionKey>,
}

/// `source` is what errors call the pipe.
pub(super) fn import_pipe(
    cluster: &Cluster,
    name: &str,
    (pipe, source): (PipeReader, &str),
    options: &ImportOptions,
    settings: &Settings,
) -> Result<(), Error> {
    let path = format!("/proc/self/fd/{}", pipe.as_raw_fd());
    let imported = cluster.volumes().import(name, path.as_ref(), options, settings);
    imported.map(drop).map_err(|e| Error::of(e.kind(), format!("{e:#}").replace(&format!("`{path}`"), source)))
}

pub fn start(
    call: Call,
    (Path(at), Body(new), retry): (Path<InVolume>, Body<NewImport>, Retry),
) -> Result<Accepted, Error> {
    let (settings, name) = (with_key(Settings::default(), &new.encryption_key)?, at.volume.0.clone());
    let (reader, pipe) = UploadPipe::new(new.length.get(), &call.caller.login)?;
    let (monitor, pipe) = (call.monitor.clone(), Arc::new(pipe));
    monitor.upload.get_or_init(|| pipe.clone());
    monitor.cancel_after(IDLE_LIMIT);
    background::start(call, (MANAGE, Some(at.volume)), retry, move |cluster| {
        let options = ImportOptions {
            format: new.raw.then_some(Format::Raw),
            member: None,
            must_be_new: true,
            is_untrusted: true,
        };
        let result = import_pipe(cluster, &name, (reader, "the image"), &options, &settings);
        pipe.close();
        result.map(|()| Vec::new()).map_err(|e| match monitor.is_overdue() {
            true => {
                Error::of(ErrorKind::TimedOut, "the upload made no progress for ten minutes, so no volume was created")
            }
            false => e,
        })
    })
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Part {
    /// Where in the file the body starts. It may not be beyond the operation's `received`. The default is 0.
    offset: Option<Amount>,
}

pub fn append(
    call: Call,
    (Path(at), Query(part), Data): (Path<InOperation>, Query<Part>, Data),
) -> Result<PartUpload, Error> {
    let entry = background::find(&call, &at.id)?;
    let pipe = entry.monitor.upload.get().cloned();
    let pipe = pipe.ok_or_else(|| Error::not_found(format!("operation {} is not an import", entry.id)))?;
    if pipe.sender != call.caller.login {
        return Err(Error::of(
            ErrorKind::PermissionDenied,
            "only the user or token that has begun an import can send its data",
        ));
    }
    let receive = move |body: &mut dyn Read| {
        let on_data = |is_complete| match is_complete {
            true => entry.monitor.clear_deadline(),
            false => entry.monitor.cancel_after(IDLE_LIMIT),
        };
        pipe.append(part.offset.map_or(0, Amount::get), body, on_data)?;
        Ok(Json(BackgroundOperation::new(&entry, entry.monitor.status())).into_reply())
    };
    Ok(PartUpload(Box::new(receive)))
}
