//! Passes a matchmaker's driver calls to the crate's driver, with rooms as JSON.
//!
//! The crate filters, sorts, binds and retries. Invariant: an invalid row, condition or order is
//! refused with the crate's error text.

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::future::join;
use quorate::presence::driver::{
    Accuracy, ClusterDriver, Conditions, CreationLock, Driver as _, Error, Found, Order, Place,
    Row, Sort,
};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::call;
use crate::value::{Failure, Value};

#[derive(Clone, Debug)]
pub(crate) enum DriverCall {
    Has(String),
    Query {
        conditions: String,
        sort: String,
    },
    FindOne {
        conditions: String,
        sort: String,
    },
    FindByIds(Vec<String>),
    Locate {
        conditions: String,
        sort: String,
    },
    LocateByIds(Vec<String>),
    Insert(String),
    Persist(String),
    Remove(String),
    RemoveOf {
        room: String,
        process: String,
        expected: String,
    },
    Cleanup(String),
    Clear,
    /// The conditions, the order, and the rest of the search as [`SeekOptions`].
    Seek {
        conditions: String,
        sort: String,
        options: String,
    },
    Unlock(String),
    /// A write of a new room's row, and the lock to release in the same log entry.
    WithUnlock(Box<Self>, String),
    OtherNodes,
}

#[derive(Deserialize)]
struct SeekOptions {
    refused: Vec<String>,
    #[serde(default)]
    place: Place,
    accuracy: Accuracy,
    lock: Option<CreationLock>,
}

impl DriverCall {
    /// Parses a method name and its arguments, as sent by `lib/handle.cjs`.
    pub(crate) fn parse(name: &str, words: Vec<String>) -> Option<Self> {
        if name == "findByIds" {
            return Some(Self::FindByIds(words));
        }
        if name == "locateByIds" {
            return Some(Self::LocateByIds(words));
        }
        let mut words = words.into_iter();
        let mut word = || words.next().unwrap_or_default();
        Some(match name {
            "has" => Self::Has(word()),
            "query" => Self::Query { conditions: word(), sort: word() },
            "findOne" => Self::FindOne { conditions: word(), sort: word() },
            "locate" => Self::Locate { conditions: word(), sort: word() },
            "insert" => Self::Insert(word()),
            "persist" => Self::Persist(word()),
            "remove" => Self::Remove(word()),
            "removeOf" => Self::RemoveOf { room: word(), process: word(), expected: word() },
            "cleanup" => Self::Cleanup(word()),
            "clear" => Self::Clear,
            "seek" => Self::Seek { conditions: word(), sort: word(), options: word() },
            "unlock" => Self::Unlock(word()),
            "insertAndUnlock" => Self::WithUnlock(Box::new(Self::Insert(word())), word()),
            "persistAndUnlock" => Self::WithUnlock(Box::new(Self::Persist(word())), word()),
            "otherNodes" => Self::OtherNodes,
            _ => return None,
        })
    }

    pub(crate) async fn run(self, driver: ClusterDriver) -> Value {
        self.try_run(&driver).await.unwrap_or_else(|error| error_value(&error))
    }

