/*
 * Branches and yielding: src/cluster/recovery/{machine/decision,machine/moves.rs,formation.rs} and src/raft/replica/history.rs.
 *
 * Properties:
 * - Nodes that have a leader never yield in both directions between two formations.
 * - When the cut has ended and nothing more can happen, all living nodes are in one cluster that serves.
 *
 * Raft is taken for granted: a formation serves where a majority of its committed voters is together, and changes its members in one
 * step. So is the result of `restart.pml`: survivors stay on a branch only if it cannot go on elsewhere.
 * Gossip and probes show a node all that is on its side of the cut, and the machine of a dead node answers for it.
 * Nothing happens between a leader's answer to `Return` and the yield. All other waits may end at any moment.
 */

#define NODES 4
#ifndef VOTES /* how many nodes vote at most */
#define VOTES 3
#endif
#ifndef FORMED /* the nodes that are one cluster at the start */
#define FORMED 7
#endif
#ifndef STARTS /* the nodes that may start */
#define STARTS 15
#endif
#ifndef CONTINUE /* lost_majority = continue */
#define CONTINUE 0
#endif
#ifndef DURABLE /* the nodes with a data folder; they do not crash */
#define DURABLE 0
#endif
#ifndef UNSURE /* the nodes with a silent seed; what they bootstrap stays provisional */
#define UNSURE 0
#endif
#define FORMATIONS 8
#include "common.h"

#define BOTH_YIELD 1    /* a node with a leader yields to a lower rank too */
#define NONE_YIELDS 2   /* a node with a leader never yields */
#define HALTED_STAYS 3  /* a node without a leader does not yield to a lower rank */
#define NO_RETURN 4     /* a node never comes back to a formation that it has left */
#define IGNORES_PIN 5   /* a pinned cluster is yielded to by rank alone */
#define AWAITS_LEAVER 6 /* a member that has left for another formation is waited for */
#define ALWAYS_PINS 7   /* a data folder pins a provisional cluster too */

/* Formations, in the order in which they were formed. 0 is none. A branch is named after its first formation. */
byte formations;
byte lineage[FORMATIONS], depth[FORMATIONS], branch[FORMATIONS], epoch[FORMATIONS];
byte provisional; /* a set of lineages */
byte voters[FORMATIONS], sessions[FORMATIONS], changes[FORMATIONS];

byte up, dead;
byte formation[NODES], left[NODES];
byte formed; /* who has a state of its formation */
byte own_voters[NODES], own_sessions[NODES], own_changes[NODES];

/* For the properties. */
byte yielded_to[FORMATIONS];
bool mutual_yield, lasting_split, out_of_formations;

/* What follows from the above; see `look`. */
byte served[FORMATIONS]; /* the side on which it has a quorum */
byte led;
byte seek[NODES], seek_for[NODES], mend[NODES], goal[FORMATIONS];
mtype = { FOUND, JOIN, FOLLOW, YIELD, SUCCEED, BRANCH };

hidden byte j, k, f, set, near, seen, here, best;
hidden byte is_pinned, is_open, is_silent, is_over;
hidden byte members[FORMATIONS];

#define EACH_FORMATION(f) for (f : 1 .. formations)
#define SUCCEEDS(f, g) (branch[f] == branch[g] && epoch[f] > epoch[g])
#define IS_PROVISIONAL(f) HAS(provisional, lineage[f])
#define RANK(f) ((((((IS_PROVISIONAL(f) -> 8 : 16) - lineage[f]) * 8 + 7 - depth[f]) * 8 + branch[f]) * 8 + epoch[f]) * 8 + (f))
#define IS_CURRENT(i) HAS(own_sessions[i], i)
#define CLAIM(i) (own_changes[i] * 16 + (IS_CURRENT(i) -> 8 : 0) + 7 - (i))
#define PINS(nodes, f) ((DURABLE & (nodes)) != 0 && (!IS_PROVISIONAL(f) || FAULT == ALWAYS_PINS))
#define IS_PINNED(i, f) PINS(members[f] & NEAR(i) | own_voters[i], f)
/* Whether f has to yield to the copy of node i, even if that node has no leader. */
#define BEATS(i, f) (lineage[f] != lineage[formation[i]] && RANK(formation[i]) > RANK(f) && !PINS(members[f], f))
#define MAY_RETURN(i, f) (HAS(served[f], i) && !HAS(voters[f] | sessions[f], i))

