//! Replaces the system's randomness and clocks, so that a seed replays a simulation exactly.
//!
//! Linking this crate overrides three C symbols. `getrandom` serves hash maps, tokio and `rand`.
//! `syscall` serves `ring` and thus TLS, which matters because the handling of a corrupted or late
//! packet depends on its exact bytes. `clock_gettime` serves `Instant` and `SystemTime`.
//!
//! Until [`seed`] and [`set_clocks`] are called, all three forward to the system. Afterwards, a
//! thread's values depend only on the seed and on its own earlier calls, never on other threads or
//! programs. Calls to one symbol do not affect the results of another.
//!
//! It also overrides `write`, `fsync` and `fdatasync`, so that [`set_disk_full`] and [`watch_syncs`]
//! reach code that uses real files.
#![cfg(target_os = "linux")]

use std::cell::Cell;
use std::ffi::{CStr, c_int, c_long, c_void};
use std::ptr::null_mut;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicU64, Ordering};
use std::time::Duration;

/// Initial generator state of threads that did not call [`seed`]. Zero until seeded.
static DEFAULT_STATE: AtomicU64 = AtomicU64::new(0);

static IS_DISK_FULL: AtomicBool = AtomicBool::new(false);

static SYNC_WATCHER: OnceLock<fn(c_int)> = OnceLock::new();

/// Separates the random stream of `syscall` from that of `getrandom`.
const SYSCALL_SALT: u64 = 0x6a09_e667_f3bc_c908;

thread_local! {
    /// Generator state for `getrandom`. Zero until first used.
    static STATE: Cell<u64> = const { Cell::new(0) };
    /// Generator state for `syscall`.
    static KEYS: Cell<u64> = const { Cell::new(0) };
    /// Simulated wall and monotonic time, or `None` to use the system's clocks.
    static CLOCKS: Cell<Option<(Duration, Duration)>> = const { Cell::new(None) };
}

/// Derives all further randomness from `seed`. Call it once, at the start, on the thread to be
/// replayed: other threads that have already drawn keep their state.
pub fn seed(seed: u64) {
    DEFAULT_STATE.store(mix(!seed) | 1, Ordering::SeqCst);
    STATE.set(mix(seed) | 1);
    KEYS.set(mix(seed ^ SYSCALL_SALT) | 1);
}

/// Freezes this thread's clocks until the next call. `wall` counts from the Unix epoch, and
/// `monotonic` from boot.
pub fn set_clocks(wall: Duration, monotonic: Duration) {
    CLOCKS.set(Some((wall, monotonic)));
}

/// Makes writes to regular files fail with `ENOSPC` on all threads, or succeed again. Standard
/// output and standard error are exempt.
pub fn set_disk_full(is_full: bool) {
    IS_DISK_FULL.store(is_full, Ordering::SeqCst);
}

/// Passes the descriptor of every later sync to `watcher`, on the thread that syncs.
pub fn watch_syncs(watcher: fn(c_int)) {
    SYNC_WATCHER.get_or_init(|| watcher);
}

