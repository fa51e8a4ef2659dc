//! Tests of the rings: a model of their concurrency, and real channels.

mod channels;
mod model;