/* Where a node with a state goes. */
inline meet(i) {
    EACH_FORMATION(f) {
        IF(HAS(seen & ~left[i], f) && SUCCEEDS(f, formation[i]) && !HAS(led, i)) seek[i] = FOLLOW; seek_for[i] = f END
    }
    EACH_FORMATION(f) {
        is_pinned = PINS(members[f] & (near | voters[f]), f) && FAULT != IGNORES_PIN;
        IF(seek[i] == 0 && HAS(seen, f) && f != formation[i] && !SUCCEEDS(formation[i], f) && !IS_PINNED(i, formation[i]) &&
                MAY_RETURN(i, f) && (FAULT != NO_RETURN || !HAS(left[i], f)) &&
                (is_pinned || RANK(f) > RANK(formation[i]) -> !HAS(led, i) || FAULT != NONE_YIELDS :
                    (HAS(led, i) -> FAULT == BOTH_YIELD : !BEATS(i, f) && FAULT != HALTED_STAYS)))
            seek[i] = YIELD;
            seek_for[i] = f
        END
    }
}

/* The same for a node without one. `founding.pml` has the rules for founding. */
inline find(i) {
    IF(seen == 0) seek[i] = FOUND END;
    EACH_FORMATION(f) {
        IF(HAS(seen & ~left[i], f) && !SUCCEEDS(formation[i], f) && (seek[i] == 0 || RANK(f) > RANK(seek_for[i])))
            seek[i] = JOIN;
            seek_for[i] = f
        END
    }
    EACH_FORMATION(f) {
        IF(seek[i] == 0 && HAS(seen & left[i], f) && MAY_RETURN(i, f) && FAULT != NO_RETURN) seek[i] = YIELD; seek_for[i] = f END
    }
    skip
}

/* Whether a node without a leader continues from its copy. */
inline decide(i) {
    f = formation[i];
    here = 0;
    best = i;
    is_open = false;
    EACH(j) {
        IF(HAS(up & near, j))
            IF(formation[j] == f && (HAS(formed, j) || !HAS(left[j], f))) here = here | BIT(j) END;
            IF(HAS(here & formed, j) && CLAIM(j) > CLAIM(best)) best = j END;
            /* It joins another cluster instead. */
            is_open = is_open || HAS(led, j) && !IS_PINNED(i, f) && !BEATS(i, formation[j])
        END
    }
    IF(!is_open && best == i && !IS_MAJORITY(here, own_voters[i]))
        is_silent = (own_voters[i] & ~(FAULT == AWAITS_LEAVER -> near & (here | dead) : near)) != 0;
        is_over = own_changes[i] == changes[f] && !IS_MAJORITY(~here, voters[f]);
        for (j : f + 1 .. formations) { is_over = is_over && branch[j] != branch[f] }
        mend[i] = (is_over && !is_silent -> SUCCEED : (IS_PINNED(i, f) || is_silent && !CONTINUE -> 0 : BRANCH))
    END
}

/* Works out who serves, and what each node would do now. */
inline look() {
    led = 0;
    EACH_FORMATION(f) {
        set = 0;
        EACH(j) {
            IF(HAS(formed, j) && formation[j] == f) set = set | BIT(j) END
        }
        members[f] = set;
        served[f] = (IS_MAJORITY(set & side, voters[f]) -> side : (IS_MAJORITY(set & ~side, voters[f]) -> ALL & ~side : 0));
        goal[f] = members[f] & served[f];
        led = led | goal[f];
        /* What nobody can learn any more makes no state of its own. */
        IF(members[f] == 0) voters[f] = 0; sessions[f] = 0; changes[f] = 0 END
    }
    EACH(k) {
        seek[k] = 0; seek_for[k] = 0; mend[k] = 0;
        near = NEAR(k);
        seen = 0;
        EACH_FORMATION(f) {
            IF((members[f] & near) != 0) seen = seen | BIT(f) END
        }
        IF(HAS(led, k))
            f = formation[k];
            own_voters[k] = voters[f]; own_sessions[k] = sessions[f]; own_changes[k] = changes[f]
        END;
        IF(HAS(formed, k)) meet(k); skip END;
        IF(HAS(up & ~formed, k) && !HAS(seen, formation[k])) find(k) END;
        IF(HAS(formed & ~led, k)) decide(k) END
    }
    skip
}

inline forget(i) {
    IF(HAS(formed, i)) left[i] = left[i] | BIT(formation[i]) END;
    formed = formed & ~BIT(i);
    own_voters[i] = 0; own_sessions[i] = 0; own_changes[i] = 0
}

