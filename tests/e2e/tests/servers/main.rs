//! Tests servers and the commands that operate them. The modules share one program, because each program compiles the
//! fixture and links the test kit again.

mod access;
mod bad_input;
mod broken_paths;
mod disks;
mod dissolve;
mod fenced_hosts;
#[allow(dead_code, reason = "other tests use the rest of the fixture")]
#[path = "../fixture/mod.rs"]
mod fixture;
mod host_services;
mod host_stop;
mod hosts;
mod hosts_api;
mod manual;
mod memory_budget;
mod notifications;
mod operator;
mod security;
mod server_faults;
mod single_failures;
mod sites;
mod ssd;
mod status_faults;
