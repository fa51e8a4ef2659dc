//! Explores the interleavings and memory orderings of a writer and a reader. The model fails on a data race, on wrong bytes,
//! and on a lost wake-up, which leaves a thread waiting for ever.

use loom::cell::UnsafeCell;
use loom::sync::Notify;
use loom::sync::atomic::{AtomicU32, fence};
use shm_ring::ring::{Memory, Reader, Word, Writer};
use std::rc::Rc;
use std::sync::atomic::Ordering;

/// More than fits, so that both sides wait and the positions wrap.
const STREAM: [u8; 3] = [1, 2, 3];

/// A rule of the protocol that a test breaks, to show that the model needs it.
#[derive(Clone, Copy, PartialEq)]
enum Fault {
    NoFences,
    RelaxedPositions,
}

struct Shared {
    words: [AtomicU32; 4],
    data: [UnsafeCell<u8>; 2],
    fault: Option<Fault>,
    reader: Notify,
    writer: Notify,
}

#[derive(Clone)]
struct Model(Rc<Shared>);

impl Memory for Model {
    const CAPACITY: u32 = 2;

    fn load(&self, word: Word, order: Ordering) -> u32 {
        let is_relaxed = self.0.fault == Some(Fault::RelaxedPositions);
        self.0.words[word as usize].load(if is_relaxed { Ordering::Relaxed } else { order })
    }
    fn store(&self, word: Word, value: u32, order: Ordering) {
        self.0.words[word as usize].store(value, order);
    }
    fn swap(&self, word: Word, value: u32) -> u32 {
        self.0.words[word as usize].swap(value, Ordering::Relaxed)
    }
    fn fence(&self) {
        if self.0.fault != Some(Fault::NoFences) {
            fence(Ordering::SeqCst);
        }
    }
    fn read(&self, offset: usize, into: &mut [u8]) {
        for (byte, cell) in into.iter_mut().zip(&self.0.data[offset..]) {
            // SAFETY: the model runs one thread at a time, and panics on a race before it calls the closure.
            *byte = cell.with(|value| unsafe { *value });
        }
    }
    fn write(&self, offset: usize, data: &[u8]) {
        for (byte, cell) in data.iter().zip(&self.0.data[offset..]) {
            // SAFETY: as in `read`.
            cell.with_mut(|value| unsafe { *value = *byte });
        }
    }
}

fn write_all(model: Model, piece: usize) {
    let (mut writer, mut rest) = (Writer::new(model.clone()), &STREAM[..]);
    while !rest.is_empty() {
        let written = writer.write(&rest[..piece.min(rest.len())]).unwrap();
        rest = &rest[written..];
        if writer.publish() {
            model.0.reader.notify();
        }
        if written == 0 && writer.prepare_wait() {
            model.0.writer.wait();
        }
    }
}

fn read_all(model: Model, piece: usize) -> Vec<u8> {
    let (mut reader, mut received) = (Reader::new(model.clone()), Vec::new());
    while received.len() < STREAM.len() {
        let mut buffer = vec![0; piece];
        let read = reader.read(&mut buffer).unwrap();
        received.extend(&buffer[..read]);
        if reader.publish() {
            model.0.writer.notify();
        }
        if read == 0 && reader.prepare_wait() {
            model.0.reader.wait();
        }
    }
    received
}

fn explore(fault: Option<Fault>, write_piece: usize, read_piece: usize) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(3);
    builder.check(move || {
        let (words, data, reader, writer) = Default::default();
        let model = Model(Rc::new(Shared { words, data, fault, reader, writer }));
        let other = model.clone();
        let writer = loom::thread::spawn(move || write_all(other, write_piece));
        assert_eq!(read_all(model, read_piece), STREAM);
        writer.join().unwrap();
    });
}

#[test]
fn every_interleaving_delivers_the_stream() {
    explore(None, 1, 2);
    explore(None, 2, 1);
}

#[test]
#[should_panic(expected = "deadlock")]
fn a_wake_up_is_lost_without_the_fences() {
    explore(Some(Fault::NoFences), 2, 1);
}

#[test]
#[should_panic(expected = "Causality violation")]
fn the_data_races_with_relaxed_positions() {
    explore(Some(Fault::RelaxedPositions), 2, 1);
}
