//! Tests of the test kit's hosts and file system.

mod forgetfs;
mod hosts;
mod isolated_host;
