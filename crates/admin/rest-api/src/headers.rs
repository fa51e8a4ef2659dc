//! Refuses the headers that would change the meaning of a request if they were ignored.

use crate::Error;
use http_server::Request;
use operations::{Operation, Part};

const CONDITIONS: [&str; 3] = ["If-Match", "If-None-Match", "If-Unmodified-Since"];

pub fn check(operation: &Operation, request: &Request) -> Result<(), Error> {
    let condition = CONDITIONS.into_iter().find(|name| request.header(name).is_some());
    if let Some(name) = condition.filter(|_| !request.is_read()) {
        return Err(Error::malformed(format!("changes cannot be conditional; remove the header `{name}`")));
    }
    operation.parts.iter().try_for_each(|part| match part {
        Part::Data => check_upload(request),
        Part::Chunked if request.is_http_1_0 => Err(Error::malformed("a download needs HTTP/1.1, also from a proxy")),
        _ => Ok(()),
    })
}

/// An upload replaces a volume, so a part of an image or its wrapping must not pass for the image (RFC 9110, section 14.5).
fn check_upload(request: &Request) -> Result<(), Error> {
    let header = |name| request.header(name).map(str::to_ascii_lowercase);
    let why = if header("content-range").is_some() {
        "an upload cannot have a `Content-Range`; send all of the data"
    } else if header("content-encoding").is_some_and(|coding| coding != "identity") {
        "an upload cannot have a `Content-Encoding`; decompress it first"
    } else if header("content-type").is_some_and(|kind| kind.starts_with("multipart/")) {
        "an upload cannot be a form; send the file as the body, as `curl -T` does"
    } else {
        return Ok(());
    };
    Err(Error::malformed(why))
}
