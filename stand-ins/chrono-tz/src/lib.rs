//! An empty `chrono-tz`. `display-more` depends on that crate without using it, and its time zone
//! tables are slow to compile.
