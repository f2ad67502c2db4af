//! Holds the recovery's state machine behind a lock, so that every task can read it and only events
//! change it.
//!
//! Invariant: no mutable reference to the state machine leaves this file, and only the driver's
//! task can pass an event that causes actions.

use std::ops::Deref;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::recovery::machine::facts::Facts;
use crate::recovery::machine::observation::Observation;
use crate::recovery::machine::{Action, Event, Machine};

pub(crate) struct MachineCell(Mutex<Machine>);

impl MachineCell {
    pub(crate) const fn new(machine: Machine) -> Self {
        Self(Mutex::new(machine))
    }

    pub(crate) fn read(&self) -> impl Deref<Target = Machine> {
        self.0.lock()
    }

    pub(crate) fn observe(&self, observation: Observation<'_>) {
        self.0.lock().observe(observation);
    }

    /// Passes `observation` if `attempt` succeeds, with no event in between. Returns whether it has.
    pub(crate) fn observe_if(
        &self,
        observation: Observation<'_>,
        attempt: impl FnOnce(&Machine) -> bool,
    ) -> bool {
        let mut machine = self.0.lock();
        let has_succeeded = attempt(&machine);
        if has_succeeded {
            machine.observe(observation);
        }
        has_succeeded
    }

    pub(super) fn handle(&self, facts: &Facts, event: Event) -> Vec<Action> {
        self.0.lock().handle(Instant::now(), facts, event)
    }
}
