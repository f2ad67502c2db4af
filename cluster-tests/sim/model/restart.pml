/*
 * Restarts and lost majorities: src/cluster/recovery/machine/{decision,founding.rs} and src/node/rendezvous/journal/mod.rs.
 *
 * Properties:
 * - A node that serves has every acknowledged write of which a copy exists.
 * - Only the newest formation serves.
 * - No branch and no empty cluster begins unless a folder was wiped.
 * - When all machines are back and no step is left, all of them serve.
 *
 * A machine is a seed, and runs one process at a time. Each start is a new node. Each log entry makes a version of the state, and
 * counts as an acknowledged write. Raft is taken for granted: an entry reaches all members on the leader's side in one step, even if
 * it changes the voters. A follower's folder may lack the last entry. No wait ends by time.
 * Assumption: a former holder removes its copy only when a holder's folder has the same entries.
 * A branch or an empty cluster ends the run; `healing.pml` goes on from there.
 */

#define NODES 3 /* machines */
#ifndef VOTERS /* at the start; the other machines run observers */
#define VOTERS 7
#endif
#ifndef ENTRIES
#define ENTRIES 1
#endif
#ifndef WIPES
#define WIPES 0
#endif
#ifndef RACES /* whether anything may happen between the steps of a founder */
#define RACES 0
#endif
#include "common.h" /* CRASHES counts both stops and kills */

#define OLD_RULE 1       /* release 0.3.0: silence proves that there is no cluster, and leavers delete their copy */
#define NO_PROMISES 2    /* a promise leaves no record */
#define NO_TRACES 3      /* a node without a copy keeps no record */
#define IGNORES_STORED 4 /* a survivor looks only at the logs of other survivors */
#define DECIDES_ONCE 5   /* a founder ignores the records that come with the promises */
#define FOUNDER_AGREES 6 /* a founder gives a promise to another one */
#define NO_DOUBT 7       /* a wiped machine answers for its voter */
#define TRUSTS_HALF 8    /* the records of half of the voters are enough */
#define AWAITS_DEAD 9    /* a machine does not answer for its ended processes */
#define KILL_CLOSES 10   /* the journal of a killed voter counts as its whole log */

/* Node ids: machine m runs m, then m + 3, then m + 6. */
#define IDS 9
#define MACHINES(ids) (((ids) | (ids) >> 3 | (ids) >> 6) & ALL)
#define IDS_ON(machines) ((machines) * 73)
#define RUNNING(machines) (IDS_ON(machines) & (BIT(id[0]) | BIT(id[1]) | BIT(id[2])))
#define SIZE(ids) (COUNT(ids) + COUNT((ids) >> 6))
#define IS_QUORUM(ids, v) (2 * SIZE((ids) & voters[v]) > SIZE(voters[v]))
#define MAX(a, b) ((a) > (b) -> (a) : (b))

/* Versions, in the order in which they were made. 0 is none. Nodes compare them by PLACE. */
#define VERSIONS (2 + ENTRIES + CRASHES)
#define PLACE(v) (epoch[v] * VERSIONS + (v))
byte last, epoch[VERSIONS];
short voters[VERSIONS], holders[VERSIONS];

/* Processes. */
byte up, id[NODES], memory[NODES];

/* Folders. */
byte copy[NODES], mark[NODES]; /* the versions of the journal and of the trace */
byte promised[NODES * IDS];    /* the epoch, for each founder */
short recorded;                /* the nodes that have a record */
short closed;                  /* the nodes that have stopped in order, and whose journal is there */

/* What a node has heard about its own copy. The view at index NODES is scratch. */
typedef View {
    bool is_beaten; /* there is a leader, or a better claim */
    byte top_epoch, top_log;
    short answered, logs, known, founders, whole; /* sets of ids */
    short leads;                                  /* a set of versions */
}
View view[NODES + 1];
mtype = { RESUME, BRANCH, BOOTSTRAP };
byte plan[NODES], unasked[NODES];
byte begins[NODES]; /* the epoch, once the answers have confirmed the plan */

