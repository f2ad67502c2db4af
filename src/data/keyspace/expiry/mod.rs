//! Expiry: deadlines, the commands that set them, and the removal of expired keys and fields.

pub(super) mod deadline;
pub(super) mod expire;
pub(super) mod index;
pub(super) mod sweep;
