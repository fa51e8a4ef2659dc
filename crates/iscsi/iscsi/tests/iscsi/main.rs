//! Tests the target on local files: with libiscsi's tools over TCP, and with hand-made PDUs given to the engine.

mod configuration;
mod data;
mod fixture;
mod hostile;
mod initiator;
#[path = "../../../../../tests/testkit/src/iscsi_suite.rs"]
mod iscsi_suite;
mod libiscsi;
mod login;
mod management;
mod storage;
