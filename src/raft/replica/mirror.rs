//! What a *light node* keeps in place of a copy of the state: its own session and its log position,
//! as a replica reports them on a stream (the *feed*). Also switches between that and a full copy.
//!
//! Invariant: pending calls are settled either from the feed or from the copy, never from both. A
//! switch settles them as a snapshot does, and never goes back in the log.

use std::sync::Arc;

use quorate_base::ids::{FormationId, SessionId};
use quorate_data::command::entry::SessionRole;
use quorate_data::keyspace::{Event, Excerpt, Keyspace, Outcome, Session};

use super::feed_wire::{Beginning, ClusterConfig, Cursor, Down, EntryOutcome, Figures};
use super::feeds::ended_session;
use super::history::History;
use super::record::{Kind, Position, Record};
use super::role::RoleEvent;
use super::shared::Replica;
use super::state::State;

/// What a light node keeps in place of a copy: the state of its own session, and its log position.
///
/// The feed, an ordered stream from the replica that serves this node, keeps it current. The node
/// needs it to resume at another gateway, and to restore its bound values after losing its session.
#[derive(Debug, Default)]
pub struct Mirror {
    /// This node's session, with its claims and bound values.
    pub excerpt: Excerpt,
    /// Has no formation until the node has first reached a gateway.
    pub history: History,
    /// The last entry that this node has seen.
    pub index: u64,
    /// The voters and learners, as the gateway last reported them.
    pub position: Position,
    pub figures: Option<Figures>,
    /// The last entry of this node that has published messages.
    pub logged_message_index: u64,
}

impl State {
    pub fn cluster_config(&self) -> ClusterConfig {
        let (level, notify, users) =
            self.with(|it| (it.level(), it.notify_choice(), Arc::clone(it.users())));
        ClusterConfig { level, settings: *self.settings.borrow(), notify, users }
    }

    fn adopt_config(&self, config: ClusterConfig, has_skipped: bool) {
        let ClusterConfig { level, settings, notify, users } = config;
        self.notifications.set_cluster_flags(notify);
        self.level.send_if_modified(|current| std::mem::replace(current, level) != level);
        if settings.is_valid() {
            self.adopt_settings(settings);
        }
        self.users.send_if_modified(|known| known.update(users, has_skipped));
    }
}

impl Replica {
    /// Runs `read` on the mirror, or returns `None` if this node serves from its copy.
    ///
    /// The node switches between the two only under this lock, so it stays light during `read`.
    pub fn with_mirror<R>(&self, read: impl FnOnce(&mut Mirror) -> R) -> Option<R> {
        let mut mirror = self.state.mirror.lock();
        self.state.is_light().then(|| read(&mut mirror))
    }

    /// Returns this node's session and its recorded role.
    pub fn recorded_role(&self) -> Option<(SessionId, SessionRole)> {
        let session = self.state.pending.session()?;
        let mirrored =
            self.with_mirror(|it| it.excerpt.session.as_ref().map(|(_, open)| open.role));
        Some((session, mirrored.unwrap_or_else(|| self.state.roster.role(session))?))
    }

    /// Returns a record of the last log position that this light node has seen.
    ///
    /// The record has no state, but shows a recovery how far the log went and which nodes may have
    /// it. Returns `None` on a replica, and before the node has been in a cluster.
    pub fn light_trace(&self) -> Option<Record> {
        let trace = self.with_mirror(|it| {
            let position = Position { index: it.index, ..it.position.clone() };
            Record::new(self.node, Kind::Trace, it.history.clone(), position)
        });
        trace.filter(|it| it.formation().is_some())
    }

    /// Returns where a feed of `formation` must begin.
    pub fn cursor(&self, formation: FormationId) -> Cursor {
        let mirror = self.state.mirror.lock();
        let session = mirror.excerpt.session.as_ref().map(|(id, _)| *id);
        // Indexes and session ids cannot be compared across formations.
        if mirror.history.formation == formation {
            Cursor { index: mirror.index, session, roster: self.state.roster.last() }
        } else {
            Cursor { index: 0, session, roster: SessionId::default() }
        }
    }

    /// Applies a message of the feed. Returns `None` if this node has stopped being light.
    pub fn apply_feed(&self, message: Down) -> Option<()> {
        self.with_mirror(|mirror| match message {
            Down::Begin(beginning) => self.begin_feed(mirror, *beginning),
            Down::Applied(outcome) => self.apply_outcome(mirror, *outcome),
            Down::Roster(update) => {
                self.state.roster.apply(None, update);
                // A session's id is the index of the entry that opened it.
                mirror.index = mirror.index.max(self.state.roster.last().0);
            }
            Down::Config(config) => self.state.adopt_config(*config, false),
            Down::Figures(figures) => mirror.figures = Some(figures),
            Down::Position(position) => {
                // A node that follows the log records the position of its own journal.
                if !self.state.is_following() {
                    self.state.record(|recorder| recorder.record_position(position.clone()));
                }
                (mirror.index, mirror.position) = (mirror.index.max(position.index), position);
            }
            Down::Status(status, now) => {
                self.state.time.observe(mirror.index, now);
                self.state.time.set_offset(status.offset);
                self.uplink.set_status(status);
            }
            Down::Answer { id, index, body } => {
                mirror.index = mirror.index.max(index);
                self.uplink.complete(id, body);
            }
            Down::Ready => {}
        })
    }

