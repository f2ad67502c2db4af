//! Clients that keep writing during faults, and checks that acknowledged writes survive.
//!
//! Writer `i` sets each key `w<i>:<n>` to `n` and increments `c<i>`. A roaming writer also sets the
//! register `r<i>` and increments `shared`. A write that was neither acknowledged nor refused may
//! or may not have happened.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::client::Client;
use super::endpoint::{Effect, Endpoint, attempt, pick_other, read_number};
use super::failure::{Failure, Outcome, ensure};
use super::process::wait_for;
use super::reply::Reply;
use super::rng::Rng;

/// Retry delay. Also throttles roaming writers, which keeps the log of a long run small.
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// How long nodes may take to accept writes again after a fault.
const RECOVERY_DEADLINE: Duration = Duration::from_secs(30);

/// How a writer reconnects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Style {
    /// Reconnects to the same node.
    Pinned,
    /// Moves to another node. Nodes leave gracefully, so an unanswered command must have no effect.
    Planned,
    /// Moves to another node, and periodically verifies its values on a different one.
    Roaming,
}

/// The writes of one writer and their outcomes.
#[derive(Debug, Clone, Default)]
pub struct Record {
    /// The writer's number, used in its key names.
    pub id: usize,
    /// The node that the writer last connected to.
    pub slot: usize,
    /// The keys whose writes were acknowledged, and when.
    pub acknowledged: Vec<(u64, Instant)>,
    /// The acknowledgement times of all writes.
    pub times: Vec<Instant>,
    /// The first error reply, or the first command that was not answered in time.
    pub error: Option<String>,
    /// Number of closed or failed connections.
    pub disconnects: usize,
    /// Keys whose write has an unknown outcome.
    unknown: Vec<u64>,
    /// Keys whose write had no effect, and which must not exist.
    refused: Vec<u64>,
    acked_incrs: u64,
    unknown_incrs: u64,
    register: u64,
    /// Writes to the register that may still take effect, even after a later one.
    register_unknown: Vec<u64>,
    /// The replies to increments of the shared counter.
    shared: Vec<u64>,
    /// The first reply that contradicted the earlier ones.
    contradiction: Option<String>,
}

/// Handle to a set of running writers.
#[derive(Debug, Default)]
pub struct Writers {
    stop: Arc<AtomicBool>,
    /// How many writers have had a write acknowledged.
    served: Arc<AtomicUsize>,
    tasks: JoinSet<Record>,
}

impl Writers {
    /// Starts `per_node` pinned writers at each endpoint, numbered from `first_id`.
    #[must_use]
    pub fn at(endpoints: &[Endpoint], per_node: usize, first_id: usize) -> Self {
        let mut writers = Self::default();
        for endpoint in endpoints.iter().cycle().take(per_node * endpoints.len()) {
            let (_, only) = watch::channel(vec![endpoint.clone()]);
            writers.add(first_id + writers.tasks.len(), Style::Pinned, only, Rng::new(None));
        }
        writers
    }

    /// Starts `count` writers that choose among the endpoints that are open.
    #[must_use]
    pub fn moving(
        style: Style,
        count: usize,
        endpoints: &watch::Receiver<Vec<Endpoint>>,
        rng: &mut Rng,
    ) -> Self {
        let mut writers = Self::default();
        (0..count).for_each(|id| writers.add(id, style, endpoints.clone(), rng.fork()));
        writers
    }

    fn add(
        &mut self,
        id: usize,
        style: Style,
        endpoints: watch::Receiver<Vec<Endpoint>>,
        rng: Rng,
    ) {
        let writer = Writer { record: Record { id, ..Record::default() }, style, endpoints, rng };
        self.tasks.spawn(writer.run(Arc::clone(&self.stop), Arc::clone(&self.served)));
    }

    /// Waits until each writer has had a write acknowledged.
    ///
    /// # Errors
    /// When a writer has had none within 30 seconds.
    pub async fn wait_until_served(&self) -> Outcome {
        wait_for("a first write of each client", RECOVERY_DEADLINE, || async {
            let served = self.served.load(Ordering::Relaxed);
            ensure(served == self.tasks.len(), || format!("{served} of {}", self.tasks.len()))
        })
        .await
    }

