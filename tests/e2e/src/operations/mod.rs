//! Tests of installation, administration, monitoring and security.

pub mod admin_commands;
pub mod advice;
pub mod alerts;
pub mod debian_package;
pub mod discovery;
pub mod drain;
pub mod encrypted_disks;
pub mod event_durability;
pub mod event_log;
pub mod first_use;
pub mod first_year;
pub mod host_changes;
pub mod hwflush_check;
pub mod installed_cluster;
pub mod manual_examples;
pub mod mds_membership;
pub mod metadata_scale;
pub mod release_files;
pub mod rest_api;
pub mod security;
pub mod small_hosts;
pub mod ssd;
pub mod upgrade;
