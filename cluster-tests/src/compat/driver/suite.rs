//! Checks that every driver must pass, each starting from an empty room list.

use std::collections::BTreeSet;
use std::pin::Pin;

use quorate::presence::driver::{Conditions, Order, Row, Sort};
use serde_json::{Map, Value, json};

use super::{Backend, context, ensure_eq, listing, row};
use crate::harness::failure::{Failure, Outcome};

type CheckFuture<'a> = Pin<Box<dyn Future<Output = Outcome> + Send + 'a>>;

/// A check with its name.
pub type Check = (&'static str, for<'a> fn(&'a Backend) -> CheckFuture<'a>);

/// All checks.
#[must_use]
pub fn all() -> Vec<Check> {
    vec![
        ("a_room_is_listed_once_and_found_until_it_is_removed", |g| Box::pin(lifecycle(g))),
        ("conditions_are_compared_as_javascript_does", |g| Box::pin(conditions(g))),
        ("rows_are_sorted", |g| Box::pin(sorting(g))),
        ("rows_are_found_by_their_ids", |g| Box::pin(by_ids(g))),
        ("a_change_keeps_what_it_does_not_name", |g| Box::pin(changes(g))),
        ("a_cleanup_takes_the_rooms_of_one_process", |g| Box::pin(cleanup(g))),
        ("of_those_who_insert_one_room_one_is_told_so", |g| Box::pin(inserts(g))),
        ("the_last_of_calls_that_are_not_awaited_stays", |g| Box::pin(order(g))),
        ("any_text_can_be_an_id", |g| Box::pin(odd_ids(g))),
    ]
}

async fn lifecycle(g: &Backend) -> Outcome {
    let json = r#"{"clients":0,"maxClients":null,"locked":false,"private":false,"metadata":{"mode":"duo","deep":[{"a":null}]},"createdAt":"2026-11-22T00:00:00.000Z","unlisted":false,"name":"game","processId":"p1","publicAddress":"127.0.0.1:2568","roomId":"r1","ours":{"z":1,"a":[2]}}"#;
    let first = context("a row", Row::parse(json))?;
    ensure_eq("there before", context("has", g.any().has("r1").await)?, false)?;
    ensure_eq("insert", context("insert", g.any().insert(&first).await)?, true)?;
    ensure_eq("insert again", context("insert", g.any().insert(&row("r1", "p2")).await)?, false)?;
    ensure_eq("has", context("has", g.any().has("r1").await)?, true)?;
    let by_id = Conditions::none().and("roomId", "r1");
    for _ in 0..3 {
        let found = context("find_one", g.any().find_one(&by_id, &Sort::none()).await)?;
        let found = found.ok_or_else(|| Failure::new("a listed room is not found"))?;
        ensure_eq("its text", found.json(), json)?;
    }
    let mismatch = by_id.clone().and("locked", true);
    ensure_eq(
        "another",
        context("find_one", g.any().find_one(&mismatch, &Sort::none()).await)?,
        None,
    )?;
    let second = context("a row", Row::parse(json.replace("\"clients\":0", "\"clients\":1")))?;
    ensure_eq("persist", context("persist", g.at(0).persist(&second).await)?, true)?;
    let all = context("query", g.any().query(&Conditions::none(), &Sort::none()).await)?;
    ensure_eq("all", all, vec![second])?;
    ensure_eq("remove", context("remove", g.any().remove("r1").await)?, true)?;
    ensure_eq("remove again", context("remove", g.any().remove("r1").await)?, false)?;
    ensure_eq("gone", context("find_one", g.any().find_one(&by_id, &Sort::none()).await)?, None)?;
    context("persist", g.any().persist(&row("r2", "p1")).await)?;
    context("clear", g.any().clear().await)?;
    ensure_eq("empty", ids(g, "{}", "{}").await?, String::new())
}

async fn ids(g: &Backend, conditions: &str, sort: &str) -> Outcome<String> {
    let (conditions, sort) = (
        context("conditions", Conditions::parse(conditions))?,
        context("a sort", Sort::parse(sort))?,
    );
    let rows = context("query", g.any().query(&conditions, &sort).await)?;
    let first = context("find_one", g.any().find_one(&conditions, &sort).await)?;
    if sort == Sort::none() {
        ensure_eq("one of all", first.is_some(), !rows.is_empty())?;
        let ids: BTreeSet<&str> = rows.iter().map(Row::room_id).collect();
        return Ok(ids.into_iter().collect());
    }
    ensure_eq("the first", first.as_ref(), rows.first())?;
    Ok(rows.iter().map(Row::room_id).collect())
}

/// Inserts rooms `a`, `b`, `c` and so on, each with the given extra fields.
async fn insert_rooms(g: &Backend, rooms: &[Value]) -> Outcome {
    for (letter, fields) in ('a'..).zip(rooms) {
        let mut row: Map<String, Value> = row(&letter.to_string(), "p").value();
        for (field, value) in fields.as_object().into_iter().flatten() {
            row.insert(field.clone(), value.clone());
        }
        let row = context("a row", Row::parse(Value::Object(row).to_string()))?;
        ensure_eq("insert", context("insert", g.any().insert(&row).await)?, true)?;
    }
    Ok(())
}

async fn conditions(g: &Backend) -> Outcome {
    insert_rooms(
        g,
        &[
            json!({"clients": 1, "metadata": {"mode": "duo", "level": 1}}),
            json!({"clients": 2, "metadata": {"mode": "solo", "level": "1"}, "locked": true}),
            json!({"clients": 1, "metadata": null, "private": true}),
            json!({"clients": 3, "mode": "duo", "metadata": {"mode": "solo", "none": null}}),
            json!({"name": "lobby", "metadata": ["duo"]}),
        ],
    )
    .await?;
    for (conditions, expected) in [
        ("{}", "abcde"),
        (r#"{"name":"game"}"#, "abcd"),
        (r#"{"name":"game","locked":false,"private":false}"#, "ad"),
        (r#"{"name":"gam"}"#, ""),
        (r#"{"name":"a \"quote\""}"#, ""),
        (r#"{"clients":1}"#, "ac"),
        (r#"{"clients":"1"}"#, ""),
        (r#"{"mode":"duo"}"#, "ad"),
        (r#"{"mode":"solo"}"#, "b"),
        (r#"{"level":1}"#, "a"),
        (r#"{"none":null}"#, "d"),
        (r#"{"maxClients":null}"#, "abcde"),
        (r#"{"metadata":null}"#, "c"),
        (r#"{"metadata":{"level":1,"mode":"duo"}}"#, ""),
        (r#"{"roomId":"b"}"#, "b"),
        (r#"{"roomId":"b","locked":false}"#, ""),
        (r#"{"processId":"p","clients":3}"#, "d"),
        (r#"{"nothing":null}"#, ""),
    ] {
        ensure_eq(conditions, ids(g, conditions, "{}").await?, expected.to_owned())?;
    }
    Ok(())
}

async fn sorting(g: &Backend) -> Outcome {
    insert_rooms(
        g,
        &[
            json!({"clients": 2, "createdAt": "2026-11-22T00:00:03.000Z", "metadata": {"level": 3}}),
            json!({"clients": 1, "createdAt": "2026-11-22T00:00:01.000Z", "metadata": {"level": 30}}),
            json!({"clients": 3, "createdAt": "2026-11-22T00:00:02.000Z", "metadata": {"level": 200}}),
            json!({"clients": 2, "createdAt": "2026-11-22T00:00:00.000Z", "metadata": {"level": 1}}),
        ],
    )
    .await?;
    for (conditions, sort, expected) in [
        ("{}", r#"{"clients":1,"createdAt":1}"#, "bdac"),
        ("{}", r#"{"clients":-1,"createdAt":-1}"#, "cadb"),
        ("{}", r#"{"clients":"asc","createdAt":"desc"}"#, "badc"),
        ("{}", r#"{"clients":"descending","createdAt":"ascending"}"#, "cdab"),
        ("{}", r#"{"level":1}"#, "dabc"),
        ("{}", r#"[["level",-1]]"#, "cbad"),
        (r#"{"clients":2}"#, r#"{"createdAt":1}"#, "da"),
        (r#"{"clients":9}"#, r#"{"createdAt":1}"#, ""),
    ] {
        ensure_eq(sort, ids(g, conditions, sort).await?, expected.to_owned())?;
    }
    Ok(())
}

async fn by_ids(g: &Backend) -> Outcome {
    let none = context("find_by_ids", g.any().find_by_ids(&[]).await)?;
    ensure_eq("none", none.len(), 0)?;
    for number in 0..12 {
        context("persist", g.any().persist(&row(&format!("r{number}"), "p")).await)?;
    }
    let requested: Vec<String> = (0..1_200).map(|number| format!("r{}", number * 3)).collect();
    let rows = context("find_by_ids", g.any().find_by_ids(&requested).await)?;
    let ids: Vec<&str> = rows.keys().map(String::as_str).collect();
    ensure_eq("found", ids, vec!["r0", "r3", "r6", "r9"])?;
    let ninth = rows.get("r9").ok_or_else(|| Failure::new("it was found"))?;
    ensure_eq("the row", ninth, &row("r9", "p"))
}

fn object(value: &Value) -> Map<String, Value> {
    value.as_object().cloned().unwrap_or_default()
}

async fn changes(g: &Backend) -> Outcome {
    let json = r#"{"roomId":"r","processId":"p","clients":1,"ours":{"z":1.50,"a":2},"metadata":{"mode":"duo"}}"#;
    context("insert", g.any().insert(&context("a row", Row::parse(json))?).await)?;
    let (set, increments) = (
        object(&json!({"locked": true, "metadata": {"mode": "solo"}})),
        object(&json!({"clients": 2})),
    );
    let changed = context("update", g.any().update("r", &set, &increments).await)?;
    let expected = r#"{"roomId":"r","processId":"p","clients":3,"ours":{"z":1.50,"a":2},"metadata":{"mode":"solo"},"locked":true}"#;
    ensure_eq("changed", changed.as_ref().map(Row::json), Some(expected))?;
    let by_mode = Conditions::none().and("mode", "solo").and("locked", true);
    ensure_eq(
        "found",
        context("find_one", g.any().find_one(&by_mode, &Sort::none()).await)?,
        changed,
    )?;
    let none = context("update", g.any().update("gone", &set, &increments).await)?;
    ensure_eq("what is not listed", none, None)?;
    ensure_eq("is not made", context("has", g.any().has("gone").await)?, false)
}

async fn cleanup(g: &Backend) -> Outcome {
    for number in 0..700 {
        let process = ["p1", "p10", "p2"][number % 3];
        context("insert", g.any().insert(&row(&format!("r{number}"), process)).await)?;
    }
    // A row that only mentions p1 in its metadata does not belong to p1.
    let mut decoy = listing("speaks", "p2");
    decoy.metadata = json!({"processId": "p1", "text": "\"processId\":\"p1\""});
    context("insert", g.any().insert(&context("a row", Row::try_from(&decoy))?).await)?;
    ensure_eq("rooms", context("cleanup", g.any().cleanup("p1").await)?, 234)?;
    ensure_eq("again", context("cleanup", g.any().cleanup("p1").await)?, 0)?;
    let left = context("query", g.any().query(&Conditions::none(), &Sort::none()).await)?;
    ensure_eq("left", left.len(), 467)?;
    ensure_eq("of others", left.iter().all(|row| row.process_id() != "p1"), true)?;
    ensure_eq("rooms", context("cleanup", g.any().cleanup("p10").await)?, 233)
}

async fn inserts(g: &Backend) -> Outcome {
    for number in 0..30 {
        let room = format!("r{number}");
        let rows = [row(&room, "p0"), row(&room, "p1"), row(&room, "p2")];
        let (a, b, c) = tokio::join!(
            g.at(0).insert(&rows[0]),
            g.at(1).insert(&rows[1]),
            g.at(2).insert(&rows[2])
        );
        let won = [context("insert", a)?, context("insert", b)?, context("insert", c)?];
        ensure_eq("winners", won.iter().filter(|won| **won).count(), 1)?;
        let stored =
            context("find_by_ids", g.any().find_by_ids(std::slice::from_ref(&room)).await)?;
        let winner = rows.iter().zip(won).find(|(_, won)| *won).map(|(row, _)| row);
        ensure_eq("the row", stored.get(&room), winner)?;
    }
    Ok(())
}

async fn order(g: &Backend) -> Outcome {
    let row_with = |clients| {
        let mut listing = listing("r", "p");
        listing.clients = clients;
        context("a row", Row::try_from(&listing))
    };
    let rows = [row_with(1)?, row_with(2)?, row_with(3)?, row_with(4)?];
    let driver = g.at(0);
    let (all, sort) = (Conditions::none(), Sort::none().by("clients", Order::Ascending));
    for _ in 0..20 {
        let (first, second, found, third, removed, fourth) = tokio::join!(
            biased;
            driver.persist(&rows[0]),
            driver.persist(&rows[1]),
            driver.find_one(&all, &sort),
            driver.persist(&rows[2]),
            driver.remove("r"),
            driver.persist(&rows[3]),
        );
        for result in [first, second, third, fourth] {
            ensure_eq("persist", context("persist", result)?, true)?;
        }
        ensure_eq("remove", context("remove", removed)?, true)?;
        // A later write may be seen, an earlier one must be.
        let found = context("find_one", found)?;
        ensure_eq("an old row", found.as_ref() == Some(&rows[0]), false)?;
        let last = context("query", driver.query(&all, &sort).await)?;
        ensure_eq("the last", last, vec![rows[3].clone()])?;
    }
    Ok(())
}

async fn odd_ids(g: &Backend) -> Outcome {
    for id in ["", " ", "a\"b\\", "\u{1f600}", "\n\r\0", "roomcaches", "-1"] {
        let row = row(id, "p");
        ensure_eq(id, context("insert", g.any().insert(&row).await)?, true)?;
        let by_id = Conditions::none().and("roomId", id);
        let found = context("find_one", g.any().find_one(&by_id, &Sort::none()).await)?;
        ensure_eq(id, found, Some(row))?;
        ensure_eq(id, context("remove", g.any().remove(id).await)?, true)?;
    }
    Ok(())
}
