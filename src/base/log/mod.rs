//! What gets into the log: the variables that choose its lines and their format, and the filter
//! that keeps the Raft library quiet under any subscriber.

mod quiet;
mod settings;

pub use self::quiet::Quiet;
pub use self::settings::{Format, filter};
