//! Provides a volume of at least some size, as a storage driver would. Running it again changes nothing.
//!
//! Usage: `cargo run --package manage --example provision -- CLUSTER VOLUME SIZE`

use anyhow::{Error, Result, bail};
use manage::volumes::{NewSize, Settings, parse_size};
use manage::{Cluster, ErrorKind};
use std::time::Duration;

fn main() -> Result<()> {
    let [cluster, name, size] = &Vec::from_iter(std::env::args().skip(1))[..] else {
        bail!("usage: provision CLUSTER VOLUME SIZE")
    };
    let (cluster, size) =
        (Cluster::named(cluster).with_timeout(Duration::from_secs(60)), parse_size(size).map_err(Error::msg)?);
    let volumes = cluster.volumes();
    match volumes.create(name, size, &Settings::default()) {
        Ok(_) => println!("created {name}"),
        Err(error) if error.kind() != ErrorKind::Exists => return Err(error.into()),
        Err(_) if volumes.info(name)?.info.summary.size >= size => println!("{name} exists"),
        Err(_) => println!("grew {name} from {} bytes", volumes.resize(name, NewSize::Absolute(size), false)?.old_size),
    }
    Ok(())
}
