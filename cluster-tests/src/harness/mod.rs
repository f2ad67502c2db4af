//! Shared test infrastructure: processes, networks, disks, clients and result output.
//!
//! Every wait in this module has a deadline.

pub mod client;
pub mod disks;
pub mod endpoint;
pub mod errors;
pub mod failure;
pub mod figures;
pub mod metrics;
pub mod network;
pub mod pace;
pub mod process;
pub mod pushes;
pub mod reply;
pub mod rng;
pub mod sampler;
pub mod sequence;
pub mod table;
