//! Reports that a cluster continues from a copy which may lack acknowledged writes.

use super::shared::Recovery;
use crate::raft::replica::record::{ALL_LOST, Record};

impl Recovery {
    /// Logs `text`, and has the node list it among its problems.
    pub(super) fn report_rollback(&self, text: &str) {
        tracing::error!("{text}");
        *self.census.warning.lock() = Some(text.to_owned());
    }

    /// Reports the loss if the empty cluster that this node has just begun had a predecessor.
    pub(super) fn check_empty_start(&self) {
        if self.census.discovery.borrow().has_seen_record {
            self.report_rollback(ALL_LOST);
        }
    }

    /// Reports it if `records` show that `copy`, from which this node continues, is incomplete.
    pub(super) fn check_completeness<'a>(
        &self,
        copy: &Record,
        records: impl Iterator<Item = &'a Record>,
    ) {
        if let Some(text) = copy.possible_loss(&records.collect::<Vec<_>>()) {
            self.report_rollback(text);
        }
    }

    /// Returns `true` if most voters confirm that their disks have the state.
    ///
    /// A node asks this before it removes a journal that it does not replace. Without the answer,
    /// it could remove the only one while the new voters' disks are full or slow.
    pub(crate) async fn do_voters_keep_state(&self, record: &Record) -> bool {
        let position = &record.position;
        let Some(voters) = position.voters.last() else { return false };
        let mut confirmed = usize::from(voters.contains(&self.replica.node));
        for (node, placement) in &position.holders {
            if confirmed <= voters.len() / 2 && voters.contains(node) && *node != self.replica.node
            {
                let report = self.probe((*node, placement), &[]).await;
                confirmed += usize::from(report.is_some_and(|it| !it.is_journal_behind));
            }
        }
        confirmed > voters.len() / 2
    }
}