    /// Stops the writers and returns their records.
    pub async fn finish(self) -> Vec<Record> {
        self.stop.store(true, Ordering::Relaxed);
        self.tasks.join_all().await
    }
}

struct Writer {
    record: Record,
    style: Style,
    endpoints: watch::Receiver<Vec<Endpoint>>,
    rng: Rng,
}

enum WriteResult {
    Acked(Reply),
    Refused,
    Unknown,
}

impl Writer {
    async fn run(mut self, stop: Arc<AtomicBool>, served: Arc<AtomicUsize>) -> Record {
        let (mut client, mut number) = (None, 0_u64);
        while !stop.load(Ordering::Relaxed) {
            if client.is_none() {
                let Some((slot, opened)) = self.connect().await else {
                    self.record.disconnects += 1;
                    sleep(RETRY_DELAY).await;
                    continue;
                };
                (self.record.slot, client) = (slot, Some(opened));
            }
            number += 1;
            let is_first = self.record.times.is_empty();
            self.write_key_and_counter(&mut client, number).await;
            if is_first && !self.record.times.is_empty() {
                served.fetch_add(1, Ordering::Relaxed);
            }
            if self.style == Style::Roaming {
                self.write_register_and_shared(&mut client, number).await;
                if number.is_multiple_of(10) {
                    self.read_elsewhere().await;
                }
                sleep(RETRY_DELAY).await;
            }
        }
        self.record
    }

    /// Connects to a different node than last time, if possible.
    async fn connect(&mut self) -> Option<(usize, Client)> {
        let endpoint = pick_other(&self.endpoints.borrow(), Some(self.record.slot), &mut self.rng)?;
        Some((endpoint.slot, endpoint.open().await.ok()?))
    }

    /// Sends one write. Closes the connection if its outcome is unknown.
    async fn write(&mut self, client: &mut Option<Client>, line: &str) -> WriteResult {
        let Some(connection) = client else { return WriteResult::Refused };
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let (result, text) = match attempt(connection, &words).await {
            Effect::Done(reply) => {
                self.record.times.push(Instant::now());
                return WriteResult::Acked(reply);
            }
            Effect::Closed => {
                (*client, self.record.disconnects) = (None, self.record.disconnects + 1);
                return if self.style == Style::Planned {
                    WriteResult::Refused
                } else {
                    WriteResult::Unknown
                };
            }
            Effect::Refused(text) => {
                sleep(RETRY_DELAY / 2).await;
                (WriteResult::Refused, text)
            }
            Effect::Unknown(text) => {
                *client = None;
                (WriteResult::Unknown, text)
            }
        };
        self.record.error.get_or_insert(format!("{line} at n{}: {text}", self.record.slot));
        result
    }

    async fn write_key_and_counter(&mut self, client: &mut Option<Client>, number: u64) {
        let id = self.record.id;
        match self.write(client, &format!("SET w{id}:{number} {number}")).await {
            WriteResult::Acked(_) => self.record.acknowledged.push((number, Instant::now())),
            WriteResult::Refused => self.record.refused.push(number),
            WriteResult::Unknown => self.record.unknown.push(number),
        }
        match self.write(client, &format!("INCR c{id}")).await {
            WriteResult::Acked(reply) => {
                self.record.acked_incrs += 1;
                let result = self.record.check_counter(number_in(&reply), 0);
                self.record.keep_first_error(result);
            }
            WriteResult::Refused => {}
            WriteResult::Unknown => self.record.unknown_incrs += 1,
        }
    }

    async fn write_register_and_shared(&mut self, client: &mut Option<Client>, number: u64) {
        match self.write(client, &format!("SET r{} {number}", self.record.id)).await {
            WriteResult::Acked(_) => self.record.register = number,
            WriteResult::Refused => {}
            WriteResult::Unknown => self.record.register_unknown.push(number),
        }
        if let WriteResult::Acked(reply) = self.write(client, "INCR shared").await {
            self.record.shared.push(number_in(&reply));
        }
    }

    /// Verifies the counter and register on another node. A failed read is ignored.
    async fn read_elsewhere(&mut self) {
        let Some((slot, mut client)) = self.connect().await else { return };
        if let Ok(numbers) = self.record.read_numbers(&mut client).await {
            let result = self.record.check_numbers(numbers, 0);
            self.record.keep_first_error(
                result.map_err(|failure| failure.during(format!("read at n{slot}"))),
            );
        }
    }
}

