//! Tests both targets. The soak tests of `backup-repository` also run the contract against real S3 servers.

mod contract;
mod directory;
mod mock;
mod s3;
