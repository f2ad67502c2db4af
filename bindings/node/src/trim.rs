//! Returns freed memory to the system after much of the state was deleted.
//!
//! The addon shares glibc's allocator with Node.js. That keeps freed pages unless they are at the
//! end of its heap, so a game would stay as large as its state has ever been. A trim locks each of
//! the allocator's arenas in turn, so it runs only after a large deletion.
#![expect(unsafe_code, reason = "glibc has no safe interface for this")]

use std::time::Duration;

use quorate::Node;
use quorate::time::beat;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The state must have shrunk by this much, and by a quarter.
const SHRINK_MIN: u64 = 8 << 20;

/// Watches the size of the state until the node has left.
pub(crate) async fn run(node: Node) {
    let watch = async {
        let mut peak = 0;
        loop {
            beat::next(POLL_INTERVAL).await;
            let used = node.usage().used;
            peak = used.max(peak);
            if peak - used >= SHRINK_MIN.max(peak / 4) {
                // Large values are freed in the background.
                beat::next(POLL_INTERVAL).await;
                peak = node.usage().used;
                // SAFETY: `malloc_trim` has no preconditions.
                tokio::task::spawn_blocking(|| unsafe { libc::malloc_trim(0) });
            }
        }
    };
    tokio::select! {
        _ = node.has_left() => {}
        () = watch => {}
    }
}
