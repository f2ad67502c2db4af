//! Checks that a store honours conditional writes. Some accept the headers and ignore them.
//!
//! A process runs this check on an object of its own before it first writes the lease. Services
//! express conditions in different ways, so it tries ETags with quotes, ETags without them, and
//! generation numbers, and keeps the first form that passes. A store that passes with none counts
//! as failing.

use super::{Bucket, Cause, Condition, Error};

impl Bucket {
    /// Tries both conditions, true and false, on an object under `check/`, and then deletes it.
    /// Any number of checks can run at once if each has its own random `id`.
    ///
    /// # Errors
    /// Returns [`Error::Invalid`] if the store is unfit. After another error, try a new `id`.
    pub async fn check_conditions(&self, id: u128) -> Result<(), Error> {
        if self.shared.has_dialect.initialized() {
            return self.check_dialect(id).await;
        }
        self.shared.has_dialect.get_or_try_init(|| self.find_dialect(id)).await.copied()
    }

    /// Leaves the backend with its first dialect that passes. The first failure is the one to report.
    async fn find_dialect(&self, id: u128) -> Result<(), Error> {
        let mut refusal = None;
        for number in (0..).take_while(|number| self.backend.use_dialect(*number)) {
            match self.check_dialect(id.wrapping_add((number as u128) << 64)).await {
                Ok(()) => return Ok(()),
                Err(error @ Error::Invalid(_)) => refusal = refusal.or(Some(error)),
                Err(error) => {
                    let first = refusal.map(|it| format!("{it}. In another form: "));
                    return Err(error.failed_with(&first.unwrap_or_default()));
                }
            }
        }
        Err(refusal.unwrap_or_else(|| unfit("has no conditions")))
    }

    async fn check_dialect(&self, id: u128) -> Result<(), Error> {
        let name = format!("check/{id:032x}");
        let verdict = match self.try_conditions(&name).await {
            Err(Error::ConditionFailed) => Err(unfit("refused a write whose condition was true")),
            verdict => verdict,
        };
        verdict.and(self.delete(&name).await).map_err(Error::without_effect)
    }

    async fn try_conditions(&self, name: &str) -> Result<(), Error> {
        let first = Condition::Matches(self.put(name, "1".into(), Condition::Absent).await?);
        let second = self.put(name, "2".into(), first.clone()).await?;
        for (when, header) in [(Condition::Absent, "If-None-Match"), (first, "If-Match")] {
            match self.put(name, "3".into(), when).await {
                Err(Error::ConditionFailed) => {}
                // So has a repeated attempt. The read below shows that no other has landed.
                Err(error) if error.cause() == Some(Cause::Condition) => {}
                Err(error) => return Err(error),
                Ok(_) => return Err(unfit(&format!("ignored {header}"))),
            }
        }
        if self.get(name).await? != Some(("2".into(), second)) {
            return Err(unfit("did not return the last accepted write"));
        }
        Ok(())
    }
}

fn unfit(what: &str) -> Error {
    Error::Invalid(format!("the store does not honour conditional writes: it {what}"))
}
