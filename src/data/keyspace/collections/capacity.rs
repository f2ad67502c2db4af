//! Chooses capacities that waste little memory.
//!
//! Allocators round a request up to one of four sizes for each doubling. A capacity between two of
//! them would leave the rest unused, and doubling would leave a quarter unused on average.

/// Returns the size of the allocation that holds `bytes`. Source: jemalloc's size classes.
pub(crate) fn size_class(bytes: usize) -> usize {
    bytes.next_multiple_of((bytes.next_power_of_two() / 8).max(16))
}

/// Returns how many items to reserve for a full vector of `len`, which may grow to `max`.
pub(crate) fn growth<T>(len: usize, max: usize) -> usize {
    let size = size_of::<T>().max(1);
    (size_class((len + 1) * size) / size).min(max).saturating_sub(len).max(1)
}

/// Makes room for one more item in a vector that may grow to `max`.
pub(crate) fn reserve_one<T>(items: &mut Vec<T>, max: usize) {
    if items.len() == items.capacity() {
        items.reserve_exact(growth::<T>(items.len(), max));
    }
}
