//! Finds the programs that cargo has built together with the current one. Tests that cannot use `testkit` include this file.

use std::io;
use std::path::PathBuf;

/// Returns the directory that has the programs and `examples` of the current profile, such as `target/debug`.
pub fn profile_directory() -> io::Result<PathBuf> {
    let mut directory = std::env::current_exe()?;
    directory.pop();
    let depth = match directory.file_name().and_then(|name| name.to_str()) {
        // A test program is in `build/PACKAGE/HASH/out`.
        Some("out") => 4,
        // The arm64 guest has it there.
        Some("deps") => 1,
        _ => 0,
    };
    Ok(directory.ancestors().nth(depth).unwrap_or(&directory).into())
}
