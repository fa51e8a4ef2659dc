//! Serves local files as the LUNs of the target `iqn.2014-06.com.pstorage:files`, numbered from 0.
//!
//! `cargo run -p iscsi --example serve_files -- 127.0.0.1:3260 disk.img`

use block::Access;
use gateway::{Gateway, LocalFiles};
use iscsi::config::Target;
use iscsi::{Config, Server};
use std::error::Error;
use std::path::Path;
use std::time::Duration;

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let portal = arguments.next().ok_or("usage: serve_files ADDRESS:PORT FILE...")?.parse()?;
    let (mut target, mut files) = (Target::new("files", None)?, LocalFiles::new()?);
    for (lun, path) in (0..).zip(arguments) {
        files.add(&path, Path::new(&path), Access::ReadWrite)?;
        target.add_lun(lun, &path, false)?;
    }
    let iqn = target.iqn().to_owned();
    let mut gateway = Gateway::new(Server::new(Config::new(target, vec![portal]))?, files)?;
    println!("iscsi://{}/{iqn}/0", gateway.server.portals()[0]);
    loop {
        gateway.turn(Duration::from_secs(1))?;
    }
}
