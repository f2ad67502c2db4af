//! Searches the hash of listings without visiting each row.
//!
//! The cache has one block for each chunk of the hash, which has up to 512 rows. It skips the
//! chunks that have not changed, and parses only the rows that have. A block keeps its parsed rows,
//! and a column for each field that searches use, with a 16-bit hash of each value. So a search
//! compares those hashes in dense arrays, and touches only the rows that it returns.
//!
//! Invariant: a cached row is used only for the exact text that it was parsed from. The cache keeps
//! that text, so in a large hash the same address means the same text.

use bytes::Bytes;
use quorate_data::keyspace::{Hash, Part, PartVersion};

use super::filter::{is_match, merge_sorted, sorts_after, value_of};
use super::row::Scalar;
use super::{Row, Search, Table};

/// Maximum total size of the rows that are kept parsed. The rest are parsed when they are needed.
const CACHE_BYTES_MAX: usize = 128 * 1024 * 1024;
/// Maximum number of tables with a cache. A search of a further one parses its rows again.
const TABLES_MAX: usize = 4;
/// Maximum columns that a block keeps between searches.
const COLUMNS_MAX: usize = 32;
/// How many rows a search parses or indexes before it yields to other tasks.
const ROWS_PER_YIELD: usize = 512;

/// A room id and its row.
type Field = (Bytes, Bytes);

/// The caches of the tables that were searched last, the most recent at the end.
#[derive(Debug, Default)]
pub(crate) struct Caches(Vec<(Table, Cache)>);

impl Caches {
    /// Returns the rows that `search` asks for, from `hash`, the contents of `table`. Cancel safe.
    pub(crate) async fn search(&mut self, table: &Table, hash: &Hash, search: &Search) -> Vec<Row> {
        let known = self.0.iter().position(|(other, _)| other == table);
        let entry = known.map_or_else(|| (table.clone(), Cache::default()), |at| self.0.remove(at));
        self.0.drain(..self.0.len().saturating_sub(TABLES_MAX - 1));
        self.0.push(entry);
        let (_, cache) = self.0.last_mut().expect("an entry has just been pushed");
        cache.search(hash, search).await
    }
}

/// The rows seen by earlier searches, in hash order.
#[derive(Debug, Default)]
struct Cache {
    blocks: Vec<Block>,
}

#[derive(Debug, Default)]
struct Block {
    version: PartVersion<Field>,
    entries: Vec<Entry>,
    /// 1 for each valid row. An invalid one is skipped rather than failing the search.
    valid: Vec<u8>,
    /// The oldest column comes first.
    columns: Vec<Column>,
    /// The total size of the rows' texts.
    bytes: usize,
}

#[derive(Debug, Default)]
struct Entry {
    json: Bytes,
    parsed: Option<Row>,
}

/// The value of one field in each row of a block.
#[derive(Debug)]
struct Column {
    field: String,
    values: Vec<Option<Scalar>>,
    fingerprints: Vec<u16>,
}

impl Entry {
    fn row(&self) -> Option<Row> {
        self.parsed.clone().or_else(|| Row::from_json(self.json.clone()).ok())
    }
}

impl Column {
    fn resize(&mut self, len: usize) {
        self.values.resize(len, None);
        self.fingerprints.resize(len, 0);
    }

    fn set(&mut self, at: usize, row: Option<&Row>) {
        let value = row.and_then(|row| value_of(row, &self.field));
        self.fingerprints[at] = value.map_or(0, Scalar::fingerprint);
        self.values[at] = value.cloned();
    }
}

impl Block {
    /// Brings the block up to date with `part`. Returns the number of rows parsed.
    fn update(&mut self, part: &Part<'_>, keeps_rows: bool) -> usize {
        if part.is_at(&self.version) {
            return 0;
        }
        let len = part.count();
        let mut parsed = 0;
        self.entries.resize_with(len, Entry::default);
        self.valid.resize(len, 0);
        self.columns.iter_mut().for_each(|column| column.resize(len));
        (self.version, self.bytes) = (part.version(), 0);
        for (at, entry) in self.entries.iter_mut().enumerate() {
            let Some(json) = part.value(at) else { break };
            self.bytes += json.len();
            if !std::ptr::eq::<[u8]>(&*entry.json, &*json) && *entry.json != *json {
                let json = json.bytes();
                let row = Row::from_json(json.clone()).ok();
                self.valid[at] = row.is_some().into();
                self.columns.iter_mut().for_each(|column| column.set(at, row.as_ref()));
                *entry = Entry { json, parsed: row.filter(|_| keeps_rows) };
                parsed += 1;
            }
        }
        parsed
    }

