/*
 * Recovery by proof, branches and yielding: src/consensus/survival/{arbiter,recovery,reform,split,formation}.rs.
 *
 * Properties:
 * - No formation acknowledges writes once a later one of its branch has been formed.
 * - Nodes that have a leader never yield in both directions between two formations.
 * - When the cut has ended and nothing more can happen, all living nodes are in one cluster that serves. By then each death is
 *   proven, or with CONTINUE none needs to be.
 *
 * Raft is taken for granted: a formation serves where a majority of its committed voters is together, and changes its members in one
 * step. Gossip and probes show a node all that is on its side of the cut. Assumptions about time:
 * - A node that has missed a change of members has been apart for more than 5 s when it gets the proof.
 * - A promise to follow holds until its taker has formed the cluster anew.
 * - Nothing happens between a leader's answer to `Return` and the yield.
 * All other waits may end at any moment.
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
#define FORMATIONS 8
#include "common.h"

#define FALSE_PROOF 1    /* a node across a cut counts as dead */
#define IGNORES_SILENT 2 /* survivors do not wait for a member that is silent */
#define IGNORES_APART 3  /* survivors that were apart stay on the branch */
#define NO_BRANCH 4      /* survivors without proof stay on the branch */
#define PROMISED_AWAY 5  /* a survivor whose promise has lapsed stays on the branch */
#define BOTH_YIELD 6     /* a node with a leader yields to a lower rank too */
#define NONE_YIELDS 7    /* a node with a leader never yields */
#define HALTED_STAYS 8   /* a node without a leader does not yield to a lower rank */
#define NO_RETURN 9      /* a node never comes back to a formation that it has left */
#define IGNORES_PIN 10   /* a pinned cluster is yielded to by rank alone */
#define AWAITS_LEAVER 11 /* a member that has left for another formation is waited for */

/* Formations, in the order in which they were formed. 0 is none. A branch is named after its first formation. */
byte formations;
byte lineage[FORMATIONS], depth[FORMATIONS], branch[FORMATIONS], epoch[FORMATIONS], founder[FORMATIONS];
byte voters[FORMATIONS], sessions[FORMATIONS], changes[FORMATIONS];

byte up, dead, proven;
byte formation[NODES], left[NODES];
byte formed; /* who has a state of its formation */
byte own_voters[NODES], own_sessions[NODES], own_changes[NODES];
byte apart;
byte promise[NODES]; /* the formation that it has promised to follow */
byte promised_away;  /* who has done so since it last had a leader */

/* For the properties. */
byte yielded_to[FORMATIONS];
bool two_of_a_branch, mutual_yield, lasting_split, out_of_formations;

/* What follows from the above; see `look`. */
byte served[FORMATIONS]; /* the side on which it has a quorum */
byte led;
byte seek[NODES], seek_for[NODES], mend[NODES], asked[NODES], goal[FORMATIONS];
mtype = { FOUND, JOIN, FOLLOW, YIELD, SUCCEED, BRANCH };

hidden byte j, k, f, set, near, seen, gone, known, here, best;
hidden byte is_pinned, is_open, is_strange, is_silent;
hidden byte members[FORMATIONS];

#define EACH_FORMATION(f) for (f : 1 .. formations)
#define SUCCEEDS(f, g) (branch[f] == branch[g] && epoch[f] > epoch[g])
#define RANK(f) (((((8 - lineage[f]) * 8 + 7 - depth[f]) * 8 + branch[f]) * 8 + epoch[f]) * 8 + (f))
#define IS_CURRENT(i) HAS(own_sessions[i], i)
#define CLAIM(i) ((IS_CURRENT(i) -> 1024 : 0) + own_changes[i] * 8 + 7 - (i))
#define IS_PINNED(i, f) ((DURABLE & (members[f] & NEAR(i) | own_voters[i])) != 0)
#define MAY_RETURN(i, f) (HAS(served[f], i) && !HAS(voters[f] | sessions[f], i))

/* `split::meet` for a node with a state. */
inline meet(i) {
    EACH_FORMATION(f) {
        IF(HAS(seen & ~left[i], f) && SUCCEEDS(f, formation[i]) && !HAS(led, i)) seek[i] = FOLLOW; seek_for[i] = f END
    }
    EACH_FORMATION(f) {
        is_pinned = (DURABLE & members[f] & (near | voters[f])) != 0 && FAULT != IGNORES_PIN;
        IF(seek[i] == 0 && HAS(seen, f) && f != formation[i] && !SUCCEEDS(formation[i], f) && !IS_PINNED(i, formation[i]) &&
                MAY_RETURN(i, f) && (FAULT != NO_RETURN || !HAS(left[i], f)) &&
                (is_pinned || RANK(f) > RANK(formation[i]) -> !HAS(led, i) || FAULT != NONE_YIELDS :
                    (HAS(led, i) -> FAULT == BOTH_YIELD : FAULT != HALTED_STAYS)))
            seek[i] = YIELD;
            seek_for[i] = f
        END
    }
}

/* `split::meet` and `formation::step` for a node without one. `founding.pml` has the rules for founding. */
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

