//! Scales tests down in the quick tier, which `.cargo/config.toml` selects for `cargo test`.

pub fn is_quick() -> bool {
    std::env::var_os("QUICK_TESTS").is_some_and(|value| value == "1")
}

/// Returns the seeds below `count`, or only the last of them in the quick tier.
pub fn seeds(count: u64) -> std::ops::Range<u64> {
    if is_quick() { count - 1..count } else { 0..count }
}
