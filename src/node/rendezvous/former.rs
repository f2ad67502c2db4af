//! Finds the state that a machine has from the time before it got a URL, a secret or a data folder,
//! so that the new cluster begins with it. `node/fleet/former_state.rs` takes it from there.
//!
//! Invariants: one process of the machine takes the state along, and its node starts before any
//! other; the files are removed only when the new cluster has the state.

use std::path::Path;
use std::time::Duration;

use futures_util::FutureExt;
use quorate_base::ids::FormationId;
use quorate_base::time::timeouts;
use quorate_data::keyspace::Limits;
use quorate_disk::locks::{LockGuard, Share};
use tokio::time::{Instant, sleep};

use super::Error;
use super::cluster_dir::{ClusterDir, Scope};
use super::copies::StoredCopies;
use super::seat::Seat;
use crate::node::Config;
use crate::node::config::Platform;
use crate::node::fleet::{FormerState, fnv1a};

/// Says that the cluster has served in earnest, and not only a developer.
const DEPLOYED_NOTE: &str = "deployed";
/// Names the data folder that has taken the state along.
const MOVED_NOTE: &str = "moved";

/// Fails if the state of `dir` has moved into a data folder, which this process was not given.
pub(super) fn refuse_moved(dir: &ClusterDir) -> Result<(), Error> {
    let data_dir = dir.note(MOVED_NOTE).filter(|it| Path::new(it).exists());
    match data_dir.filter(|_| !dir.has_state(Duration::MAX)) {
        Some(folder) => Err(Error::refusal(format!(
            "the state has moved into the data folder {folder}, and this process would begin empty. Start it with that data folder. To begin empty, move the folder away"
        ))),
        None => Ok(()),
    }
}

/// Records that the cluster of `dir` serves in earnest.
pub(super) fn note_deployed(dir: &ClusterDir) -> Result<(), Error> {
    dir.set_note(DEPLOYED_NOTE, Some(""))
}

pub(super) fn is_deployed(dir: &ClusterDir) -> bool {
    dir.scope() == Scope::Server || dir.note(DEPLOYED_NOTE).is_some()
}

/// What a starting process has found.
#[derive(Default)]
pub(super) struct Found {
    /// `None` if there is no state, or another process takes it along.
    pub(super) state: Option<FormerState>,
    /// Holds the machine's other processes back. Drop it once the node runs.
    pub(super) _turn: Option<LockGuard>,
}

/// Loads the state in the folder of `seat`. If its cluster is still running, this waits for its
/// end.
pub(super) async fn load(
    seat: Seat,
    config: &Config,
    keep_state: Duration,
) -> Result<Found, Error> {
    let dir = seat.dir.clone();
    let locks = dir.locks(None);
    let mut told_at: Option<Instant> = None;
    let turn = loop {
        let is_running = !dir.members(&locks)?.is_empty();
        if !dir.has_state(keep_state) {
            return Ok(Found::default());
        }
        if !is_running
            && let Some(turn) = dir.entry_lock()?
            && dir.members(&locks)?.is_empty()
        {
            break turn;
        }
        if is_running && told_at.is_none_or(|at| at.elapsed() >= timeouts::WARNING_INTERVAL) {
            told_at = Some(Instant::now());
            tracing::warn!(
                "waiting for the processes that serve the cluster in {} without this one's URL or secret. Stop them, and this process takes their state along. If it is meant for another cluster, give it another name",
                dir.path().display()
            );
        }
        sleep(timeouts::RETRY_INTERVAL).await;
    };
    let Some(lock) = dir.startup_lock(Share::Alone)? else { return Ok(Found::default()) };
    let limits = Limits { value_max: config.cluster.value_max.as_u64() };
    let newest = StoredCopies::new(dir.clone(), locks, keep_state).load_newest(limits).await?;
    newest.loss.iter().for_each(|text| tracing::error!("{text}"));
    let folder = dir.path().to_owned();
    let formation = if newest.formation.is_some() { newest.formation } else { stand_in(&dir) };
    // Release 0.8.0 wrote no note.
    let was_deployed = is_deployed(&dir) || dir.earlier().is_some();
    let data_dir = config.node.data_dir.as_ref().and_then(|it| std::path::absolute(it).ok());
    dir.set_note(MOVED_NOTE, data_dir.as_ref().and_then(|it| it.to_str()))?;
    let remove = async move {
        dir.remove_state().await;
        drop((lock, seat));
    };
    let state = newest.state.map(|state| FormerState {
        state: state.into_parts(),
        formation,
        folder,
        was_deployed,
        is_production: Platform::is_production(),
        remove: remove.boxed(),
    });
    Ok(Found { state, _turn: Some(turn) })
}

/// Returns a formation for the file `state`, which names none. A merge tells states apart by it.
fn stand_in(dir: &ClusterDir) -> FormationId {
    let saved_at =
        dir.saved_state(Duration::MAX).and_then(|it| it.metadata().ok()?.modified().ok());
    FormationId::first(fnv1a(&format!("{saved_at:?}")))
}