/* Node i votes alone in a new formation. */
inline form(i, how) {
    out_of_formations = formations + 1 == FORMATIONS;
    assert(!out_of_formations);
    formations++;
    f = formation[i];
    lineage[formations] = (how == FOUND -> formations : lineage[f]);
    IF(how == FOUND && HAS(UNSURE, i)) provisional = provisional | BIT(formations) END;
    branch[formations] = (how == SUCCEED -> branch[f] : formations);
    depth[formations] = (how == FOUND -> 0 : depth[f] + (how == BRANCH -> 1 : 0));
    epoch[formations] = (how == FOUND -> 1 : epoch[f] + 1);
    voters[formations] = BIT(i);
    sessions[formations] = own_sessions[i] | BIT(i);
    forget(i);
    formation[i] = formations;
    formed = formed | BIT(i)
}

/* The leader gives sessions to those that it reaches, and votes to some of them. */
inline manage(g) {
    sessions[g] = goal[g];
    voters[g] = voters[g] & goal[g];
    EACH(j) {
        IF(HAS(goal[g], j) && COUNT(voters[g]) < VOTES) voters[g] = voters[g] | BIT(j) END
    }
    changes[g]++
}

/* Who may yield depends on whom a node reaches, and on where the data folders are. */
inline forget_yields() {
    EACH_FORMATION(f) { yielded_to[f] = 0 }
    skip
}

#define IS_UNMANAGED(g) (sessions[g] != goal[g] || (voters[g] & ~goal[g]) != 0 || voters[g] != goal[g] && COUNT(voters[g]) < VOTES)

/* The steps of node i. Each ends in `look`. */
#define STEPS(i) \
    :: d_step { HAS(STARTS & ~up & ~dead, i) -> up = up | BIT(i) } \
    :: d_step { seek[i] == FOUND -> form(i, FOUND) } \
    :: d_step { seek[i] == JOIN || seek[i] == FOLLOW -> forget(i); formation[i] = seek_for[i] } \
    :: d_step { seek[i] == YIELD -> yield(i) } \
    :: d_step { mend[i] != 0 -> form(i, mend[i]) } \
    SNAPSHOT(i, 0) SNAPSHOT(i, 1) SNAPSHOT(i, 2) SNAPSHOT(i, 3) \
    :: d_step { HAS(led, i) && (goal[formation[i]] & (BIT(i) - 1)) == 0 && IS_UNMANAGED(formation[i]) -> manage(formation[i]) }

/* Node i takes the state of a member, from an index at which it is none itself if it returns. */
#define SNAPSHOT(i, from) \
    :: d_step { HAS(up & ~formed, i) && HAS(formed & NEAR(i), from) && formation[from] == formation[i] \
            && !(HAS(left[i], formation[i]) && HAS(own_voters[from] | own_sessions[from], i)) -> install(i, from) }

inline install(i, from) {
    formed = formed | BIT(i);
    own_voters[i] = own_voters[from]; own_sessions[i] = own_sessions[from]; own_changes[i] = own_changes[from];
    IF(HAS(DURABLE, i)) forget_yields() END
}

inline yield(i) {
    IF(HAS(led, i))
        mutual_yield = HAS(yielded_to[seek_for[i]], formation[i]);
        assert(!mutual_yield);
        yielded_to[formation[i]] = yielded_to[formation[i]] | BIT(seek_for[i])
    END;
    left[i] = left[i] | BIT(formation[i]);
    forget(i);
    formation[i] = seek_for[i]
}

init {
    byte n;
    d_step {
        up = FORMED;
        formed = FORMED;
        IF(FORMED != 0)
            formations = 1; lineage[1] = 1; branch[1] = 1; epoch[1] = 1; voters[1] = FORMED & (BIT(VOTES) - 1); sessions[1] = FORMED
        END;
        EACH(j) { formation[j] = HAS(FORMED, j) }
        look()
    }
    do
    :: atomic {
        if
        :: if
           STEPS(0)
           STEPS(1)
           STEPS(2)
           STEPS(3)
           :: side != 0 -> side = 0; forget_yields()
           :: else ->
               lasting_split = led != up;
               EACH_FORMATION(f) { lasting_split = lasting_split || goal[f] != 0 && goal[f] != up }
               assert(!lasting_split)
           fi
        :: side == 0 && cuts < CUTS -> begin_cut(); forget_yields()
        :: crashes < CRASHES ->
            select(n : 0 .. NODES - 1);
            IF(HAS(up & ~DURABLE, n))
                crashes++;
                up = up & ~BIT(n); dead = dead | BIT(n);
                forget(n);
                formation[n] = 0; left[n] = 0
            END;
            n = 0
        fi;
        d_step { look() }
    }
    od
}
