//! Tests with real processes, and the tools they need. A star: `forgetfs` and `host` know nothing of each other, both
//! stand on the leaves `chance`, `proc`, `process` and `loopback`. A staircase for the stories: `product` and `link` reach the
//! program from outside and from inside, `dev` is a cluster, `machines` one whose hosts lose power, `hosts` are such with a
//! network between them, each story uses these and no other story.
#![forbid(unsafe_code)]

pub mod apart;
pub mod arguments;
pub mod attached;
pub mod back;
pub mod bench;
pub mod blocks;
pub mod chance;
pub mod commands;
pub mod content;
pub mod databases;
pub mod dev;
pub mod direct;
pub mod discovery;
pub mod drains;
pub mod events;
pub mod files;
pub mod forget;
pub mod forgetfs;
pub mod full;
pub mod guests;
pub mod host;
pub mod hosts;
pub mod hwflush;
pub mod idle;
pub mod kills;
pub mod link;
pub mod loopback;
pub mod lost;
pub mod machines;
pub mod manual;
pub mod many;
pub mod members;
pub mod memory;
pub mod mounted;
pub mod package;
pub mod posix;
pub mod proc;
pub mod process;
pub mod product;
pub mod ranges;
pub mod ready;
pub mod rebuild;
pub mod registers;
pub mod resume;
pub mod rot;
pub mod scrubcost;
pub mod seeing;
pub mod share;
pub mod shared;
pub mod sick;
pub mod small;
pub mod ssd;
pub mod stage;
pub mod storm;
pub mod times;
pub mod tools;
pub mod tour;
pub mod trust;
pub mod verify;
pub mod versus;
