/*
 * Founding: src/node/fleet/bootstrap.rs and src/cluster/recovery/formation.rs.
 * Property: no node founds a cluster beside one that it can reach.
 * No machine has a record, and the seeds are addresses. `restart.pml` has the machines that remember a cluster.
 *
 * Sets of nodes are bit masks. Gossip may lag without limit, except for these assumptions:
 * - The first gossip of a seed names all nodes that it knows.
 * - When a seed has run for 2 s, every node that reaches it has called, and it has told those callers of each other.
 * - A time-out of 5 s or more ends only for a node that is down or across a cut. By then gossip has spread on each side.
 * - A cut counts until gossip has crossed it again.
 * Any node may try to found, so the order among founders is left out: it lapses after 15 s.
 */

#ifndef NODES
#define NODES 3
#endif
#ifndef SEEDS
#define SEEDS 1
#endif
#ifndef EXPECT /* bootstrap_expect; 0 with a URL */
#define EXPECT 0
#endif
#ifndef SLOW /* first dials between these nodes and the others take all the time that they may; it narrows a large search */
#define SLOW 0
#endif
#include "common.h"

#define OLD_RULE 1      /* release 0.2.0: the lowest id of EXPECT waiting nodes asks only those */
#define NO_CALLERS 2    /* rule 1: a new node does not wait for callers */
#define NO_SEEDS 3      /* rule 2: seeds are not waited for */
#define YOUNG_SEED 4    /* rule 2: a seed counts as soon as it answers */
#define FORGETS 5       /* rule 1: a member that was seen lately does not count */
#define UNSEEDED 6      /* rule 2: a node founds though it reaches no seed */
#define PROMISES_TWO 7  /* rule 3: a node promises a second founder */
#define MEMBER_AGREES 8 /* rule 3: a member promises */

byte up, aged, members;
byte saw;            /* who has seen a member within 5 s */
byte founding;       /* who gathers promises */
byte knows[NODES];   /* by gossip */
byte silent[NODES];  /* the seeds that have timed out */
byte promise[NODES]; /* the founder, plus 1 */
byte unasked[NODES], needed[NODES];

/* A call was lost before anybody had seen a member, or nodes with a count had no seed. Then `healing.pml` applies. */
bool is_excused;

bool second_cluster;
hidden byte j, k, set, round;

inline meet(a, b) {
    knows[a] = knows[a] | BIT(b);
    knows[b] = knows[b] | BIT(a);
    silent[a] = silent[a] & ~BIT(b);
    silent[b] = silent[b] & ~BIT(a)
}

inline tell(from, to) {
    knows[to] = knows[to] | knows[from];
    silent[to] = silent[to] & ~knows[from]
}

/* All dials and all gossip arrive. */
inline spread() {
    for (round : 1 .. 2) {
        EACH(j) {
            EACH(k) {
                IF(HAS(up, j) && HAS(NEAR(j) & up, k) && (HAS(SEEDS, k) || (knows[j] & knows[k] & NEAR(j)) != 0))
                    meet(j, k)
                END
            }
        }
    }
    EACH(j) {
        IF((knows[j] & NEAR(j) & members) != 0) saw = saw | BIT(j) END
    }
    skip
}

inline end_round(i) {
    founding = founding & ~BIT(i);
    unasked[i] = 0;
    needed[i] = 0
}

inline withdraw(i) {
    EACH(j) {
        IF(promise[j] == i + 1 && HAS(NEAR(i), j)) promise[j] = 0 END
    }
    end_round(i)
}

#define OTHERS(i) (knows[i] & ~BIT(i))
/* Seeds that answer count once one of them has run for 2 s. The code waits at least as long. */
#define ANSWERED(i) (FAULT == YOUNG_SEED || (OTHERS(i) & SEEDS & aged) != 0 -> knows[i] : BIT(i))
#define IS_SETTLED(i) ((HAS(aged, i) || FAULT == NO_CALLERS) \
    && ((SEEDS & ~(ANSWERED(i) | silent[i])) == 0 || FAULT == NO_SEEDS) \
    && (EXPECT > 0 || (SEEDS & knows[i]) != 0 || FAULT == UNSEEDED))
#define HAS_COUNT(i) (EXPECT == 0 || COUNT(knows[i]) >= EXPECT && (knows[i] & (BIT(i) - 1)) == 0)
#define MAY_FOUND(i) (HAS(up & ~members & ~founding, i) && promise[i] == 0 && HAS_COUNT(i) \
    && (!HAS(saw, i) || FAULT == FORGETS) && (IS_SETTLED(i) || FAULT == OLD_RULE))

