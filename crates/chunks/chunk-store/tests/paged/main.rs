//! Tests format 2: pages, the upgrade, returned space, and stores that are larger than memory.

mod large;
mod pages;
mod sparse_disk;
