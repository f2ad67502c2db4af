//! Tests that start real processes. They are one executable, so that the libraries are linked once.

mod backup;
mod clock;
mod failover;
mod formats;
mod lua;
mod memory;
mod rendezvous;
mod serve;
mod sim;