/// SplitMix64's output function (Steele, Lea, Flood 2014).
const fn mix(state: u64) -> u64 {
    let state = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let state = (state ^ (state >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    state ^ (state >> 31)
}

fn is_seeded() -> bool {
    DEFAULT_STATE.load(Ordering::SeqCst) != 0
}

fn draw(state: &Cell<u64>, initial: u64) -> u64 {
    let current = if state.get() == 0 { initial } else { state.get() };
    state.set(current.wrapping_add(0x9e37_79b9_7f4a_7c15));
    mix(current)
}

fn fill(buffer: &mut [u8], mut draw: impl FnMut() -> u64) {
    for chunk in buffer.chunks_mut(8) {
        chunk.copy_from_slice(&draw().to_le_bytes()[..chunk.len()]);
    }
}

/// Fills `buffer` as getrandom(2) does.
///
/// # Safety
/// `buffer` must be valid for writes of `length` bytes.
#[expect(unsafe_code, reason = "a C symbol is defined, and C's buffer filled")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: u32) -> isize {
    if !is_seeded() {
        // SAFETY: the caller guarantees a valid buffer, which is all the kernel requires.
        let written = unsafe { real_syscall()(libc::SYS_getrandom, buffer, length, flags) };
        return isize::try_from(written).unwrap_or(-1);
    }
    // SAFETY: the caller promises that the buffer can be written.
    let buffer = unsafe { std::slice::from_raw_parts_mut(buffer, length) };
    let initial = DEFAULT_STATE.load(Ordering::SeqCst);
    fill(buffer, || STATE.with(|state| draw(state, initial)));
    isize::try_from(length).unwrap_or(-1)
}

type Syscall = unsafe extern "C" fn(c_long, ...) -> c_long;
type ClockGettime = unsafe extern "C" fn(libc::clockid_t, *mut libc::timespec) -> c_int;

/// Looks up the libc function that this crate overrides. Takes no lock, because waiting for a lock
/// is itself a system call.
#[expect(unsafe_code, reason = "a C symbol is looked up")]
fn libc_symbol(name: &CStr, cache: &AtomicPtr<c_void>) -> *mut c_void {
    let mut function = cache.load(Ordering::Acquire);
    if function.is_null() {
        // SAFETY: `name` is NUL-terminated.
        function = unsafe { libc::dlsym(libc::RTLD_NEXT, name.as_ptr()) };
        assert!(!function.is_null(), "this C library has no {name:?}");
        cache.store(function, Ordering::Release);
    }
    function
}

#[expect(unsafe_code, reason = "a C symbol is used")]
fn real_syscall() -> Syscall {
    static CACHE: AtomicPtr<c_void> = AtomicPtr::new(null_mut());
    // SAFETY: the C library's function of this name has this type.
    unsafe { std::mem::transmute::<*mut c_void, Syscall>(libc_symbol(c"syscall", &CACHE)) }
}

#[expect(unsafe_code, reason = "a C symbol is used")]
fn real_clock_gettime() -> ClockGettime {
    static CACHE: AtomicPtr<c_void> = AtomicPtr::new(null_mut());
    // SAFETY: the C library's function of this name has this type.
    unsafe {
        std::mem::transmute::<*mut c_void, ClockGettime>(libc_symbol(c"clock_gettime", &CACHE))
    }
}

/// Returns this thread's simulated time for `clock`, if there is one.
fn simulated_time(clock: libc::clockid_t) -> Option<Duration> {
    let (wall, monotonic) = CLOCKS.get()?;
    match clock {
        libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => Some(wall),
        libc::CLOCK_MONOTONIC
        | libc::CLOCK_MONOTONIC_COARSE
        | libc::CLOCK_MONOTONIC_RAW
        | libc::CLOCK_BOOTTIME => Some(monotonic),
        // The CPU time of a process or a thread cannot be set.
        _ => None,
    }
}

/// Reads a clock as `clock_gettime(2)` does.
///
/// # Safety
/// `time` must be valid for writes.
#[expect(unsafe_code, reason = "a C symbol is defined, and C's structure written")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    let Some(now) = simulated_time(clock) else {
        // SAFETY: the caller upholds the contract of the real function.
        return unsafe { real_clock_gettime()(clock, time) };
    };
    // SAFETY: the caller guarantees that `time` is valid for writes.
    let time = unsafe { &mut *time };
    time.tv_sec = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    time.tv_nsec = now.subsec_nanos().into();
    0
}

#[expect(unsafe_code, reason = "a C function is called")]
fn is_regular_file(descriptor: c_int) -> bool {
    // SAFETY: zero bytes are a valid `stat`, and `fstat` writes only to that structure.
    unsafe {
        let mut status: libc::stat = std::mem::zeroed();
        libc::fstat(descriptor, &raw mut status) == 0
            && status.st_mode & libc::S_IFMT == libc::S_IFREG
    }
}

/// Writes as write(2) does, unless the disk is full.
///
/// # Safety
/// `buffer` must be valid for reads of `length` bytes.
#[expect(unsafe_code, reason = "a C symbol is defined, and C's error number set")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn write(descriptor: c_int, buffer: *const c_void, length: usize) -> isize {
    let is_full = IS_DISK_FULL.load(Ordering::SeqCst) && descriptor > libc::STDERR_FILENO;
    if is_full && is_regular_file(descriptor) {
        // SAFETY: the C library returns a valid pointer to this thread's error number.
        unsafe { *libc::__errno_location() = libc::ENOSPC };
        return -1;
    }
    // SAFETY: the caller guarantees a valid buffer, which is all the kernel requires.
    let written =
        unsafe { real_syscall()(libc::SYS_write, c_long::from(descriptor), buffer, length) };
    isize::try_from(written).unwrap_or(-1)
}

#[expect(unsafe_code, reason = "a C function is called")]
fn sync(number: c_long, descriptor: c_int) -> c_int {
    SYNC_WATCHER.get().inspect(|watcher| watcher(descriptor));
    // SAFETY: neither call reads or writes memory.
    c_int::try_from(unsafe { real_syscall()(number, c_long::from(descriptor)) }).unwrap_or(-1)
}

/// Syncs a file as fsync(2) does.
#[expect(unsafe_code, reason = "a C symbol is defined")]
#[unsafe(no_mangle)]
pub extern "C" fn fsync(descriptor: c_int) -> c_int {
    sync(libc::SYS_fsync, descriptor)
}

/// Syncs a file as fdatasync(2) does.
#[expect(unsafe_code, reason = "a C symbol is defined")]
#[unsafe(no_mangle)]
pub extern "C" fn fdatasync(descriptor: c_int) -> c_int {
    sync(libc::SYS_fdatasync, descriptor)
}