    /// Returns the position of a field's column. Builds a missing one, and adds its rows to `work`.
    fn column(&mut self, field: &str, work: &mut usize) -> usize {
        self.columns.iter().position(|column| column.field == field).unwrap_or_else(|| {
            let mut column =
                Column { field: field.to_owned(), values: Vec::new(), fingerprints: Vec::new() };
            column.resize(self.entries.len());
            for (at, entry) in self.entries.iter().enumerate() {
                column.set(at, entry.row().as_ref());
            }
            *work += self.entries.len();
            self.columns.push(column);
            self.columns.len() - 1
        })
    }
}

/// A search on its way through the blocks.
struct Scan<'a> {
    search: &'a Search,
    /// The fingerprint of each condition's value.
    fingerprints: Vec<u16>,
    /// 1 for each row of the current block that may match.
    candidates: Vec<u8>,
    rows: Vec<Row>,
    /// The rows parsed or indexed since the last yield.
    work: usize,
}

impl Scan<'_> {
    fn visit(&mut self, block: &mut Block) {
        let Search { conditions, order, is_first_only } = self.search;
        let fields = conditions.iter().map(|it| &it.0).chain(order.iter().map(|it| &it.0));
        let positions: Vec<_> = fields.map(|field| block.column(field, &mut self.work)).collect();
        let columns: Vec<_> = positions.into_iter().map(|at| &block.columns[at]).collect();
        let (filtered, sorted) = columns.split_at(conditions.len());
        self.candidates.clone_from(&block.valid);
        for (column, wanted) in filtered.iter().zip(self.fingerprints.iter().copied()) {
            // Without a branch, the compiler compares many rows in one instruction.
            for (is_candidate, actual) in self.candidates.iter_mut().zip(&column.fingerprints) {
                *is_candidate &= u8::from(*actual == wanted);
            }
        }
        let candidates = memchr::memchr_iter(1, &self.candidates);
        let matches = |at: &usize| {
            let mut pairs = filtered.iter().zip(conditions);
            pairs.all(|(column, (_, wanted))| is_match(column.values[*at].as_ref(), wanted))
        };
        if !is_first_only {
            self.rows.extend(candidates.filter(matches).filter_map(|at| block.entries[at].row()));
            return;
        }
        let keys_at = |at: usize| sorted.iter().map(move |column| column.values[at].as_ref());
        let mut best_keys = self.rows.first().map(|row| sort_keys(self.search, row));
        let mut best = None;
        for at in candidates {
            let is_better =
                best_keys.as_ref().is_none_or(|keys| is_after(self.search, keys, keys_at(at)));
            if is_better && matches(&at) {
                best_keys.get_or_insert_default().splice(.., keys_at(at));
                best = Some(at);
            }
        }
        if let Some(at) = best {
            self.rows = block.entries[at].row().into_iter().collect();
        }
    }

    fn is_done(&self) -> bool {
        self.search.is_first_only && self.search.order.is_empty() && !self.rows.is_empty()
    }

    fn finish(self) -> Vec<Row> {
        let Self { search, rows, .. } = self;
        if search.order.is_empty() || rows.len() < 2 {
            return rows;
        }
        let keys: Vec<_> = rows.iter().map(|row| sort_keys(search, row)).collect();
        let sorted = merge_sorted((0..rows.len()).collect(), &|one: &usize, other: &usize| {
            is_after(search, &keys[*one], keys[*other].iter().copied())
        });
        sorted.into_iter().map(|at| rows[at].clone()).collect()
    }
}

fn sort_keys<'a>(search: &Search, row: &'a Row) -> Vec<Option<&'a Scalar>> {
    search.order.iter().map(|(field, _)| value_of(row, field)).collect()
}

fn is_after<'a>(
    search: &Search,
    one: &[Option<&Scalar>],
    other: impl Iterator<Item = Option<&'a Scalar>>,
) -> bool {
    let mut pairs = one.iter().zip(other).zip(&search.order);
    pairs.find_map(|((one, other), (_, is_ascending))| sorts_after(*one, other, *is_ascending))
        == Some(true)
}