fn number_in(reply: &Reply) -> u64 {
    reply.integer().and_then(|number| u64::try_from(number).ok()).unwrap_or(0)
}

impl Record {
    fn keep_first_error(&mut self, result: Outcome) {
        if let Err(failure) = result {
            self.contradiction.get_or_insert(failure.to_string());
        }
    }

    fn check_counter(&self, actual: u64, missing: u64) -> Outcome {
        let (low, high) =
            (self.acked_incrs.saturating_sub(missing), self.acked_incrs + self.unknown_incrs);
        let text = || format!("c{} is {actual}, but {low} to {high} increments happened", self.id);
        ensure((low..=high).contains(&actual), text)
    }

    fn check_numbers(&self, [counter, register]: [u64; 2], missing: u64) -> Outcome {
        self.check_counter(counter, missing)?;
        let Self { id, register: last, register_unknown: unknown, .. } = self;
        let text = || format!("r{id} is {register}, not {last} or one of {unknown:?}");
        ensure(register == *last || unknown.contains(&register), text)
    }

    async fn read_numbers(&self, client: &mut Client) -> Outcome<[u64; 2]> {
        let counter = read_number(client, &[b"GET", format!("c{}", self.id).as_bytes()]).await?;
        Ok([counter, read_number(client, &[b"GET", format!("r{}", self.id).as_bytes()]).await?])
    }

    /// Verifies this writer's counter and register, allowing `missing` lost increments.
    ///
    /// # Errors
    /// When either has an impossible value.
    pub async fn verify_numbers(&self, client: &mut Client, missing: usize) -> Outcome {
        self.check_numbers(self.read_numbers(client).await?, missing as u64)
    }

    /// Reads this writer's keys, and returns the acknowledged keys that are missing.
    ///
    /// # Errors
    /// When a value is wrong, or a refused write took effect.
    pub async fn lost(&self, client: &mut Client) -> Outcome<Vec<(u64, Instant)>> {
        let known = self.acknowledged.iter().map(|(number, time)| (*number, Some(*time)));
        let others = self.unknown.iter().chain(&self.refused).map(|number| (*number, None));
        let mut lost = Vec::new();
        for batch in known.chain(others).collect::<Vec<_>>().chunks(500) {
            let keys = batch.iter().map(|(number, _)| format!(" w{}:{number}", self.id));
            let reply = client.ask(&format!("MGET{}", keys.collect::<String>())).await?;
            let values = reply.elements().ok_or_else(|| Failure::new(format!("MGET: {reply}")))?;
            for ((number, time), value) in batch.iter().zip(values) {
                if *value == Reply::NilBulk {
                    lost.extend(time.map(|time| (*number, time)));
                    continue;
                }
                let text = || format!("w{}:{number} is {value}", self.id);
                ensure(value.bytes() == Some(number.to_string().as_bytes()), text)?;
                let text = || format!("{}, but it was refused or got no reply", text());
                ensure(self.refused.binary_search(number).is_err(), text)?;
            }
        }
        Ok(lost)
    }
}

/// Summarizes the numbers of acknowledged and unknown writes.
#[must_use]
pub fn summary(records: &[Record]) -> String {
    let acknowledged: usize = records.iter().map(|record| record.times.len()).sum();
    let unknown = |record: &Record| record.unknown.len() as u64 + record.unknown_incrs;
    let unknown: u64 = records.iter().map(unknown).sum();
    format!("{acknowledged} writes acknowledged, {unknown} unknown")
}

/// Returns the longest gap between acknowledgements at `slot`, from the last one before `from`.
#[must_use]
pub fn gap(records: &[Record], slot: usize, from: Instant) -> Option<Duration> {
    let here = records.iter().filter(|record| record.slot == slot);
    let mut times: Vec<Instant> = here.flat_map(|record| record.times.iter().copied()).collect();
    times.sort_unstable();
    let first = times.iter().rposition(|time| *time <= from)?;
    times[first..].windows(2).map(|pair| pair[1] - pair[0]).max()
}

