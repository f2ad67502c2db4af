//! Repeats a request that fails or gets no answer.
//!
//! A repetition does not cancel the earlier attempts. So a lost request costs little time, and a
//! slow store still gets its answer through.
//!
//! A request without an answer is repeated after 1 s, or later if the store has been slower or the
//! object is large. The first answer counts. After a status such as 503, the pause is 0.25 s, and
//! doubles up to 2 s. After 429 or 409, it is over a second. There are at most six attempts. All
//! attempts of a conditional write have the same condition and the same bytes, so at most one of
//! them lands.

use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use quorate_base::time::timeouts::RESPONSE_TIMEOUT;
use tokio::time::{Instant, sleep_until};

use super::{Cause, Error, Pending};

const ATTEMPTS_MAX: u32 = 6;
/// The pause after the first failure. It doubles with each further attempt.
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// The least pause after a store has asked for one. R2 and GCS take one write a second for an object.
const BUSY_PAUSE: Duration = Duration::from_millis(1_050);
/// How long writes keep that pause without being asked again.
const BUSY_RETENTION: Duration = Duration::from_secs(600);
/// From this size on, the duration of a request depends on the bandwidth.
pub const LARGE_BYTES: usize = 256 << 10;

/// The speed of the last successful requests in one direction.
#[derive(Debug)]
pub(super) struct Speed {
    latency: Duration,
    time_per_mebibyte: Duration,
    /// When the store last asked for a pause.
    busy_at: Option<Instant>,
}

impl Default for Speed {
    fn default() -> Self {
        Self { latency: Duration::ZERO, time_per_mebibyte: Duration::from_secs(2), busy_at: None }
    }
}

impl Speed {
    pub(super) fn rewrite_pause(&self) -> Duration {
        let is_limited = self.busy_at.is_some_and(|at| at.elapsed() < BUSY_RETENTION);
        if is_limited { BUSY_PAUSE } else { Duration::ZERO }
    }

    fn record(&mut self, bytes: usize, time: Duration) {
        if bytes < LARGE_BYTES {
            self.latency = time;
        } else {
            self.time_per_mebibyte = time.div_f64(mebibytes(bytes));
        }
    }

    /// Returns how long the attempt `number`, counted from 1, runs without another.
    fn patience(&self, bytes: usize, number: u32) -> Duration {
        let wait = RESPONSE_TIMEOUT.max(self.latency * 2);
        if bytes < LARGE_BYTES {
            return wait * number.div_ceil(3);
        }
        // Another attempt takes bandwidth from the earlier ones.
        (wait + self.time_per_mebibyte.mul_f64(2.0 * mebibytes(bytes))) * number * number
    }
}

fn mebibytes(bytes: usize) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// The last error of a request.
pub(super) struct Failure {
    pub(super) error: Error,
    /// Whether an earlier attempt may have taken effect, or may do so later.
    pub(super) is_in_doubt: bool,
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self { error, is_in_doubt: false }
    }
}

impl From<Failure> for Error {
    fn from(Failure { error, is_in_doubt }: Failure) -> Self {
        if is_in_doubt { error.in_doubt() } else { error }
    }
}

/// Runs `attempt`, which transfers about `bytes`, until it succeeds or fails for a lasting reason.
/// The caller sets the deadline.
pub(super) async fn repeat<'a, T>(
    speed: &Mutex<Speed>,
    bytes: usize,
    attempt: &(dyn Fn() -> Pending<'a, T> + Sync),
) -> Result<T, Failure> {
    let mut running = FuturesUnordered::new();
    let mut is_in_doubt = false;
    let mut number = 0;
    let mut next = Instant::now();
    loop {
        let now = Instant::now();
        if number < ATTEMPTS_MAX && now >= next {
            number += 1;
            next = now + speed.lock().patience(bytes, number);
            running.push(attempt().map(move |result| (now, result)));
        }
        let (started, result) = tokio::select! {
            biased;
            Some(ended) = running.next() => ended,
            () = sleep_until(next), if number < ATTEMPTS_MAX => continue,
        };
        let error = match result {
            Ok(value) => {
                speed.lock().record(bytes, started.elapsed());
                return Ok(value);
            }
            Err(error) => error,
        };
        let is_busy = error.cause() == Some(Cause::Busy);
        if is_busy {
            speed.lock().busy_at = Some(Instant::now());
        }
        let is_unknown = error.is_in_doubt();
        let may_pass = is_busy || is_unknown && error.cause().is_none();
        if !may_pass || number == ATTEMPTS_MAX && running.is_empty() {
            return Err(Failure { error, is_in_doubt: is_in_doubt || !running.is_empty() });
        }
        is_in_doubt |= is_unknown;
        let pause = (BACKOFF_MIN * (1 << (number - 1))).min(BACKOFF_MAX);
        next = Instant::now() + if is_busy { pause.max(BUSY_PAUSE) } else { pause };
    }
}
