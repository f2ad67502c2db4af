//! Blocking commands: the clients that wait, and popped elements that are not confirmed yet.
//!
//! A blocking pop such as `BLPOP` is a write. Its entry either takes an element, or adds the client
//! to a queue that is part of the replicated state (`wait.rs`). The entry that pushes an element
//! serves that queue in the order of arrival, in the same way on every node (`blocking.rs`). A
//! timeout and `CLIENT UNBLOCK` are log entries too, and the end of a session ends its waits.
//!
//! The state holds a popped element until its client has it (`unconfirmed.rs`).

pub(super) mod blocking;
pub(super) mod unconfirmed;
pub(super) mod wait;
