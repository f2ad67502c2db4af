//! Keeps a room's outputs from its players until a save has them, so that a crash undoes nothing
//! that a player has seen. The room handles further events meanwhile.
//!
//! Invariant: only a save that would survive the loss of this machine releases an output.

use super::wire::OutputId;

/// Each field names the last output of which it is true.
#[derive(Debug, Default)]
pub(super) struct Hold {
    /// It may be sent. This counts only while an output is withheld.
    released: OutputId,
    /// It must be safe before it is sent.
    withheld: OutputId,
    /// A save has it that has succeeded, or is under way.
    saving: OutputId,
    /// A save has it that has succeeded, but may need an upload.
    saved: OutputId,
}

impl Hold {
    /// Withholds all outputs of a save that the cluster has, the last of which is at most `last`.
    pub(super) const fn of_save(last: OutputId) -> Self {
        Self { released: (0, 0), withheld: last, saving: last, saved: last }
    }

    pub(super) fn is_active(&self) -> bool {
        self.withheld > self.released
    }

    /// Withholds the outputs after `before`, up to `last`.
    pub(super) fn add(&mut self, before: OutputId, last: OutputId) {
        if !self.is_active() {
            self.released = before;
        }
        self.withheld = last;
    }

    /// Returns the last output that may be sent.
    pub(super) fn limit(&self) -> OutputId {
        if self.is_active() { self.released } else { (u64::MAX, u64::MAX) }
    }

    pub(super) fn needs_save(&self) -> bool {
        self.withheld > self.saving
    }

    pub(super) const fn begin_save(&mut self, last: OutputId) {
        self.saving = last;
    }

    pub(super) const fn end_save(&mut self, has_succeeded: bool) {
        if has_succeeded {
            self.saved = self.saving;
        } else {
            self.saving = self.saved;
        }
    }

    /// Asks for a new save, because a recovery may have undone the earlier ones.
    pub(super) const fn forget_saves(&mut self) {
        (self.saving, self.saved) = (self.released, self.released);
    }

    /// Returns the last output that an upload would release, if there is one.
    pub(super) fn awaits_upload(&self) -> Option<OutputId> {
        (self.is_active() && self.saved > self.released).then_some(self.saved)
    }

    pub(super) fn release(&mut self, last: OutputId) {
        self.released = self.released.max(last);
    }
}
