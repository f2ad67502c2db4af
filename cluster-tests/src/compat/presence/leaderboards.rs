//! Leaderboards.
//!
//! Owns: checks of the calls on sorted sets. Invariant: see the suite.

use std::time::Duration;

use bytes::Bytes;
use quorate::presence::Leaderboard as _;

use super::{Ground, checks, gives, refused, value, values};
use crate::harness::failure::Outcome;

checks!(
    scores_are_set_and_added_to,
    the_best_come_first,
    neighbours_stand_around_a_member,
    a_missing_leaderboard_is_empty,
    the_lowest_is_taken_by_who_waits,
    a_leaderboard_call_refuses_another_type,
);

async fn scores_are_set_and_added_to(ground: &Ground) -> Outcome {
    let key = &ground.name("scores");
    gives!(ground.any().zadd(key, value("ann"), 1.5), true);
    gives!(ground.any().zadd(key, value("ann"), 2.5), false);
    gives!(ground.any().zincrby(key, value("ann"), -4.0), -1.5);
    gives!(ground.any().zincrby(key, value("bob"), f64::INFINITY), f64::INFINITY);
    gives!(ground.any().zscore(key, value("ann")), Some(-1.5));
    gives!(ground.any().zscore(key, value("eve")), None);
    gives!(ground.any().zcard(key), 2);
    gives!(ground.any().zrem(key, values(["ann", "eve"])), 1);
    gives!(ground.any().zscore(key, value("ann")), None);
    refused!(ground.any().zadd(key, value("ann"), f64::NAN), "ERR value is not a valid float");
    Ok(())
}

async fn the_best_come_first(ground: &Ground) -> Outcome {
    let key = &ground.name("scores");
    for (member, score) in [("a", 1.0), ("b", 3.0), ("c", 2.0), ("d", 3.0)] {
        gives!(ground.any().zadd(key, value(member), score), true);
    }
    let best: Vec<(Bytes, f64)> = vec![("d".into(), 3.0), ("b".into(), 3.0)];
    gives!(ground.any().zrevrange(key, 0, 1), best);
    gives!(ground.any().zrevrange(key, -1, -1), vec![("a".into(), 1.0)]);
    gives!(ground.any().zrevrank(key, value("d")), Some(0));
    gives!(ground.any().zrevrank(key, value("a")), Some(3));
    gives!(ground.any().zrevrank(key, value("e")), None);
    Ok(())
}

async fn neighbours_stand_around_a_member(ground: &Ground) -> Outcome {
    let key = &ground.name("scores");
    for number in 0..9_u8 {
        gives!(ground.any().zadd(key, vec![b'a' + number].into(), f64::from(number)), true);
    }
    let around = async |member, reach| {
        let rows = ground.any().zaround(key, value(member), reach).await?;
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

async fn a_missing_leaderboard_is_empty(ground: &Ground) -> Outcome {
    let key = &ground.name("scores");
    gives!(ground.any().zcard(key), 0);
    gives!(ground.any().zrevrange(key, 0, -1), Vec::new());
    gives!(ground.any().zaround(key, value("a"), 3), Vec::new());
    gives!(ground.any().zrem(key, values(["a"])), 0);
    gives!(ground.any().exists(key), false);
    Ok(())
}

async fn the_lowest_is_taken_by_who_waits(ground: &Ground) -> Outcome {
    let (key, other) = (&ground.name("{queue}"), &ground.name("{queue}"));
    gives!(ground.any().zadd(key, value("late"), 2.0), true);
    gives!(ground.any().zadd(key, value("early"), 1.0), true);
    let short = Some(Duration::from_millis(50));
    gives!(ground.any().bzpopmin(&[other, key], None), Some((key.clone(), value("early"), 1.0)));
    gives!(ground.any().bzpopmin(&[key], short), Some((key.clone(), value("late"), 2.0)));
    gives!(ground.any().bzpopmin(&[key], short), None);
    Ok(())
}

async fn a_leaderboard_call_refuses_another_type(ground: &Ground) -> Outcome {
    let key = &ground.name("text");
    gives!(ground.any().set(key, value("v")), ());
    refused!(ground.any().zadd(key, value("a"), 1.0), "WRONGTYPE");
    refused!(ground.any().zincrby(key, value("a"), 1.0), "WRONGTYPE");
    refused!(ground.any().zrevrange(key, 0, -1), "WRONGTYPE");
    refused!(ground.any().zaround(key, value("a"), 1), "WRONGTYPE");
    Ok(())
}