    /// Replaces the mirror with the first message of a feed, and completes the pending calls whose
    /// entries this node has missed.
    fn begin_feed(&self, mirror: &mut Mirror, beginning: Beginning) {
        let Beginning { index, history, config, ended, mut excerpt, kept, roster } = beginning;
        let state = &self.state;
        if mirror.history.formation != history.formation {
            state.time.reset();
            state.pending.leave_formation();
            if mirror.history.formation.branch() != history.formation.branch() {
                state.pending.return_to(history.formation);
                state.pending.branch_off(mirror.history.formation, &mirror.excerpt);
            }
            mirror.logged_message_index = 0;
        }
        if state.pending.len() > 0 {
            // Any of the batches that the excerpt settles may have published.
            mirror.logged_message_index = index;
        }
        self.links.set_history(&history);
        (mirror.history, mirror.index) = (history, index);
        state.adopt_config(config, true);
        // A wait that lasted as long as its session was never served. Leave it pending, so that it
        // blocks again in the next session instead of failing with an unknown outcome.
        excerpt.waits.extend(ended.iter().flat_map(|it| it.waits.iter().copied()));
        // Pass through the end of the old session, so that exactly what it owned is restored.
        for next in ended.into_iter().chain([excerpt]) {
            state.pending.settle_snapshot(index, &mirror.excerpt, &next);
            mirror.excerpt = next;
        }
        // The feed may have skipped both the start and the end of an announced session.
        state.pending.forget_announced();
        state.roster.apply(Some(&kept), roster);
    }

    /// Applies one entry's effect on this node's session, then completes the calls that it answers.
    fn apply_outcome(&self, mirror: &mut Mirror, outcome: EntryOutcome) {
        let EntryOutcome { index, event, served, taken, changes, role, has_messages } = outcome;
        let event = event.unwrap_or(Event::Nothing);
        let excerpt = &mut mirror.excerpt;
        if ended_session(&event).is_some() {
            excerpt.clear();
        }
        if let Event::Opened { session, nonce, .. } = event {
            excerpt.session =
                Some((session, Session::new(self.node, self.placement.clone(), nonce)));
        }
        if let (Some((_, session)), Some(role)) = (&mut excerpt.session, role)
            && std::mem::replace(&mut session.role, role) != role
        {
            self.copy.changed.notify_one();
        }
        excerpt.apply(changes);
        mirror.index = mirror.index.max(index);
        if has_messages {
            mirror.logged_message_index = index;
        }
        self.state
            .pending
            .settle(index, Outcome { event, served, taken, notifications: Vec::new() });
    }

    /// Runs `work` while no entry is being applied. Returns `None` if the engine is being replaced.
    pub fn between_entries<R>(&self, work: impl FnOnce() -> R) -> Option<R> {
        let gate = self.engines.gate.lock().clone();
        gate.exclusive(work)
    }

    /// Returns `true` if this node's session has ended in the copy, but not yet in the mirror.
    pub fn has_missed_session_end(&self) -> bool {
        let has_missed = |mirror: &mut Mirror| {
            let has_ended = |id: &SessionId| self.state.with(|it| !it.sessions().contains_key(id));
            self.links.is_formation(mirror.history.formation)
                && self.state.applied_index() > mirror.index
                && mirror.excerpt.session.as_ref().is_some_and(|(id, _)| has_ended(id))
        };
        self.with_mirror(has_missed) == Some(true)
    }

    /// Starts to serve from the copy. Returns `false` if the copy is older than the mirror.
    ///
    /// A light node applies entries to its copy without notifying callers. So the switch happens
    /// between two entries, and completes the pending calls from the state at that point. An entry
    /// that was applied during the switch could leave its caller without a reply.
    pub fn switch_to_copy(&self) -> bool {
        let state = &self.state;
        let switch = |mirror: &mut Mirror| {
            let index = state.applied_index();
            if !self.is_member()
                || self.links.is_formation(mirror.history.formation) && index < mirror.index
            {
                return false;
            }
            if !self.links.is_formation(mirror.history.formation) {
                state.time.reset();
                state.pending.leave_formation();
            }
            state.pending.forget_announced();
            state.role.apply(RoleEvent::CopyCaughtUp);
            state.resynchronize(index, &std::mem::take(mirror).excerpt);
            true
        };
        self.between_entries(|| self.with_mirror(switch)) == Some(Some(true))
    }

    /// Stops serving from the copy. Returns `false` if the engine is being replaced.
    pub fn switch_to_light(&self) -> bool {
        let state = &self.state;
        let switch = || {
            let mut mirror = state.mirror.lock();
            *mirror = Mirror {
                excerpt: state.with(|keyspace| keyspace.excerpt(self.node)),
                history: self.links.history(),
                index: state.applied_index(),
                position: state.applied_position()?,
                ..Mirror::default()
            };
            debug_assert!(self.copy.is_unused(), "a call still reads the copy");
            state.role.apply(RoleEvent::CopyUnused);
            state.feeds.close_all();
            state.key_followers.close_all();
            state.wake_readers();
            Some(())
        };
        self.between_entries(switch).flatten().is_some()
    }

    /// Frees the copy of a light node whose engine has stopped.
    pub fn free_copy(&self) {
        debug_assert!(self.copy.is_unused(), "a copy that is in use must not be freed");
        self.state.forget_position();
        let empty = Keyspace::at_start_of_log(self.state.limits());
        self.state.drop_in_background(self.state.replace(empty, |it| it.record_snapshot(0)));
    }
}