/// Forwards to syscall(2), except for getrandom(2) once seeded. The C function is variadic, but
/// Linux on x86-64 and AArch64 passes its arguments like seven fixed ones.
///
/// # Safety
/// The arguments must be valid for the system call `number`.
#[expect(unsafe_code, reason = "a C symbol is defined, and C's buffer filled")]
#[unsafe(no_mangle)]
pub unsafe extern "C" fn syscall(
    number: c_long,
    a: usize,
    b: usize,
    c: usize,
    d: usize,
    e: usize,
    f: usize,
) -> c_long {
    if number != libc::SYS_getrandom || !is_seeded() {
        // SAFETY: the caller upholds the contract of the real function.
        return unsafe { real_syscall()(number, a, b, c, d, e, f) };
    }
    // SAFETY: the caller promises that the buffer, the first argument, can be written.
    let buffer = unsafe { std::slice::from_raw_parts_mut(a as *mut u8, b) };
    let initial = DEFAULT_STATE.load(Ordering::SeqCst) ^ SYSCALL_SALT;
    fill(buffer, || KEYS.with(|state| draw(state, initial)));
    c_long::try_from(b).unwrap_or(-1)
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use std::sync::{Mutex, PoisonError};
    use std::time::{Duration, Instant, SystemTime};

    /// Serializes the tests, because the seed is global to the process.
    static SEED_LOCK: Mutex<()> = Mutex::new(());

    fn hash_order() -> Vec<u32> {
        let map: HashMap<u32, ()> = (0..100).map(|n| (n, ())).collect();
        map.into_keys().collect()
    }

    #[test]
    fn a_seed_gives_hash_maps_their_order() {
        let _guard = SEED_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let run_seeded = |seed| {
            super::seed(seed);
            std::thread::spawn(hash_order).join().expect("no panic")
        };
        let first = run_seeded(7);
        assert_eq!(first, run_seeded(7));
        assert_ne!(first, run_seeded(8));
    }

    /// Requests random bytes as `ring` does.
    #[expect(unsafe_code, reason = "the symbol is called as a library would")]
    fn key() -> [u8; 20] {
        let mut key = [0; 20];
        // SAFETY: the buffer has this length.
        let written = unsafe { libc::syscall(libc::SYS_getrandom, key.as_mut_ptr(), key.len(), 0) };
        assert_eq!(written, 20);
        key
    }

    #[test]
    fn keys_follow_from_the_seed_and_shift_no_other_draw() {
        let _guard = SEED_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let run_seeded = |seed, keys| {
            let run = move || {
                super::seed(seed);
                ((0..keys).map(|_| key()).collect::<Vec<_>>(), hash_order())
            };
            std::thread::spawn(run).join().expect("no panic")
        };
        let (keys, first) = run_seeded(7, 2);
        assert_ne!(keys[0], keys[1]);
        assert_eq!(run_seeded(7, 2), (keys.clone(), first.clone()));
        assert_ne!(run_seeded(8, 2).0, keys);
        assert_eq!(run_seeded(7, 0).1, first);
        // Other system calls still reach the kernel, and their errors reach the caller.
        #[expect(unsafe_code, reason = "the symbol is called as a library would")]
        // SAFETY: neither call reads or writes memory.
        let (pid, invalid) = unsafe { (libc::syscall(libc::SYS_getpid), libc::syscall(-1)) };
        assert_eq!(u32::try_from(pid), Ok(std::process::id()));
        assert_eq!(invalid, -1);
        assert_eq!(std::io::Error::last_os_error().raw_os_error(), Some(libc::ENOSYS));
    }

    #[test]
    fn random_values_do_not_depend_on_other_threads() {
        let _guard = SEED_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let run = |others| {
            std::thread::spawn(move || {
                super::seed(7);
                for _ in 0..others {
                    std::thread::spawn(hash_order).join().expect("no panic");
                }
                hash_order()
            })
            .join()
            .expect("no panic")
        };
        assert_eq!(run(0), run(3));
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the machine's clocks are what is looked at")]
    fn set_clocks_freezes_only_the_calling_thread() {
        let wall = || SystemTime::UNIX_EPOCH.elapsed().expect("after 1970");
        let (before, second) = (wall(), Duration::from_secs(1));
        std::thread::spawn(move || {
            super::set_clocks(second, second);
            let start = Instant::now();
            std::thread::sleep(Duration::from_millis(2));
            assert_eq!((wall(), start.elapsed()), (second, Duration::ZERO));
            super::set_clocks(3 * second, 7 * second);
            assert_eq!((wall(), start.elapsed()), (3 * second, 6 * second));
            let others = std::thread::spawn(move || {
                let start = Instant::now();
                std::thread::sleep(Duration::from_millis(2));
                (wall(), start.elapsed())
            });
            let (wall, elapsed) = others.join().expect("no panic");
            assert!(wall >= before && elapsed >= Duration::from_millis(2), "{wall:?} {elapsed:?}");
        })
        .join()
        .expect("no panic");
    }
}
