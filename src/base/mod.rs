//! What every other folder uses: ids, clocks, tasks, encoding and ordered collections.

#[doc(hidden)]
pub mod codec;
#[cfg(test)]
pub(crate) mod diagram;
pub mod ids;
pub(crate) mod ordered;
pub(crate) mod task;
#[cfg(test)]
pub(crate) mod tier;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod time;
#[doc(hidden)]
pub mod variables;
