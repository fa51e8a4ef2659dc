//! Tests that run whole simulated systems. As unit tests they would compile the simulator and its nodes a second time.

mod cluster;
mod idle;
mod mixed;
mod progress;
mod quorum;
mod rules;
mod sites;
mod space;
mod status;