    async fn try_run(self, driver: &ClusterDriver) -> Result<Value, Error> {
        let text = |row: &Row| Value::Text(row.bytes());
        Ok(match self {
            Self::Has(room) => Value::Boolean(driver.has(&room).await?),
            Self::Query { conditions, sort } => {
                let conditions = Conditions::parse(&conditions)?;
                let sort = parse_sort(&sort)?;
                let rows = driver.query(&conditions, &sort).await?;
                Value::Text(json_array(rows.iter().map(Some)))
            }
            Self::FindOne { conditions, sort } => {
                let conditions = Conditions::parse(&conditions)?;
                let sort = parse_sort(&sort)?;
                driver.find_one(&conditions, &sort).await?.as_ref().map_or(Value::Null, text)
            }
            Self::FindByIds(rooms) => {
                let rows = driver.find_by_ids(&rooms).await?;
                Value::Text(json_array(rooms.iter().map(|room| rows.get(room))))
            }
            Self::Locate { conditions, sort } => {
                let conditions = Conditions::parse(&conditions)?;
                let sort = parse_sort(&sort)?;
                driver.locate(&conditions, &sort).await?.as_ref().map_or(Value::Null, text)
            }
            Self::LocateByIds(rooms) => {
                let rows = driver.locate_by_ids(&rooms).await?;
                Value::Text(json_array(rooms.iter().map(|room| rows.get(room))))
            }
            Self::Insert(row) => Value::Boolean(driver.insert(&Row::parse(row)?).await?),
            Self::Persist(row) => Value::Boolean(driver.persist_or_defer(&Row::parse(row)?).await?),
            Self::Remove(room) => Value::Boolean(driver.remove(&room).await?),
            Self::RemoveOf { room, process, expected } => {
                let expected = Row::parse(expected).ok();
                Value::Boolean(driver.remove_expecting(&room, &process, expected).await?)
            }
            Self::Cleanup(process) => Value::number(clean_up(driver, &process).await?),
            Self::Clear => {
                driver.clear().await?;
                Value::Null
            }
            Self::Seek { conditions, sort, options } => {
                let search = (&Conditions::parse(&conditions)?, &parse_sort(&sort)?);
                let SeekOptions { refused, place, accuracy, lock } = parse(&options)?;
                found_value(driver.seek(search, (refused, place), accuracy, lock).await?)
            }
            Self::Unlock(lock) => Value::Boolean(driver.unlock(&parse(&lock)?).await?),
            Self::WithUnlock(write, lock) => {
                let lock = parse(&lock)?;
                // Both are queued before the node's writer runs, which gives them one entry.
                let (written, is_free) =
                    join(Box::pin(write.try_run(driver)), driver.unlock(&lock)).await;
                Value::Array(vec![written?, is_free.map_or(Value::Null, Value::Boolean)])
            }
            Self::OtherNodes => {
                Value::Array(driver.other_nodes().into_iter().map(Value::text).collect())
            }
        })
    }
}

/// Returns `[row, whether the caller holds the lock, room counts]`.
fn found_value(Found { row, holds_lock, counts, .. }: Found) -> Value {
    let texts = |words: Vec<Bytes>| Value::Array(words.into_iter().map(Value::Text).collect());
    let row = row.map_or(Value::Null, |row| Value::Text(row.bytes()));
    Value::Array(vec![row, Value::Boolean(holds_lock), counts.map_or(Value::Null, texts)])
}

fn parse<T: DeserializeOwned>(json: &str) -> Result<T, Error> {
    serde_json::from_str(json).map_err(Error::NoObject)
}

/// Removes the rooms of a process, unless it is a member of the cluster. Returns their number.
///
/// Colyseus asks for this when a process is two seconds late, which a busy one can be. The rooms of
/// a member are removed anyway if it dies or hangs.
async fn clean_up(driver: &ClusterDriver, process: &str) -> Result<usize, Error> {
    let of_process = Conditions::none().and("processId", process);
    // A member is known by its rooms, and has none from the end of its session until it returns. So
    // only the second check counts, which follows a search that has found one.
    let must_stay = driver.is_other_member(process).await?
        || driver.locate(&of_process, &Sort::none()).await?.is_none()
        || driver.is_other_member(process).await?;
    if must_stay { Ok(0) } else { driver.cleanup(process).await }
}

/// Joins rows into one JSON array, so that JavaScript parses once. Missing rows become `null`.
fn json_array<'a>(rows: impl Iterator<Item = Option<&'a Row>>) -> Bytes {
    let mut text = BytesMut::from(&b"["[..]);
    for (at, row) in rows.enumerate() {
        if at > 0 {
            text.put_u8(b',');
        }
        text.put_slice(row.map_or("null", Row::json).as_bytes());
    }
    text.put_u8(b']');
    text.freeze()
}

/// Parses a sort order from an array of `[field, 1 | -1]`.
fn parse_sort(sort: &str) -> Result<Sort, Error> {
    let fields: Vec<(String, i8)> = parse(sort)?;
    let direction = |sign: i8| if sign > 0 { Order::Ascending } else { Order::Descending };
    Ok(fields.iter().fold(Sort::none(), |sort, (field, sign)| sort.by(field, direction(*sign))))
}

fn error_value(error: &Error) -> Value {
    if let Error::Asked(error) = error {
        return call::presence_error(error);
    }
    Value::Error(Failure::from_text(error.to_string()))
}