/* What follows from the above; see `look`. */
byte led, verdict[NODES];

byte entries, wipes;
bool is_over, lost_write, two_clusters, needless_branch, lasting_wait;
hidden byte j, k, n, other, found, group, is_half_lost, is_most_lost;
hidden short needed;

#define BASE(m) (memory[m] != 0 -> memory[m] : copy[m])
#define RECORD(m) (memory[m] != 0 -> memory[m] : mark[m])
/* Among equal copies a log wins, then the first machine. */
#define CLAIM(m) (PLACE(BASE(m)) * 8 + (memory[m] != 0) * 4 - (m))

inline clear(w) {
    view[w].is_beaten = false; view[w].top_epoch = 0; view[w].top_log = 0;
    view[w].answered = 0; view[w].logs = 0; view[w].known = 0; view[w].founders = 0; view[w].leads = 0;
    view[w].whole = 0
}

/* Machine m adds the report of machine `from` to view w. */
inline hear(w, m, from) {
    view[w].answered = view[w].answered | BIT(id[from]);
    view[w].known = view[w].known | recorded & IDS_ON(BIT(from));
    IF(epoch[copy[from]] == epoch[BASE(m)]) view[w].whole = view[w].whole | closed & IDS_ON(BIT(from)) END;
    IF(FAULT != IGNORES_STORED || memory[m] == 0 || memory[from] != 0)
        view[w].is_beaten = view[w].is_beaten || HAS(led, from) || CLAIM(from) > CLAIM(m);
        IF(RECORD(from) != 0 && PLACE(RECORD(from)) >= PLACE(BASE(m)))
            view[w].leads = view[w].leads | BIT(RECORD(from));
            view[w].top_epoch = MAX(view[w].top_epoch, epoch[RECORD(from)])
        END
    END;
    IF(memory[from] != 0 && epoch[memory[from]] == epoch[BASE(m)])
        view[w].logs = view[w].logs | BIT(id[from]);
        view[w].top_log = MAX(view[w].top_log, memory[from])
    END;
    for (n : 0 .. IDS - 1) {
        IF(promised[from * IDS + n] > epoch[BASE(m)])
            view[w].founders = view[w].founders | BIT(n);
            IF(!HAS(RUNNING(up), n)) view[w].top_epoch = MAX(view[w].top_epoch, promised[from * IDS + n]) END
        END
    }
    skip
}

/* `decision::decide`. Sets `found`, to 0 if the node waits or joins. */
inline decide(w, m) {
    needed = view[w].founders;
    is_half_lost = false;
    is_most_lost = (needed & ~view[w].answered & ~view[w].known) != 0;
    for (n : 1 .. last) {
        IF(HAS(view[w].leads, n))
            needed = needed | holders[n];
            is_half_lost = is_half_lost || !IS_QUORUM(view[w].known, n) && FAULT != TRUSTS_HALF;
            is_most_lost = is_most_lost || IS_QUORUM(~view[w].known, n)
        END
    }
    found = (BASE(m) == 0 -> BOOTSTRAP : (FAULT == NO_DOUBT -> RESUME : (is_half_lost || is_most_lost -> BRANCH : RESUME)));
    IF(found == BRANCH || found == BOOTSTRAP) needed = ALL END;
    /* `has_closed_majority` */
    IF(found == RESUME && view[w].logs == 0 && (view[w].founders & ~view[w].answered) == 0 &&
            view[w].leads == BIT(BASE(m)) && IS_QUORUM(view[w].whole, BASE(m)))
        needed = 0
    END;
    IF(FAULT == OLD_RULE && view[w].logs == 0) needed = 0 END;
    IF(view[w].is_beaten || IS_QUORUM(view[w].logs, view[w].top_log) || (MACHINES(needed) & ~MACHINES(view[w].answered)) != 0 ||
            FAULT == AWAITS_DEAD && (needed & ~view[w].answered) != 0)
        found = 0
    END
}

