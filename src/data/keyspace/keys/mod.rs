//! Commands on keys of any type and on whole databases.

pub(super) mod database;
pub(super) mod dump;
pub(super) mod inspect;
pub(super) mod key;
pub(super) mod sort;