/// Verifies all writes at each endpoint. Writes acknowledged during `exempt` may be lost; their
/// number is returned.
///
/// # Errors
/// When any other write is lost, a value is wrong, or replies contradict each other.
pub async fn check(
    endpoints: &[Endpoint],
    records: &[Record],
    exempt: Option<Range<Instant>>,
) -> Outcome<usize> {
    let is_exempt = |time: &Instant| exempt.as_ref().is_some_and(|exempt| exempt.contains(time));
    // If increments may be lost, the counter may also decrease.
    if exempt.is_none() {
        let first = records.iter().find_map(|record| record.contradiction.as_ref());
        first.map_or(Ok(()), |text| Err(Failure::new(text)))?;
    }
    let highest = highest_shared(records)?;
    let mut max_lost = 0;
    for endpoint in endpoints {
        let read = async {
            let (mut client, mut count) = (endpoint.open().await?, 0);
            for record in records {
                let lost = record.lost(&mut client).await?;
                if let Some((number, _)) = lost.iter().find(|(_, time)| !is_exempt(time)) {
                    let text = format!("w{}:{number} was acknowledged and is lost", record.id);
                    return Err(Failure::new(text));
                }
                count += lost.len();
                let missing = record.times.iter().filter(|time| is_exempt(time)).count();
                record.verify_numbers(&mut client, missing).await?;
            }
            let shared = read_number(&mut client, &[b"GET", b"shared"]).await?;
            ensure(shared >= highest, || {
                format!("shared is {shared}, after a reply of {highest}")
            })?;
            Ok(count)
        };
        let count = read.await.map_err(|e: Failure| e.during(format!("n{}", endpoint.slot)))?;
        max_lost = max_lost.max(count);
    }
    Ok(max_lost)
}

/// Returns the shared counter's highest reply. Fails on a duplicate, a sign of two leaders.
fn highest_shared(records: &[Record]) -> Outcome<u64> {
    let mut seen = BTreeSet::new();
    for count in records.iter().flat_map(|record| &record.shared) {
        ensure(seen.insert(*count), || format!("two increments of shared got {count}"))?;
    }
    Ok(seen.last().copied().unwrap_or(0))
}

/// Waits until each endpoint has accepted a new write.
///
/// # Errors
/// When an endpoint accepts none within 30 seconds.
pub async fn recover(endpoints: &[Endpoint]) -> Outcome {
    for endpoint in endpoints {
        wait_for(&format!("a write at n{}", endpoint.slot), RECOVERY_DEADLINE, || async {
            let reply = endpoint.open().await?.ask("SET recovered 1").await?;
            ensure(reply.error_text().is_none(), || reply.to_string())
        })
        .await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gap_begins_with_the_last_write_before_the_fault() {
        let start = Instant::now();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let record = |slot, times: &[u64]| Record {
            slot,
            times: times.iter().map(|ms| at(*ms)).collect(),
            ..Record::default()
        };
        let records =
            [record(1, &[0, 500, 990, 1400]), record(1, &[1450]), record(2, &[995, 1100])];
        assert_eq!(gap(&records, 1, at(1000)), Some(Duration::from_millis(410)));
        assert_eq!(gap(&records, 2, at(1000)), Some(Duration::from_millis(105)));
        assert_eq!(gap(&records, 3, at(1000)), None);
    }

    #[test]
    fn numbers_lie_between_what_was_acknowledged_and_what_was_tried() {
        let (register, register_unknown) = (9, vec![4]);
        let record = Record {
            acked_incrs: 3,
            unknown_incrs: 2,
            register,
            register_unknown,
            ..Record::default()
        };
        let holds = |numbers, missing| record.check_numbers(numbers, missing).is_ok();
        assert!(holds([3, 9], 0) && holds([5, 4], 0) && holds([2, 9], 1));
        assert!(!holds([2, 9], 0) && !holds([6, 9], 0) && !holds([3, 8], 0));
    }

    #[test]
    fn the_same_reply_to_two_increments_is_found() {
        let record = |shared: &[u64]| Record { shared: shared.to_vec(), ..Record::default() };
        assert_eq!(highest_shared(&[record(&[1, 3]), record(&[2, 4])]), Ok(4));
        assert!(highest_shared(&[record(&[1, 3]), record(&[2, 3])]).is_err());
    }
}
