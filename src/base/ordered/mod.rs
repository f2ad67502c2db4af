//! Ordered maps, sets and sorting that generate little code.
//!
//! The compiler generates about 50 kB for each type of `BTreeMap`, and another sort for each place
//! that collects into one. [`OrdMap`] and [`OrdSet`] have the same order and the same encoding, so
//! use them by default. The standard types remain for the public API, for what openraft and chitchat
//! take, and for the indexes that grow with the number of keys.
//!
//! Without this module and `task`, B-trees, their sorts and Tokio's tasks were two fifths of the
//! code that the library generated. With the standard maps, the release program has 5 % more code.
//! The price is a second kind of map.

mod iter;
mod map;
mod set;
mod sort;
#[cfg(test)]
mod tests;

pub use self::map::OrdMap;
pub use self::set::OrdSet;
pub use self::sort::ColdSort;
