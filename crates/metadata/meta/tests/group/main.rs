//! Tests of metadata servers in memory, with scripted clients and chunk servers.

mod failing_tasks;
mod leader;
mod members;
mod self_checks;
