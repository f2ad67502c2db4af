//! What every other folder uses: ids, clocks, tasks, encoding and ordered collections.
//!
//! | folder | owns |
//! |---|---|
//! | `ids` | the ids of nodes, clusters, their formations, sessions and waits |
//! | `time` | timestamps, the wall clock and the monotonic clock, durations as text |
//! | `task` | spawning tasks without generating code for each, and reporting their panics; the threads of a Rust game |
//! | `tier` | for tests: the quick tier or the full counts |
//! | `diagram` | for tests: compares a state machine with its diagram in ARCHITECTURE.md |
//! | `codec` | the encoding of values as bytes |
//! | `ordered` | ordered maps, sets and sorting that generate little code |
//! | `variables` | environment variables: those of the process, or JavaScript's `process.env` |
//! | `log` | the log's variables, and the filter that keeps the Raft library quiet |
//! | `signals.rs` | the signals that end a program |
//!
//! | where is | place |
//! |---|---|
//! | the timeouts of start, roles and recovery | `src/base/time/timeouts.rs` |

#![expect(
    missing_debug_implementations,
    unnameable_types,
    reason = "some types are public only for the layers above"
)]

#[doc(hidden)]
pub mod codec;
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod diagram;
pub mod ids;
#[doc(hidden)]
pub mod log;
#[doc(hidden)]
pub mod ordered;
#[doc(hidden)]
pub mod signals;
#[doc(hidden)]
pub mod task;
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod tier;
pub mod time;
#[doc(hidden)]
pub mod variables;
