//! Measures a node, and answers its operator.
//!
//! `report.rs` builds the status, and `operator.rs` serves the command line on the cluster port. The
//! data of the status page is in `src/node/overview`.

pub(super) mod memory;
pub mod meter;
pub(crate) mod operator;
pub(super) mod report;
pub(crate) mod system;
