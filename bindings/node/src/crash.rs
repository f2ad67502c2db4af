//! Holds up a crash of the game's thread, so that the monitor's thread can report which room was running.
//!
//! No JavaScript runs on a thread that has crashed, but the other threads live until the signal is
//! delivered for good. So a signal handler notes the signal and waits for the monitor, as a crash
//! reporter would.
//!
//! The addon handles these signals because only the process itself can report the running room when
//! its container and its disk vanish with it. The price is that this file has unsafe code, and
//! that a crashed process lives a little longer.
//!
//! Invariants: the earlier handler runs first, so V8 still catches the traps of WebAssembly. The
//! process ends with the same signal as without this module, at most `HOLD_MAX_MS` later. The
//! handler makes only async-signal-safe calls.
#![expect(unsafe_code, reason = "no safe interface can handle the signals of a crash")]

use std::ffi::{c_int, c_void};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::{io, mem, ptr};

use libc::{SA_ONSTACK, SA_RESETHAND, SA_SIGINFO, SIG_DFL, SIG_IGN, sigaction, siginfo_t};
use napi_derive::napi;

const SIGNALS: [c_int; 6] =
    [libc::SIGSEGV, libc::SIGBUS, libc::SIGILL, libc::SIGFPE, libc::SIGABRT, libc::SIGTRAP];
/// The crash may have left a lock held that the monitor needs, so the wait for it has a limit.
const HOLD_MAX_MS: c_int = 10_000;
const LOOK_MS: c_int = 5;
const STACK_BYTES: usize = 256 * 1024;

static EARLIER: OnceLock<Earlier> = OnceLock::new();
/// Whether a monitor will look for a crash.
static IS_WATCHED: AtomicBool = AtomicBool::new(false);
/// The signal with which the game's thread has crashed, or 0.
static CRASH: AtomicI32 = AtomicI32::new(0);

/// The thread that has installed the handler, and the actions of `SIGNALS` before that.
struct Earlier {
    thread: u64,
    actions: [sigaction; SIGNALS.len()],
}

/// Makes a crash of the calling thread wait until `release_crashes` is called.
///
/// # Errors
/// Fails if the system refuses the handler.
#[napi]
pub fn hold_crashes() -> napi::Result<()> {
    let earlier = Earlier { thread: current_thread(), actions: SIGNALS.map(action_of) };
    if EARLIER.set(earlier).is_ok() {
        provide_stack()?;
        for signal in SIGNALS.into_iter().filter(|&one| action_of(one).sa_sigaction != SIG_IGN) {
            let handler: extern "C" fn(c_int, *mut siginfo_t, *mut c_void) = handle;
            set_action(signal, handler as usize, SA_SIGINFO | SA_ONSTACK)?;
        }
    }
    IS_WATCHED.store(true, Ordering::SeqCst);
    Ok(())
}

/// Lets a crash end the process, whether it is waiting or comes later.
#[napi]
pub fn release_crashes() {
    IS_WATCHED.store(false, Ordering::SeqCst);
}

/// Returns the signal of the crash that is waiting, or 0.
#[napi]
pub fn held_crash() -> i32 {
    CRASH.load(Ordering::SeqCst)
}

/// Ends the process at once, with the status that a shell reports for SIGKILL. The first process of
/// a container ignores its own SIGKILL, and `exit` would run destructors beside the hung thread.
#[napi]
pub fn exit_as_killed() {
    // SAFETY: `_exit` has no preconditions.
    unsafe { libc::_exit(128 + libc::SIGKILL) }
}

