//! A simulated object store with faults. It uses only Tokio's clock, so a simulation replays.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::time::{Instant, sleep};

use super::{Backend, Cause, Condition, Error, Page, Pending, Version};

/// How late a write of [`Fault::Flaky`] lands.
const FLAKY_DELAY: Duration = Duration::from_secs(3);

/// How the requests of one handle go wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fault {
    /// Requests fail at once, without effect.
    Down,
    /// Requests take this long, and take effect halfway.
    Slow(Duration),
    /// Requests take effect, but are never answered.
    LostReplies,
    /// Writes fail at once with an unknown outcome, and reach the store this much later.
    LateWrites(Duration),
    /// Every write is unconditional.
    IgnoredConditions,
    /// A fifth of the requests fail or hang, with or without effect. The number seeds the choice.
    Flaky(u64),
    /// Requests are refused, as with a wrong or revoked key.
    Refused,
}

/// A handle to a simulated store.
#[derive(Debug, Default)]
pub struct Memory {
    state: Arc<Mutex<State>>,
    fault: Mutex<Option<Fault>>,
}

#[derive(Debug, Default)]
struct State {
    objects: BTreeMap<String, Bytes>,
    /// Writes that are still on their way, in the order of arrival.
    late: Vec<(Instant, String, Option<Bytes>, Condition)>,
    /// The least time between two writes of one object, if there is such a limit.
    rewrite_pause: Option<Duration>,
    written_at: BTreeMap<String, Instant>,
    refused_rewrites: usize,
}

impl State {
    fn write(&mut self, name: &str, bytes: Option<Bytes>, when: &Condition) -> Result<(), Error> {
        when.check(self.objects.get(name).map(AsRef::as_ref))?;
        if let Some(pause) = self.rewrite_pause {
            if self.written_at.get(name).is_some_and(|at| at.elapsed() < pause) {
                self.refused_rewrites += 1;
                return Err(Error::rejected(Cause::Busy, "status 429"));
            }
            self.written_at.insert(name.to_owned(), Instant::now());
        }
        match bytes {
            Some(bytes) => self.objects.insert(name.to_owned(), bytes),
            None => self.objects.remove(name),
        };
        Ok(())
    }

    fn land_late_writes(&mut self) -> &mut Self {
        while self.late.first().is_some_and(|(due, ..)| *due <= Instant::now()) {
            let (_, name, bytes, when) = self.late.remove(0);
            let _nobody_waits = self.write(&name, bytes, &when);
        }
        self
    }
}

impl Memory {
    /// Returns another handle to the same objects, with no fault.
    pub fn handle(&self) -> Arc<Self> {
        Arc::new(Self { state: Arc::clone(&self.state), fault: Mutex::default() })
    }

    /// Sets the fault of the requests that this handle begins from now on.
    pub fn set_fault(&self, fault: Option<Fault>) {
        *self.fault.lock() = fault;
    }

    /// Refuses a write within `pause` of the last one of its object, as R2 and GCS do.
    pub fn limit_rewrites(&self, pause: Duration) {
        self.state.lock().rewrite_pause = Some(pause);
    }

    /// Returns how many writes that limit has refused.
    pub fn refused_rewrites(&self) -> usize {
        self.state.lock().refused_rewrites
    }

    /// Flips a bit of an object for all handles. Returns false if it is absent or empty.
    pub fn damage(&self, name: &str) -> bool {
        let mut state = self.state.lock();
        let Some(object) = state.land_late_writes().objects.get_mut(name) else { return false };
        let mut bytes = object.to_vec();
        let Some(byte) = bytes.get_mut(object.len() / 2) else { return false };
        *byte ^= 1;
        *object = bytes.into();
        true
    }

    /// Renames an object for all handles. Returns false if it is absent.
    pub fn rename(&self, from: &str, to: &str) -> bool {
        let mut state = self.state.lock();
        let Some(object) = state.land_late_writes().objects.remove(from) else { return false };
        state.objects.insert(to.to_owned(), object);
        true
    }

    /// Returns a copy of all objects.
    pub fn image(&self) -> BTreeMap<String, Bytes> {
        self.state.lock().land_late_writes().objects.clone()
    }

    /// Replaces all objects for all handles.
    pub fn set_image(&self, objects: BTreeMap<String, Bytes>) {
        self.state.lock().land_late_writes().objects = objects;
    }

    /// Returns the fault of the next request.
    fn next_fault(&self, is_write: bool) -> Option<Fault> {
        let mut fault = self.fault.lock();
        let Some(Fault::Flaky(seed)) = &mut *fault else { return *fault };
        let mut rng = StdRng::seed_from_u64(*seed);
        *seed = rng.next_u64();
        let hang = Fault::Slow(Duration::from_secs(3_600));
        let late = if is_write { Fault::LateWrites(FLAKY_DELAY) } else { hang };
        let faults = [Fault::Down, Fault::LostReplies, late, hang];
        faults.get(usize::try_from(rng.next_u64() % 20).ok()?).copied()
    }

    async fn request<T>(
        &self,
        fault: Option<Fault>,
        effect: impl FnOnce(&mut State) -> Result<T, Error>,
    ) -> Result<T, Error> {
        match fault {
            Some(Fault::Down) => return Err(Error::Failed("the simulated store is down".into())),
            Some(Fault::Refused) => return Err(Error::rejected(Cause::KeyRefused, "status 403")),
            Some(Fault::Slow(time)) => sleep(time / 2).await,
            _ => tokio::task::yield_now().await,
        }
        let reply = effect(self.state.lock().land_late_writes());
        match fault {
            Some(Fault::LostReplies) => std::future::pending().await,
            Some(Fault::Slow(time)) => sleep(time / 2).await,
            _ => {}
        }
        reply
    }

    async fn write(&self, name: &str, bytes: Option<Bytes>, when: Condition) -> Result<(), Error> {
        let fault = self.next_fault(true);
        self.request(fault, |state| match fault {
            Some(Fault::LateWrites(delay)) => {
                let due = Instant::now() + delay;
                let place = state.late.partition_point(|(other, ..)| *other <= due);
                state.late.insert(place, (due, name.to_owned(), bytes, when));
                Err(Error::OutcomeUnknown("the simulated connection broke".into()))
            }
            Some(Fault::IgnoredConditions) => state.write(name, bytes, &Condition::Always),
            _ => state.write(name, bytes, &when),
        })
        .await
    }
}

impl Backend for Memory {
    fn get<'a>(&'a self, name: &'a str) -> Pending<'a, Option<(Bytes, Version)>> {
        Box::pin(self.request(self.next_fault(false), move |state| {
            Ok(state.objects.get(name).map(|bytes| (bytes.clone(), Version::of(bytes))))
        }))
    }

    fn put<'a>(&'a self, name: &'a str, bytes: Bytes, when: Condition) -> Pending<'a, Version> {
        let version = Version::of(&bytes);
        Box::pin(async move { self.write(name, Some(bytes), when).await.map(|()| version) })
    }

    fn list<'a>(&'a self, prefix: &'a str, cursor: Option<&'a str>) -> Pending<'a, Page> {
        Box::pin(self.request(self.next_fault(false), move |state| {
            let wanted = |name: &&String| name.starts_with(prefix) && Some(name.as_str()) > cursor;
            Ok(Page::first_of(state.objects.keys().filter(wanted).cloned()))
        }))
    }

    fn delete<'a>(&'a self, name: &'a str) -> Pending<'a, ()> {
        Box::pin(self.write(name, None, Condition::Always))
    }
}
