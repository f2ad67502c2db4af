//! Blocking commands: the clients that wait, and popped elements that are not confirmed yet.

pub(super) mod blocking;
pub(super) mod unconfirmed;
pub(super) mod wait;
