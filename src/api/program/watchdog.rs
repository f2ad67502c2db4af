//! Notices a program that hangs. Its node has other threads, and would keep its claims for ever.
//!
//! Invariant: time is counted in checks, so a debugger or a suspended machine causes no finding.

use std::time::Duration;

use futures_util::FutureExt;
use quorate_base::task::Threads;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use crate::node::Node;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const WARNING_CHECKS: u32 = 5;
const FAILURE_CHECKS: u32 = 45;

/// Fails `node` if the `program` hangs, and either another node or a restart can take over.
pub(super) async fn run(node: &Node, threads: &Threads, program: &Handle, is_restarted: bool) -> ! {
    let mut misses = 0;
    loop {
        let since = Instant::now();
        let probes = [program, threads.game.handle()].map(|it| it.spawn(async {}.boxed()));
        sleep(CHECK_INTERVAL).await;
        while threads.pool.is_stuck() || !probes.iter().all(|it| it.is_finished()) {
            misses += 1;
            if misses == WARNING_CHECKS {
                tracing::warn!(
                    "the program blocks all its threads; use spawn_blocking for such work"
                );
                node.report_blocked_program(since);
            }
            if misses >= FAILURE_CHECKS && (is_restarted || node.members().has_peers()) {
                node.fail(&format!("the program has blocked all its threads for {misses} s"));
            }
            sleep(CHECK_INTERVAL).await;
        }
        if std::mem::take(&mut misses) >= WARNING_CHECKS {
            node.resume_program().await;
        }
    }
}
