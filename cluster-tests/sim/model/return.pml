/*
 * A voter yields, forgets its log and its votes, and returns: src/cluster/recovery/{machine/moves.rs,answers.rs}, src/cluster/serve.rs
 * (`accepts_raft`) and src/raft/observers/intake.rs. Property: it never helps a stale majority, so a term has one leader, and each
 * leader has all that was committed.
 *
 * This is Raft with three nodes, a few terms and a few entries. Any node may be unreachable at any step, and nothing depends on time.
 * An entry names its term and two sets of voters, which differ while the voters change. One that changes neither is a write.
 */

#define NODES 3
#ifndef TERMS /* at most 3 */
#define TERMS 2
#endif
#ifndef ENTRIES
#define ENTRIES 3
#endif
#include "common.h"

#define UNASKED 1       /* it enters a formation that it has left without asking the leader */
#define STILL_MEMBER 2  /* the leader lets it in while it is a member */
#define UNCONFIRMED 3   /* the leader lets it in as soon as its removal has begun */
#define ANSWERS_EARLY 4 /* it answers Raft before it has a snapshot */
#define OLD_SNAPSHOT 5  /* it takes a snapshot from before the index that the leader named */

#define RETURNER 2
#define HERE 0
#define AWAY 1
#define WAITS 2

#define ENTRY(term, before, after) ((term) * 64 + (before) * 8 + (after))
#define LOG(i, index) log[(i) * (ENTRIES + 1) + (index)]
#define LAST(i) LOG(i, length[i])
#define BEFORE(i) (LAST(i) >> 3 & 7)
#define AFTER(i) (LAST(i) & 7)
#define VOTERS(i) (BEFORE(i) | AFTER(i))
#define IS_QUORUM(set, i) (IS_MAJORITY(set, BEFORE(i)) && IS_MAJORITY(set, AFTER(i)))
#define TAKES_RAFT(i) (i != RETURNER || place == HERE || place == WAITS && FAULT == ANSWERS_EARLY)
#define IS_UP_TO_DATE(a, b) (LAST(a) / 64 > LAST(b) / 64 || LAST(a) / 64 == LAST(b) / 64 && length[a] >= length[b])
#define HAS_SETTLED(i) (commit[i] == length[i] && LAST(i) / 64 == term[i])
#define MAY_APPEND(i) (HAS(leaders, i) && length[i] < ENTRIES)
#define MAY_CHANGE(i) (MAY_APPEND(i) && i != RETURNER && (HAS_SETTLED(i) || term[i] == 1 && length[i] == 0))

byte log[NODES * (ENTRIES + 1)]; /* index 0 has the first voters */
byte length[NODES], commit[NODES], term[NODES];
byte votes[NODES]; /* of a candidate */
byte acks[NODES];  /* who has told a leader that it has all of its log */
byte leaders;
byte place, awaited, yields;

/* For the properties. */
byte committed[ENTRIES + 1], committed_length, committed_term, led_terms;
bool two_leaders, lost_entry;

hidden byte j;

inline step_down(i, to) {
    term[i] = to;
    leaders = leaders & ~BIT(i);
    votes[i] = 0;
    acks[i] = 0
}

inline copy(from, to, upto) {
    for (j : 0 .. ENTRIES) { LOG(to, j) = (j <= upto -> LOG(from, j) : 0) }
    length[to] = upto
}

inline append(i, before, after) {
    j = ENTRY(term[i], before, after);
    length[i]++;
    LAST(i) = j;
    acks[i] = BIT(i)
}