/* `arbiter::decide` for a node without a leader. */
inline decide(i) {
    known = own_voters[i] | own_sessions[i];
    gone = proven | (FAULT == FALSE_PROOF -> ALL & ~near : 0);
    here = 0;
    set = 0;
    best = i;
    is_open = false;
    EACH(j) {
        IF(HAS(up & near, j))
            IF(!HAS(members[formation[i]], j) && HAS(left[j], formation[i]) && FAULT != AWAITS_LEAVER) set = set | BIT(j) END;
            IF(formation[j] == formation[i] && HAS((known | formed) & ~set, j)) here = here | BIT(j) END;
            IF(HAS(here & formed, j) && CLAIM(j) > CLAIM(best)) best = j END;
            /* Another cluster serves, or a survivor has promised already. */
            is_open = is_open || HAS(led, j) && !IS_PINNED(i, formation[i]) || HAS(here, j) && promise[j] != 0
        END
    }
    IF(!is_open && best == i && !IS_MAJORITY(here, own_voters[i]))
        is_strange = !IS_CURRENT(i) || (set & known) != 0 || HAS(promised_away, i) && FAULT != PROMISED_AWAY ||
            HAS(apart, i) && IS_MAJORITY(gone, own_voters[i]) && FAULT != IGNORES_APART;
        gone = gone | set;
        is_open = IS_MAJORITY(~gone, own_voters[i]);
        is_silent = (own_voters[i] & ~gone & ~(here & formed) | known & ~gone & ~here) != 0 && FAULT != IGNORES_SILENT;
        if
        :: (is_open || is_silent || is_strange) && IS_PINNED(i, formation[i]) -> skip
        :: else ->
            if
            :: is_open || is_silent -> mend[i] = (CONTINUE -> (FAULT == NO_BRANCH -> SUCCEED : BRANCH) : 0)
            :: else -> mend[i] = (is_strange -> BRANCH : SUCCEED)
            fi
        fi;
        asked[i] = (mend[i] == 0 -> 0 : here & ~BIT(i))
    END
}

/* Works out who serves, and what each node would do now. */
inline look() {
    led = 0;
    EACH_FORMATION(f) {
        members[f] = 0;
        set = 0;
        EACH(j) {
            IF(HAS(formed, j) && formation[j] == f)
                members[f] = members[f] | BIT(j);
                IF(promise[j] == 0) set = set | BIT(j) END
            END
        }
        served[f] = (IS_MAJORITY(set & side, voters[f]) -> side : (IS_MAJORITY(set & ~side, voters[f]) -> ALL & ~side : 0));
        goal[f] = members[f] & served[f];
        led = led | goal[f];
        for (k : f + 1 .. formations) { two_of_a_branch = two_of_a_branch || served[f] != 0 && branch[k] == branch[f] }
        /* What nobody can learn any more makes no state of its own. */
        IF(members[f] == 0) voters[f] = 0; sessions[f] = 0; changes[f] = 0 END
    }
    assert(!two_of_a_branch);
    EACH(k) {
        seek[k] = 0; seek_for[k] = 0; mend[k] = 0; asked[k] = 0;
        near = NEAR(k);
        seen = 0;
        EACH_FORMATION(f) {
            IF((members[f] & near) != 0) seen = seen | BIT(f) END
        }
        IF(HAS(led, k))
            f = formation[k];
            own_voters[k] = voters[f]; own_sessions[k] = sessions[f]; own_changes[k] = changes[f];
            apart = apart & ~BIT(k); promised_away = promised_away & ~BIT(k)
        END;
        IF(HAS(formed, k)) meet(k); skip END;
        IF(HAS(up & ~formed, k) && !HAS(seen, formation[k])) find(k) END;
        IF(HAS(formed & ~led, k)) decide(k) END
    }
    skip
}

inline forget(i) {
    IF(HAS(formed, i)) left[i] = left[i] | BIT(formation[i]) END;
    formed = formed & ~BIT(i); apart = apart & ~BIT(i); promised_away = promised_away & ~BIT(i);
    own_voters[i] = 0; own_sessions[i] = 0; own_changes[i] = 0; promise[i] = 0
}

/* Node i votes alone in a new formation. */
inline form(i, how) {
    out_of_formations = formations + 1 == FORMATIONS;
    assert(!out_of_formations);
    formations++;
    f = formation[i];
    lineage[formations] = (how == FOUND -> formations : lineage[f]);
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
        IF(HAS(goal[g], j) && COUNT(voters[g]) < VOTES) voters[g] = voters[g] | BIT(j) END;
        IF(HAS(formed & ~goal[g], j) && formation[j] == g) apart = apart | BIT(j) END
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
    :: d_step { mend[i] != 0 -> reform(i) } \
    :: d_step { promise[i] != 0 && HAS(formed & NEAR(i), founder[promise[i]]) -> follow(i) } \
    :: d_step { promise[i] != 0 -> promise[i] = 0 } \
    SNAPSHOT(i, 0) SNAPSHOT(i, 1) SNAPSHOT(i, 2) SNAPSHOT(i, 3) \
    :: d_step { HAS(led, i) && (goal[formation[i]] & (BIT(i) - 1)) == 0 && IS_UNMANAGED(formation[i]) -> manage(formation[i]) } \
    :: d_step { HAS(dead & ~proven, i) && !CONTINUE -> proven = proven | BIT(i) }

/* Node i takes the state of a member, from an index at which it is none itself if it returns. */
#define SNAPSHOT(i, from) \
    :: d_step { HAS(up & ~formed, i) && HAS(formed & NEAR(i), from) && formation[from] == formation[i] \
            && !(HAS(left[i], formation[i]) && HAS(own_voters[from] | own_sessions[from], i)) -> install(i, from) }

inline install(i, from) {
    formed = formed | BIT(i);
    own_voters[i] = own_voters[from]; own_sessions[i] = own_sessions[from]; own_changes[i] = own_changes[from];
    apart = apart | BIT(i);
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

inline reform(i) {
    form(i, mend[i]);
    founder[formations] = i;
    EACH(j) {
        IF(HAS(asked[i], j)) promise[j] = formations END
    }
    promised_away = promised_away | asked[i]
}

/* It hears `Reformed`. */
inline follow(i) {
    f = promise[i];
    IF(!HAS(left[i], f)) forget(i); formation[i] = f END;
    promise[i] = 0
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
