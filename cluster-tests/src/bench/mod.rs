//! Benchmarks.

pub mod driver;
pub mod fanout;
pub mod loads;
pub mod million;
pub mod observers;
pub mod requests;