proctype node(byte i) {
end:
    do
    :: d_step { TAKES_RAFT(i) && HAS(VOTERS(i) & ~leaders, i) && term[i] < TERMS ->
        step_down(i, term[i] + 1);
        votes[i] = BIT(i)
    }
    :: d_step { votes[i] != 0 && IS_QUORUM(votes[i], i) ->
        two_leaders = HAS(led_terms, term[i]);
        assert(!two_leaders);
        for (j : 1 .. committed_length) {
            lost_entry = lost_entry || term[i] > committed_term && LOG(i, j) != committed[j]
        }
        assert(!lost_entry);
        led_terms = led_terms | BIT(term[i]);
        leaders = leaders | BIT(i);
        votes[i] = 0
    }
    :: d_step { MAY_APPEND(i) && LAST(i) / 64 < term[i] -> append(i, BEFORE(i), AFTER(i)) }
    /* It takes the vote of the returning node or gives it back, or it keeps only its own. Then it ends that change. */
    :: d_step { MAY_CHANGE(i) && BEFORE(i) == AFTER(i) -> append(i, AFTER(i), AFTER(i) ^ BIT(RETURNER)) }
    :: d_step { MAY_CHANGE(i) && BEFORE(i) == ALL && AFTER(i) == ALL -> append(i, ALL, BIT(i)) }
    :: d_step { MAY_CHANGE(i) && BEFORE(i) != AFTER(i) && HAS(AFTER(i), i) -> append(i, AFTER(i), AFTER(i)) }
    :: d_step { HAS(leaders, i) && commit[i] < length[i] && LAST(i) / 64 == term[i] && IS_QUORUM(acks[i], i) ->
        commit[i] = length[i];
        for (j : 1 .. length[i]) {
            lost_entry = lost_entry || j <= committed_length && committed[j] != LOG(i, j);
            committed[j] = LOG(i, j)
        }
        assert(!lost_entry);
        IF(length[i] > committed_length) committed_length = length[i]; committed_term = term[i] END
    }
    /* It answers `Return`, once it has confirmed that no later leader has committed anything. */
    :: d_step { place == AWAY && HAS(leaders, i) && (HAS_SETTLED(i) || FAULT == UNCONFIRMED) &&
            (!HAS((FAULT == UNCONFIRMED -> AFTER(i) : VOTERS(i)), RETURNER) || FAULT == STILL_MEMBER) &&
            term[i] >= committed_term ->
        place = WAITS;
        awaited = commit[i]
    }
    :: d_step { place == WAITS && i != RETURNER && (commit[i] >= awaited || FAULT == OLD_SNAPSHOT) && length[RETURNER] == 0 ->
        copy(i, RETURNER, commit[i]);
        commit[RETURNER] = commit[i];
        term[RETURNER] = (LAST(RETURNER) / 64 > term[RETURNER] -> LAST(RETURNER) / 64 : term[RETURNER]);
        place = HERE;
        awaited = 0
    }
    od
}

/* What node `a` sends to node `b`, with the answer. */
proctype link(byte a; byte b) {
end:
    do
    :: d_step { votes[a] != 0 && HAS(VOTERS(a), b) && TAKES_RAFT(b) && term[a] > term[b] && IS_UP_TO_DATE(a, b) ->
        step_down(b, term[a]);
        votes[a] = votes[a] | BIT(b)
    }
    :: d_step { HAS(leaders, a) && TAKES_RAFT(b) && term[a] >= term[b] ->
        step_down(b, term[a]);
        IF(length[b] < length[a] || LOG(b, length[a]) != LAST(a)) copy(a, b, length[a]) END;
        commit[b] = (commit[a] > commit[b] -> commit[a] : commit[b]);
        acks[a] = acks[a] | BIT(b)
    }
    od
}

init {
    byte a, b;
    atomic {
        EACH(a) {
            LOG(a, 0) = ENTRY(0, ALL, ALL);
            run node(a);
            EACH(b) {
                IF(a != b) run link(a, b) END
            }
        }
    }
end:
    do
    :: d_step { place == HERE && yields == 0 ->
        yields++;
        place = AWAY;
        step_down(RETURNER, 0);
        for (j : 0 .. ENTRIES) { LOG(RETURNER, j) = 0 }
        length[RETURNER] = 0;
        commit[RETURNER] = 0
    }
    :: d_step { place == AWAY && FAULT == UNASKED -> place = WAITS }
    od
}
