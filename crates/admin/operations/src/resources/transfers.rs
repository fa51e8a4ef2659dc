//! The content of volumes and the streams of snapshots, which pass through the connection without being stored.
//!
//! Images are raw only. `imports` takes the other formats.

use super::imports::import_pipe;
use super::snapshots::InSnapshot;
use super::volumes::{InVolume, VolumeDetails, details, require_complete, with_key};
use crate::input::{Chunked, Data, Path, Query};
use crate::output::{Download, Json, Output, Upload};
use crate::values::{Amount, EncryptionKey, Int, SnapshotName};
use crate::{Call, Destruction, Error, destructive};
use manage::ErrorKind;
use manage::snapshots::Selection;
use manage::volumes::{ExportOptions, Format, ImportOptions, Settings};
use schemars::JsonSchema;
use serde::Deserialize;
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::marker::PhantomData;
use std::os::fd::OwnedFd;
use std::thread::{self, ScopedJoinHandle};

fn log<T>(call: &Call, result: Result<T, Error>) -> Result<T, Error> {
    let outcome = result.as_ref().map_or_else(|e| format!("failed: {}", e.message()), |_| "done".into());
    tracing::info!("{}: `{}`: {outcome}", call.caller.name, call.description);
    call.caller.report_end(&result);
    result
}

fn upload<T: Output>(
    call: Call,
    work: impl FnOnce(&Call, &mut dyn Read) -> Result<T, Error> + Send + 'static,
) -> Result<Upload<T>, Error> {
    let slot = call.running.slot()?;
    let receive = move |body: &mut dyn Read| {
        let _slot = slot;
        log(&call, work(&call, body)).map(T::into_reply)
    };
    Ok(Upload(Box::new(receive), PhantomData))
}

fn download(
    call: Call,
    work: impl FnOnce(&Call, &mut dyn Write) -> Result<(), Error> + Send + 'static,
) -> Result<Download, Error> {
    let slot = call.running.slot()?;
    Ok(Download(Box::new(move |body| {
        let _slot = slot;
        log(&call, work(&call, body))
    })))
}

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Import {
    /// Encrypts the content under this key, which the server's host must have. An encrypted volume stays encrypted without it.
    encryption_key: Option<EncryptionKey>,
}

pub fn import_destruction((Path(at), ..): &(Path<InVolume>, Query<Import>, Data)) -> Destruction {
    destructive::volumes::import(&at.volume)
}

pub fn import(
    call: Call,
    (Path(at), Query(how), Data): (Path<InVolume>, Query<Import>, Data),
) -> Result<Upload<Json<VolumeDetails>>, Error> {
    let settings = with_key(Settings::default(), &how.encryption_key)?;
    upload(call, move |call, body| {
        let ((reader, mut writer), name) = (io::pipe()?, &at.volume);
        let options = ImportOptions { format: Some(Format::Raw), ..ImportOptions::default() };
        let run = || import_pipe(&call.cluster, name, (reader, "the body"), &options, &settings);
        thread::scope(|scope| {
            let import = thread::Builder::new().name("import".into()).spawn_scoped(scope, run)?;
            let broken = io::copy(body, &mut writer).err().filter(|e| e.kind() != io::ErrorKind::BrokenPipe);
            // Otherwise the end of the pipe would look like the end of the image.
            if broken.is_some() {
                call.monitor.cancel();
            }
            drop(writer);
            let result = join(import);
            broken.map_or(result, |e| {
                Err(Error::malformed(format!("the body is incomplete, so nothing was imported: {e}")))
            })
        })?;
        details(call, name).map(Json)
    })
}

fn export(call: Call, name: String) -> Result<Download, Error> {
    download(call, move |call, body| {
        require_complete(&name, call.cluster.volumes().state(&name)?.and_then(|state| state.incomplete))?;
        let (mut reader, writer) = io::pipe()?;
        let run = || {
            let pipe = File::from(OwnedFd::from(writer));
            let options = ExportOptions { format: Some(Format::Raw), open_stream: Some(&|| Ok(pipe.try_clone()?)) };
            call.cluster.volumes().export(&name, "the response".as_ref(), &options)
        };
        thread::scope(|scope| {
            let export = thread::Builder::new().name("export".into()).spawn_scoped(scope, run)?;
            let copied = io::copy(&mut reader, body);
            drop(reader);
            join(export)?;
            copied
                .map(drop)
                .map_err(|e| Error::of(ErrorKind::Cancelled, format!("the client has stopped reading: {e}")))
        })
    })
}

pub fn export_volume(call: Call, (Path(at), Chunked): (Path<InVolume>, Chunked)) -> Result<Download, Error> {
    export(call, at.volume.0)
}

pub fn export_snapshot(call: Call, (Path(at), Chunked): (Path<InSnapshot>, Chunked)) -> Result<Download, Error> {
    export(call, at.full_name())
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Increment {
    /// An older snapshot, which the receiver has. Only what was written since is sent.
    from: Option<SnapshotName>,
    /// The `resume` of the receiver's snapshot policy.
    resume: Option<Amount>,
}

pub fn send(
    call: Call,
    (Path(at), Query(part), Chunked): (Path<InSnapshot>, Query<Increment>, Chunked),
) -> Result<Download, Error> {
    download(call, move |call, body| {
        let (from, resume) = (part.from.as_deref(), part.resume.map_or(0, Int::get));
        Ok(call
            .cluster
            .snapshots()
            .send(&Selection { volume: &at.volume, snapshot: &at.snapshot, from, resume }, body)?)
    })
}

/// Tells a failure of the client from one of the cluster.
struct Watched<'a> {
    body: &'a mut dyn Read,
    has_failed: bool,
}

impl Read for Watched<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.body.read(buffer).inspect_err(|_| self.has_failed = true)
    }
}

pub fn receive(call: Call, (Path(at), Data): (Path<InVolume>, Data)) -> Result<Upload<Json<VolumeDetails>>, Error> {
    upload(call, move |call, body| {
        let mut body = Watched { body, has_failed: false };
        let result =
            call.cluster.snapshots().receive(&at.volume, BufReader::new(&mut body), &Settings::default(), drop);
        result.map_err(Error::from).map_err(|e| if body.has_failed { Error::malformed(e.message()) } else { e })?;
        details(call, &at.volume).map(Json)
    })
}