inline check_has_all(v) {
    lost_write = BASE(0) > v || BASE(1) > v || BASE(2) > v;
    assert(!lost_write)
}

/* Works out who serves, and what each other node would do now. */
inline look() {
    led = 0;
    EACH(k) {
        group = 0;
        EACH(j) {
            IF(HAS(NEAR(k), j) && epoch[memory[j]] == epoch[memory[k]] && memory[j] <= memory[k]) group = group | BIT(j) END
        }
        IF(HAS(voters[memory[k]], id[k]) && IS_QUORUM(RUNNING(group), memory[k]))
            check_has_all(memory[k]);
            two_clusters = epoch[memory[k]] != epoch[last];
            assert(!two_clusters);
            led = led | group
        END
    }
    EACH(k) {
        verdict[k] = 0;
        IF(HAS(up & ~led, k) && plan[k] == 0)
            EACH(j) {
                IF(HAS(up & NEAR(k), j)) hear(NODES, k, j) END
            }
            decide(NODES, k);
            verdict[k] = found;
            clear(NODES)
        END
    }
    skip
}

/* A node with a leader applies version v. It removes the files of ended processes, and its own copy unless it is a holder. */
inline apply(m, v) {
    memory[m] = v;
    copy[m] = (HAS(holders[v], id[m]) -> v : 0);
    mark[m] = (FAULT == NO_TRACES -> copy[m] : v);
    recorded = recorded & ~IDS_ON(BIT(m)) | BIT(id[m]);
    closed = closed & ~IDS_ON(BIT(m));
    for (n : 0 .. IDS - 1) { promised[m * IDS + n] = 0 }
    skip
}

inline promise(by, founder) {
    IF(FAULT != NO_PROMISES) promised[by * IDS + id[founder]] = epoch[BASE(founder)] + 1 END
}

inline end_round(m) {
    plan[m] = 0;
    unasked[m] = 0;
    begins[m] = 0;
    clear(m)
}

inline begin_round(m) {
    plan[m] = verdict[m];
    unasked[m] = up & NEAR(m) & ~BIT(m);
    recorded = recorded | BIT(id[m]);
    promise(m, m)
}

inline ask_next(m) {
    other = (HAS(unasked[m], 0) -> 0 : (HAS(unasked[m], 1) -> 1 : 2));
    if
    :: HAS(up & NEAR(m), other) && (plan[other] == 0 || FAULT == FOUNDER_AGREES) ->
        unasked[m] = unasked[m] & ~BIT(other);
        promise(other, m);
        hear(m, m, other)
    :: else -> end_round(m)
    fi
}

inline confirm(m) {
    hear(m, m, m);
    decide(m, m);
    if
    :: found == plan[m] || FAULT == DECIDES_ONCE -> begins[m] = view[m].top_epoch + 1; clear(m)
    :: else -> end_round(m)
    fi
}

inline begin_formation(m) {
    k = BASE(m);
    check_has_all(k);
    is_over = plan[m] != RESUME;
    needless_branch = is_over && wipes == 0 && FAULT == 0;
    assert(!needless_branch);
    last++;
    epoch[last] = begins[m];
    voters[last] = BIT(id[m]);
    holders[last] = BIT(id[m]);
    apply(m, last);
    end_round(m)
}

inline whole_round(m) {
    begin_round(m);
    do
    :: unasked[m] != 0 -> ask_next(m)
    :: else -> break
    od;
    confirm(m);
    IF(begins[m] != 0) begin_formation(m) END
}