extern "C" fn handle(signal: c_int, info: *mut siginfo_t, context: *mut c_void) {
    let index = SIGNALS.iter().position(|&one| one == signal);
    let (Some(earlier), Some(index)) = (EARLIER.get(), index) else { return };
    // SAFETY: the kernel passes a valid `info` to a handler with `SA_SIGINFO`.
    let details = unsafe { &*info };
    run_earlier(&earlier.actions[index], signal, info, context);

    // A handler that gives up restores the default action. The signal is blocked until this one returns.
    let is_fatal = action_of(signal).sa_sigaction == SIG_DFL || is_abort(details);
    if is_fatal && !is_sent_from_outside(details) && current_thread() == earlier.thread {
        CRASH.store(signal, Ordering::SeqCst);
        for _ in (0..HOLD_MAX_MS / LOOK_MS).take_while(|_| IS_WATCHED.load(Ordering::SeqCst)) {
            // SAFETY: without descriptors, `poll` only sleeps.
            unsafe { libc::poll(ptr::null_mut(), 0, LOOK_MS) };
        }
    }
}

/// Does what the kernel would have done without `handle`.
fn run_earlier(action: &sigaction, signal: c_int, info: *mut siginfo_t, context: *mut c_void) {
    let handler = action.sa_sigaction;
    if handler == SIG_DFL || action.sa_flags & SA_RESETHAND != 0 {
        // This cannot fail, because the same signal has been given a handler before.
        drop(set_action(signal, SIG_DFL, 0));
    }
    // SAFETY: `handler` is what the kernel had for this signal, and the flag tells its signature.
    unsafe {
        if handler == SIG_DFL {
            libc::raise(signal);
        } else if action.sa_flags & SA_SIGINFO == 0 {
            mem::transmute::<usize, extern "C" fn(c_int)>(handler)(signal);
        } else {
            type Handler = extern "C" fn(c_int, *mut siginfo_t, *mut c_void);
            mem::transmute::<usize, Handler>(handler)(signal, info, context);
        }
    }
}

/// Returns whether the signal comes from `abort`, which ends the process even after a handler has returned.
fn is_abort(info: &siginfo_t) -> bool {
    /// The code of a signal that is sent to one thread, on Linux.
    const SI_TKILL: c_int = -6;
    cfg!(target_os = "linux") && info.si_signo == libc::SIGABRT && info.si_code == SI_TKILL
}

fn is_sent_from_outside(info: &siginfo_t) -> bool {
    // SAFETY: this reads an integer. On Linux it names a sender only if the code is not positive.
    let sender = unsafe { info.si_pid() };
    let is_sent = if cfg!(target_os = "linux") { info.si_code <= 0 } else { sender != 0 };
    is_sent && sender.cast_unsigned() != std::process::id()
}

fn current_thread() -> u64 {
    // SAFETY: `pthread_self` has no preconditions.
    unsafe { libc::pthread_self() as u64 }
}

fn action_of(signal: c_int) -> sigaction {
    // SAFETY: zero is valid for each field, and the call only writes to `action`.
    unsafe {
        let mut action = mem::zeroed();
        sigaction(signal, ptr::null(), &raw mut action);
        action
    }
}

fn set_action(signal: c_int, handler: usize, flags: c_int) -> io::Result<()> {
    // SAFETY: zero is valid for each field, and the callers pass a handler that fits `flags`.
    let status = unsafe {
        let mut action: sigaction = mem::zeroed();
        (action.sa_sigaction, action.sa_flags) = (handler, flags);
        sigaction(signal, &raw const action, ptr::null_mut())
    };
    if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Gives the calling thread a stack for signals unless it has one, because its own may have overflowed.
fn provide_stack() -> io::Result<()> {
    // SAFETY: zero is valid for each field, and the new stack is never freed.
    let status = unsafe {
        let mut stack: libc::stack_t = mem::zeroed();
        libc::sigaltstack(ptr::null(), &raw mut stack);
        if stack.ss_flags & libc::SS_DISABLE == 0 {
            return Ok(());
        }
        let memory = vec![0_u8; STACK_BYTES].leak();
        (stack.ss_sp, stack.ss_size, stack.ss_flags) = (memory.as_mut_ptr().cast(), STACK_BYTES, 0);
        libc::sigaltstack(&raw const stack, ptr::null_mut())
    };
    if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
