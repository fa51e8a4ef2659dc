//! The benchmarks that `cargo xtask counts` runs. Each repeats its path [`ITERATIONS`] times, so that one-time costs
//! are negligible, and returns its input, so that dropping it is not counted.

mod fixture;
mod server;

use bytes::Bytes;
use chunk_store::{ChunkStore, Effects, Ticket};
use consensus::{Consensus, Out};
use fixture::{CHUNK, ITERATIONS};
use fuse::reply::Reply;
use fuse::request::{Op, ParseOptions, Request};
use gungraun::{library_benchmark, library_benchmark_group, main};
use host::disk::DiskDone;
use meta_state::{Command, MemoryKv, State};
use server::Server;
use std::hint::black_box;
use types::BLOCK;
use wire::{Msg, WriteMsg};

// Encodes a 4 KiB write as a frame and decodes it.
#[library_benchmark]
#[bench::all(Msg::Write(fixture::write(1, 0, BLOCK)))]
fn codec(msg: Msg) -> Msg {
    for _ in 0..ITERATIONS {
        black_box(Msg::decode_frame(&black_box(&msg).encode()).expect("the frame was just encoded"));
    }
    msg
}

// Computes the checksum of one block.
#[library_benchmark]
#[bench::all(fixture::write(1, 0, BLOCK).payload)]
fn crc(block: Bytes) -> Bytes {
    for _ in 0..ITERATIONS {
        black_box(checksum::crc32c(black_box(&block)));
    }
    block
}

// Appends a 4 KiB write to the shared ring and to its own journal batch, and completes the batch.
#[library_benchmark]
#[bench::all(fixture::store(), fixture::scattered_writes())]
fn journal_append(mut store: ChunkStore, writes: Vec<WriteMsg>) -> ChunkStore {
    let mut fx = Effects::default();
    for w in writes {
        store.write(Ticket(w.header.seq.0), &w.header, w.crcs, w.payload, &mut fx).expect("the store has free space");
        while let Some((tag, _)) = fx.ops.pop() {
            store.complete(tag, DiskDone::Ok, &mut fx);
        }
    }
    assert_eq!(fx.done.len(), ITERATIONS as usize, "every write must complete");
    store
}

// Looks up a block in the page map and issues its disk read.
#[library_benchmark]
#[bench::all(fixture::store())]
fn page_map(mut store: ChunkStore) -> ChunkStore {
    let mut fx = Effects::default();
    for n in 0..ITERATIONS {
        store
            .read(Ticket(n.into()), CHUNK, fixture::scattered_offset(n), BLOCK, false, &mut fx)
            .expect("the block was written");
        fx.ops.pop().expect("the read goes to the disk");
    }
    store
}

// Parses a FUSE READ request and builds its reply.
#[library_benchmark]
#[bench::all(fixture::fuse_read())]
fn fuse_request(bytes: Vec<u8>) -> Vec<u8> {
    for _ in 0..ITERATIONS {
        let r = Request::parse(black_box(&bytes), ParseOptions { setxattr_ext: true }).expect("the request is valid");
        let Op::Read(read) = r.op else { panic!("the request is not a READ") };
        black_box(Reply::data(&bytes[..read.size as usize]).message(r.unique));
    }
    bytes
}

// Proposes, writes, flushes and delivers a command in a single-member Raft group.
#[library_benchmark]
#[bench::all(fixture::leader(), fixture::create_commands().1)]
fn raft_append(mut leader: Consensus, commands: Vec<Vec<u8>>) -> Consensus {
    let mut out = Out::default();
    for command in commands {
        leader.propose(command).expect("this member is the leader");
        fixture::run_until_idle(&mut leader, &mut out, |_| DiskDone::Ok);
        out.apply.pop().expect("the entry is committed");
    }
    leader
}

// Decodes and applies a log entry that creates a file.
#[library_benchmark]
#[bench::all(fixture::create_commands())]
fn raft_apply(given: (State<MemoryKv>, Vec<Vec<u8>>)) -> State<MemoryKv> {
    let (mut state, commands) = given;
    for command in commands {
        let outcome =
            state.apply(state.position().index + 1, &Command::decode(&command).expect("the command was just encoded"));
        assert!(matches!(outcome, meta_state::Outcome::Op { result: Ok(_), .. }), "{outcome:?}");
    }
    state
}

// Serves a 4 KiB read on a chunk server.
#[library_benchmark]
#[bench::all(Server::new(false, true))]
fn server_read(server: Server) -> Server {
    server.serve()
}

// The same for a scoped key.
#[library_benchmark]
#[bench::all(Server::new(true, true))]
fn server_read_scoped(server: Server) -> Server {
    server.serve()
}

// Serves a 4 KiB write on a chunk server.
#[library_benchmark]
#[bench::all(Server::new(false, false))]
fn server_write(server: Server) -> Server {
    server.serve()
}

// The same for a scoped key.
#[library_benchmark]
#[bench::all(Server::new(true, false))]
fn server_write_scoped(server: Server) -> Server {
    server.serve()
}

library_benchmark_group!(
    name = paths,
    benchmarks = [
        codec,
        crc,
        journal_append,
        page_map,
        fuse_request,
        raft_append,
        raft_apply,
        server_read,
        server_read_scoped,
        server_write,
        server_write_scoped
    ]
);
main!(library_benchmark_groups = paths);