/* The leader commits an entry. `chosen` are the next voters, or 0 for a plain write. With `is_late`, only the leader applies it. */
inline commit(leader, chosen, has_learners, is_late) {
    entries++;
    last++;
    epoch[last] = epoch[last - 1];
    voters[last] = (chosen == 0 -> voters[last - 1] : RUNNING(chosen));
    holders[last] = (chosen == 0 -> holders[last - 1] : RUNNING(chosen)) | (has_learners -> RUNNING(led) : 0);
    EACH(j) {
        IF(HAS(led, j))
            k = (is_late && j != leader -> last - 1 : last);
            apply(j, k);
            memory[j] = last
        END
    }
    IF(is_late) copy[leader] = last END
}

inline end_process(m, is_clean) {
    crashes++;
    IF(is_clean && memory[m] != 0)
        copy[m] = (FAULT == OLD_RULE && HAS(led, m) && !HAS(voters[last], id[m]) -> 0 : memory[m]);
        mark[m] = copy[m]
    END;
    IF((is_clean || FAULT == KILL_CLOSES) && HAS(voters[memory[m]], id[m])) closed = closed | BIT(id[m]) END;
    up = up & ~BIT(m);
    memory[m] = 0;
    id[m] = id[m] + NODES;
    end_round(m)
}

inline wipe(m) {
    wipes++;
    apply(m, 0);
    recorded = recorded & ~IDS_ON(BIT(m))
}

#define FOR_ALL(OPTIONS) OPTIONS(0) OPTIONS(1) OPTIONS(2)
#if RACES
#define ROUND(m) \
    :: d_step { verdict[m] != 0 -> begin_round(m) } \
    :: d_step { unasked[m] != 0 -> ask_next(m) } \
    :: d_step { plan[m] != 0 && unasked[m] == 0 && begins[m] == 0 -> confirm(m) } \
    :: d_step { begins[m] != 0 -> begin_formation(m) }
#else
#define ROUND(m) :: d_step { verdict[m] != 0 -> whole_round(m) }
#endif
#define STEPS(m) \
    :: d_step { !HAS(up, m) -> up = up | BIT(m) } \
    :: d_step { HAS(up, m) && (led & NEAR(m)) != 0 && memory[m] != last -> end_round(m); apply(m, last) } \
    ROUND(m)

#define MAY_END(m) (crashes < CRASHES && HAS(up, m) && id[m] + NODES < IDS)
#define FAILURES(m) \
    :: d_step { MAY_END(m) -> end_process(m, false) } \
    :: d_step { MAY_END(m) && memory[m] != 0 && (copy[m] != memory[m] || HAS(voters[memory[m]], id[m]) || FAULT == OLD_RULE) -> end_process(m, true) } \
    :: d_step { wipes < WIPES && !HAS(up, m) -> wipe(m) }

#define LEADS(m) :: HAS(RUNNING(led) & voters[last], id[m]) && memory[m] == last -> writer = m
/* Only a holder gets a vote. */
#define MAY_VOTE(m) if :: HAS(RUNNING(led) & holders[last], id[m]) -> next = next | BIT(m) :: skip fi;

init {
    byte writer, next, how;
    d_step {
        up = ALL; last = 1; epoch[1] = 1; voters[1] = VOTERS; holders[1] = VOTERS;
        EACH(j) { id[j] = j; apply(j, 1) }
        look()
    }
end:
    do
    :: atomic {
        !is_over;
        if
        :: if
           FOR_ALL(STEPS)
           :: side != 0 -> side = 0
           :: else -> lasting_wait = led != ALL; assert(!lasting_wait)
           fi
        FOR_ALL(FAILURES)
        :: side == 0 && cuts < CUTS -> begin_cut()
        :: entries < ENTRIES && led != 0 ->
            if FOR_ALL(LEADS) fi;
            FOR_ALL(MAY_VOTE)
            select(how : 0 .. 3);
            d_step { commit(writer, next, HAS(how, 0), HAS(how, 1)); writer = 0; next = 0; how = 0 }
        fi;
        d_step { IF(!is_over) look() END }
    }
    od
}
