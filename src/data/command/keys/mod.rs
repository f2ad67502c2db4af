//! Commands on keys of any type and on whole databases.

pub mod database;
pub mod expire;
pub mod inspect;
pub mod key;
pub mod sort;
