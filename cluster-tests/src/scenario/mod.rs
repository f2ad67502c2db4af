//! Scenarios on real processes.

pub mod bound;
pub mod counters;
pub mod durable;
pub mod failover;
pub mod fleet;
pub mod leaves;
pub mod rendezvous;
pub mod rolling;
pub mod rounds;
pub mod slow;
pub mod survivor;
pub mod traffic;
pub mod upgrade;