impl Cache {
    /// Returns the rows of `hash` that `search` asks for. Cancel safe.
    async fn search(&mut self, hash: &Hash, search: &Search) -> Vec<Row> {
        while self.blocks.len().checked_sub(1).is_some_and(|last| hash.part(last).is_none()) {
            self.blocks.pop();
        }
        let fingerprints = search.conditions.iter().map(|(_, it)| it.fingerprint()).collect();
        let mut scan =
            Scan { search, fingerprints, candidates: Vec::new(), rows: Vec::new(), work: 0 };
        let mut number = 0;
        let mut bytes = 0;
        while !scan.is_done()
            && let Some(part) = hash.part(number)
        {
            if number == self.blocks.len() {
                self.blocks.push(Block::default());
            }
            let block = &mut self.blocks[number];
            scan.work += block.update(&part, bytes < CACHE_BYTES_MAX);
            scan.visit(block);
            block.columns.drain(..block.columns.len().saturating_sub(COLUMNS_MAX));
            (number, bytes) = (number + 1, bytes + block.bytes);
            if scan.work >= ROWS_PER_YIELD {
                scan.work = 0;
                tokio::task::yield_now().await;
            }
        }
        scan.finish()
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::node::listings::{Conditions, Order, Sort};

    const VALUES: [&str; 10] =
        ["0", "-0.0", "1", "2", "null", "true", "false", "\"1\"", "\"é\"", "{}"];

    fn put(hash: &mut Hash, id: usize, rest: &str) {
        hash.insert(&id.to_string().into(), &format!(r#"{{"roomId":"{id}",{rest}}}"#).into());
    }

    fn random_field(rng: &mut StdRng) -> String {
        let field = ["a", "b", "locked", "clients"][rng.random_range(0..4)];
        format!(r#""{field}":{}"#, VALUES[rng.random_range(0..VALUES.len())])
    }

    #[tokio::test]
    async fn searches_agree_with_filtering_and_sorting_every_row() {
        let mut cache = Cache::default();
        let mut hash = Hash::default();
        let rng = &mut StdRng::seed_from_u64(1);
        for round in 0..90 {
            // The hash grows to several parts, and shrinks to one again.
            for _ in 0..[1, 2, 200][round % 3] {
                let id = rng.random_range(0..1600_usize);
                let rest = format!(r#"{},"metadata":{{{}}}"#, random_field(rng), random_field(rng));
                match rng.random_range(0..20) {
                    0 => put(&mut hash, id, "no JSON"),
                    2.. if round < 50 => put(&mut hash, id, &rest),
                    _ => drop(hash.swap_remove(id.to_string().as_bytes())),
                }
            }
            let mut object = || {
                let fields: Vec<_> =
                    (0..rng.random_range(0..3)).map(|_| random_field(rng)).collect();
                format!("{{{}}}", fields.join(","))
            };
            let conditions = Conditions::parse(&object()).unwrap();
            let sort = Sort::parse(&object()).unwrap();
            let rows = hash.iter().filter_map(|(_, json)| Row::from_json(json.bytes()).ok());
            let mut rows: Vec<_> = rows.filter(|row| conditions.matches(row)).collect();
            let first = cache.search(&hash, &Search::first(&conditions, &sort)).await;
            assert_eq!(first, Vec::from_iter(sort.first(rows.iter()).cloned()));
            sort.sort(&mut rows);
            assert_eq!(cache.search(&hash, &Search::all(&conditions, &sort)).await, rows);
        }
        assert_eq!(cache.blocks.len(), 1, "nothing is kept that is not listed");
    }

    #[tokio::test]
    async fn a_write_outdates_one_row_of_one_block() {
        let mut cache = Cache::default();
        let mut hash = Hash::default();
        (0..2000).for_each(|id| put(&mut hash, id, r#""clients":1"#));
        let search =
            Search::first(&Conditions::none(), &Sort::none().by("clients", Order::Descending));
        cache.search(&hash, &search).await;
        put(&mut hash, 700, r#""clients":2"#);
        for (number, block) in cache.blocks.iter_mut().enumerate() {
            let part = hash.part(number).unwrap();
            assert_eq!(part.is_at(&block.version), number != 1);
            assert_eq!(block.update(&part, false), usize::from(number == 1));
        }
        assert_eq!(cache.search(&hash, &search).await[0].room_id(), "700");
    }
}
