//! Joins the parts of an upload, which arrive in separate requests, into one stream for an import.

use crate::Error;
use manage::ErrorKind;
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

const BUFFER_BYTES: usize = 256 << 10;

pub struct UploadPipe {
    pub length: u64,
    /// The login that the events name.
    pub sender: String,
    /// It changes only while `writer` is locked.
    received: AtomicU64,
    /// The reader takes the end of the pipe for the end of the image, so this stays open until all data has arrived.
    writer: Mutex<Option<PipeWriter>>,
}

impl UploadPipe {
    pub fn new(length: u64, sender: &str) -> io::Result<(PipeReader, UploadPipe)> {
        let (reader, writer) = io::pipe()?;
        Ok((
            reader,
            UploadPipe { length, sender: sender.into(), received: AtomicU64::new(0), writer: Mutex::new(Some(writer)) },
        ))
    }

    pub fn received(&self) -> u64 {
        self.received.load(Ordering::SeqCst)
    }

    fn writer(&self) -> MutexGuard<'_, Option<PipeWriter>> {
        self.writer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Call this only after the reader has been dropped.
    pub fn close(&self) {
        *self.writer() = None;
    }

    /// Passes on a part that starts at `offset`. What has arrived before is skipped, so a part may be repeated, even while
    /// the connection of its first attempt still hangs. `on_data` is told whether the upload is complete.
    pub fn append(&self, mut offset: u64, part: &mut dyn Read, on_data: impl Fn(bool)) -> Result<(), Error> {
        let invalid = |why: String| Err(Error::of(ErrorKind::InvalidInput, why));
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            let count = part.read(&mut buffer).map_err(|e| {
                Error::malformed(format!("the body is incomplete: {e}; continue at the operation's `received`"))
            })?;
            let (mut writer, end) = (self.writer(), offset + count as u64);
            let received = self.received();
            if offset > received {
                return invalid(format!("only {received} bytes have arrived; continue at that offset"));
            } else if end > self.length {
                return invalid(format!("the data goes beyond the `length` of {} bytes", self.length));
            } else if count == 0 {
                return Ok(());
            }
            // Once the import has ended, the rest is read and dropped, so that the client gets to see its result.
            let write = |pipe: &mut PipeWriter| pipe.write_all(&buffer[(received - offset) as usize..count]).is_ok();
            if end > received {
                if !writer.as_mut().is_some_and(write) {
                    drop(writer);
                    _ = io::copy(&mut part.take(self.length - end), &mut io::sink());
                    return Ok(());
                }
                self.received.store(end, Ordering::SeqCst);
                on_data(end == self.length);
                writer.take_if(|_| end == self.length);
            }
            offset = end;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_may_overlap_but_leave_no_gap() {
        let (reader, pipe) = UploadPipe::new(8, "").unwrap();
        let append = |offset, part: &str| pipe.append(offset, &mut part.as_bytes(), drop).is_ok();
        assert!(append(0, "abc") && append(0, "ab") && append(2, "cde"));
        assert!(!append(6, "gh") && !append(5, "fghi") && pipe.received() == 5);
        assert!(append(5, "fgh") && append(5, "fgh"));
        assert_eq!(io::read_to_string(reader).unwrap(), "abcdefgh");
    }
}