proctype node(byte i) {
end:
    do
    :: d_step { !HAS(up, i) -> up = up | BIT(i); knows[i] = BIT(i) }
    :: d_step { HAS(up & ~aged, i) && FAULT != OLD_RULE ->
        aged = aged | BIT(i);
        set = (HAS(SEEDS, i) -> up & NEAR(i) : 0);
        EACH(j) {
            EACH(k) {
                IF(HAS(set, j) && HAS(set, k)) meet(j, k) END
            }
        }
        skip
    }
    :: d_step { HAS(up & ~saw & ~founding, i) && (knows[i] & NEAR(i) & members) != 0 -> saw = saw | BIT(i) }
    /* It joins. */
    :: d_step { HAS(saw & ~members & ~founding, i) && (knows[i] & NEAR(i) & members) != 0 ->
        members = members | BIT(i);
        promise[i] = 0
    }
    :: d_step { MAY_FOUND(i) ->
        EACH(j) {
            IF(HAS(knows[i], j) && COUNT(needed[i]) < EXPECT) needed[i] = needed[i] | BIT(j) END
        }
        unasked[i] = (FAULT == OLD_RULE -> needed[i] & ~BIT(i) : OTHERS(i));
        founding = founding | BIT(i);
        promise[i] = i + 1;
        IF(EXPECT > 0 && (SEEDS & knows[i]) == 0 && FAULT != OLD_RULE) is_excused = true END
    }
    :: d_step { HAS(founding, i) && unasked[i] == 0 ->
        second_cluster = !is_excused && (HAS(saw, i) -> members : members & NEAR(i)) != 0;
        assert(!second_cluster);
        members = members | BIT(i);
        promise[i] = 0;
        end_round(i)
    }
    /* It crashes. The next process at its address is a new node. */
    :: d_step { HAS(up, i) && crashes < CRASHES ->
        crashes++;
        up = up & ~BIT(i); aged = aged & ~BIT(i); members = members & ~BIT(i); saw = saw & ~BIT(i);
        knows[i] = 0; silent[i] = 0; promise[i] = 0;
        end_round(i);
        EACH(j) {
            knows[j] = knows[j] & ~BIT(i);
            IF(promise[j] == i + 1) promise[j] = NODES + 1 END;
            IF(HAS(unasked[j] & needed[j], i)) set = j; EACH(k) { IF(promise[k] == set + 1) promise[k] = 0 END }; end_round(j) END;
            IF(HAS(unasked[j], i)) unasked[j] = unasked[j] & ~BIT(i); is_excused = is_excused || !HAS(saw, j) END
        }
        skip
    }
    od
}

/* What node `a` sends to node `b`. */
proctype link(byte a; byte b) {
end:
    do
    :: d_step { HAS(up, a) && HAS(up & NEAR(a) & SEEDS & ~knows[a], b) && HAS(SLOW, a) == HAS(SLOW, b) -> meet(a, b); tell(b, a) }
    :: d_step { HAS(up, a) && HAS(knows[a] & NEAR(a), b) && (knows[a] & ~knows[b]) != 0 -> tell(a, b) }
    :: d_step { HAS(unasked[a], b) ->
        unasked[a] = unasked[a] & ~BIT(b);
        if
        :: !HAS(NEAR(a), b) && HAS(needed[a], b) -> withdraw(a)
        :: !HAS(NEAR(a), b) && !HAS(needed[a], b) -> is_excused = is_excused || !HAS(saw, a)
        :: else ->
            if
            :: HAS(members, b) && FAULT != MEMBER_AGREES || promise[b] != 0 && FAULT != PROMISES_TWO -> withdraw(a)
            :: else -> promise[b] = a + 1
            fi
        fi
    }
    od
}

init {
    byte a, b;
    atomic {
        EACH(a) {
            run node(a);
            EACH(b) {
                IF(a != b) run link(a, b) END
            }
        }
    }
end:
    do
    :: atomic { side == 0 && cuts < CUTS -> begin_cut() }
    :: d_step { side != 0 && founding == 0 -> side = 0; spread() }
    /* The time-outs of 5 s and 10 s end. */
    :: d_step { founding == 0 && FAULT != OLD_RULE ->
        aged = up;
        saw = 0;
        EACH(j) {
            knows[j] = knows[j] & NEAR(j);
            silent[j] = (HAS(up, j) -> SEEDS & ~(up & NEAR(j)) : 0);
            promise[j] = 0
        }
        spread()
    }
    od
}
