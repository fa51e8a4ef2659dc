//! Drives both ends of a channel in real shared memory, and overwrites that memory in between.

use super::Target;
use shm_ring::Channel;
use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::fs::FileExt;

/// A step is an action, the side that takes it, and two numbers.
const STEP_LEN: usize = 8;
const STEPS_MAX: usize = 32;

pub fn all() -> Vec<Target> {
    let seeds = || {
        let transfer = [[0, 0, 0, 0, 0, 16, 0, 0], [1, 1, 0, 0, 0, 8, 0, 0]].concat();
        let scribble = |word| [&transfer[..], &[2, 1, word, 0, 1, 2, 3, 0], &transfer].concat();
        [transfer.repeat(8)].into_iter().chain((0..4).map(scribble)).collect()
    };
    vec![Target { name: "shared-memory", seeds, fix_up: None, run }]
}

/// No step may panic or move more bytes than it was given. Until the memory is damaged, each side must read what the other wrote.
fn run(input: &[u8]) -> Result<(), String> {
    let (server, end) = Channel::create().map_err(|e| e.to_string())?;
    let memory = File::from(end.memory.try_clone().map_err(|e| e.to_string())?);
    let half = memory.metadata().map_err(|e| e.to_string())?.len() / 2;
    let mut sides = [server, Channel::open(end).map_err(|e| e.to_string())?];
    // The runs of equal bytes that each side has yet to read.
    let (mut expected, mut is_damaged) = ([const { VecDeque::<(u8, usize)>::new() }; 2], false);
    for &[action, side, a, b, value @ ..] in input.as_chunks::<STEP_LEN>().0.iter().take(STEPS_MAX) {
        let (side, length) = (usize::from(side % 2), u32::from_le_bytes(value) as usize % (1 << 17));
        let mut buffer = vec![a; length];
        let moved = match action % 4 {
            0 => sides[side].write(&buffer).inspect(|n| expected[1 - side].push_back((a, *n))),
            1 => sides[side].read(&mut buffer),
            2 => {
                let offset = side as u64 * half + u64::from(u16::from_le_bytes([a, b])) * 128 % half;
                is_damaged = true;
                memory.write_all_at(&value, offset).map_err(|e| e.to_string())?;
                continue;
            }
            _ => {
                sides[side].prepare_wait(a % 2 == 0);
                sides[side].release_idle_memory();
                continue;
            }
        };
        sides[side].publish();
        let is_right = match moved {
            Ok(n) => n <= length && (is_damaged || action % 4 == 0 || take(&mut expected[side], &buffer[..n])),
            Err(_) => is_damaged,
        };
        if !is_right {
            return Err(format!(
                "action {action} of side {side} with {length} bytes returned {moved:?} or wrong bytes"
            ));
        }
    }
    Ok(())
}

/// Removes `bytes` from the front of `runs`. Returns false if they are not there.
fn take(runs: &mut VecDeque<(u8, usize)>, mut bytes: &[u8]) -> bool {
    while !bytes.is_empty() {
        let Some((byte, length)) = runs.pop_front() else { return false };
        let (run, rest) = bytes.split_at(length.min(bytes.len()));
        if run != vec![byte; run.len()] {
            return false;
        }
        if run.len() < length {
            runs.push_front((byte, length - run.len()));
        }
        bytes = rest;
    }
    true
}
