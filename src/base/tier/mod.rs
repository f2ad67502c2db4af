//! Scales tests down in the quick tier, which `.cargo/config.toml` selects for `cargo test`.

pub(crate) fn is_quick() -> bool {
    std::env::var_os("QUICK_TESTS").is_some_and(|value| value == "1")
}

/// Returns the seeds below `count`, or only the last of them in the quick tier.
pub(crate) fn seeds(count: u64) -> std::ops::Range<u64> {
    if is_quick() { count - 1..count } else { 0..count }
}

/// Returns all variants of a slow test, or one of them in the quick tier. The seed of the
/// properties selects it, so the gate tries each in time, and a failure can be repeated.
pub(crate) fn variants<T, const N: usize>(all: [T; N]) -> Vec<T> {
    let mut all = Vec::from(all);
    if !is_quick() {
        return all;
    }
    let rng_seed = std::env::var("PROPTEST_RNG_SEED").unwrap_or_default();
    vec![all.swap_remove(rng_seed.parse::<usize>().unwrap_or_default() % N)]
}
