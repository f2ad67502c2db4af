//! Checks of the sorted-set calls.

use std::time::Duration;

use bytes::Bytes;
use quorate::presence::Leaderboard as _;

use super::{Backend, checks, gives, refused, value, values};
use crate::harness::failure::Outcome;

checks!(
    scores_are_set_and_added_to,
    the_highest_scores_come_first,
    zaround_returns_a_members_neighbours,
    a_missing_leaderboard_is_empty,
    bzpopmin_pops_the_lowest_score,
    a_leaderboard_call_refuses_another_type,
);

async fn scores_are_set_and_added_to(backend: &Backend) -> Outcome {
    let key = &backend.name("scores");
    gives!(backend.any().zadd(key, value("ann"), 1.5), true);
    gives!(backend.any().zadd(key, value("ann"), 2.5), false);
    gives!(backend.any().zincrby(key, value("ann"), -4.0), -1.5);
    gives!(backend.any().zincrby(key, value("bob"), f64::INFINITY), f64::INFINITY);
    gives!(backend.any().zscore(key, value("ann")), Some(-1.5));
    gives!(backend.any().zscore(key, value("eve")), None);
    gives!(backend.any().zcard(key), 2);
    gives!(backend.any().zrem(key, values(["ann", "eve"])), 1);
    gives!(backend.any().zscore(key, value("ann")), None);
    refused!(backend.any().zadd(key, value("ann"), f64::NAN), "ERR value is not a valid float");
    Ok(())
}

async fn the_highest_scores_come_first(backend: &Backend) -> Outcome {
    let key = &backend.name("scores");
    for (member, score) in [("a", 1.0), ("b", 3.0), ("c", 2.0), ("d", 3.0)] {
        gives!(backend.any().zadd(key, value(member), score), true);
    }
    let best: Vec<(Bytes, f64)> = vec![("d".into(), 3.0), ("b".into(), 3.0)];
    gives!(backend.any().zrevrange(key, 0, 1), best);
    gives!(backend.any().zrevrange(key, -1, -1), vec![("a".into(), 1.0)]);
    gives!(backend.any().zrevrank(key, value("d")), Some(0));
    gives!(backend.any().zrevrank(key, value("a")), Some(3));
    gives!(backend.any().zrevrank(key, value("e")), None);
    Ok(())
}

async fn zaround_returns_a_members_neighbours(backend: &Backend) -> Outcome {
    let key = &backend.name("scores");
    for number in 0..9_u8 {
        gives!(backend.any().zadd(key, vec![b'a' + number].into(), f64::from(number)), true);
    }
    let around = async |member, reach| {
        let rows = backend.any().zaround(key, value(member), reach).await?;
        let text = |member: &Bytes| String::from_utf8_lossy(member).into_owned();
        let rows = rows.iter().map(|row| format!("{}{}{}", row.rank, text(&row.member), row.score));
        Ok::<_, quorate::presence::Error>(rows.collect::<Vec<_>>().join(" "))
    };
    gives!(around("e", 1), "3f5 4e4 5d3".to_owned());
    gives!(around("i", 2), "0i8 1h7 2g6".to_owned());
    gives!(around("a", 1), "7b1 8a0".to_owned());
    gives!(around("e", 0), "4e4".to_owned());
    gives!(around("x", 3), String::new());
    Ok(())
}

async fn a_missing_leaderboard_is_empty(backend: &Backend) -> Outcome {
    let key = &backend.name("scores");
    gives!(backend.any().zcard(key), 0);
    gives!(backend.any().zrevrange(key, 0, -1), Vec::new());
    gives!(backend.any().zaround(key, value("a"), 3), Vec::new());
    gives!(backend.any().zrem(key, values(["a"])), 0);
    gives!(backend.any().exists(key), false);
    Ok(())
}

async fn bzpopmin_pops_the_lowest_score(backend: &Backend) -> Outcome {
    let (key, other) = (&backend.name("{queue}"), &backend.name("{queue}"));
    gives!(backend.any().zadd(key, value("late"), 2.0), true);
    gives!(backend.any().zadd(key, value("early"), 1.0), true);
    let short = Some(Duration::from_millis(50));
    gives!(backend.any().bzpopmin(&[other, key], None), Some((key.clone(), value("early"), 1.0)));
    gives!(backend.any().bzpopmin(&[key], short), Some((key.clone(), value("late"), 2.0)));
    gives!(backend.any().bzpopmin(&[key], short), None);
    Ok(())
}

async fn a_leaderboard_call_refuses_another_type(backend: &Backend) -> Outcome {
    let key = &backend.name("text");
    gives!(backend.any().set(key, value("v")), ());
    refused!(backend.any().zadd(key, value("a"), 1.0), "WRONGTYPE");
    refused!(backend.any().zincrby(key, value("a"), 1.0), "WRONGTYPE");
    refused!(backend.any().zrevrange(key, 0, -1), "WRONGTYPE");
    refused!(backend.any().zaround(key, value("a"), 1), "WRONGTYPE");
    Ok(())
}
