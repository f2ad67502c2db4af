/*
 * Who serves, with a store. The rules and their numbers are in src/cluster/store/hand_over_policy.rs.
 * Properties: a node serves only while the head is its own; a released head has
 * every acknowledged write; a stranger never has the lease, and never keeps a holder from playing through an outage. Once the faults
 * have ended, the hand-overs end too, only a deploy interrupts a holder that gets players, and the lease is where the players arrive.
 *
 * A node is one process, reaches only the store, and never restarts. Node 0 holds the lease. A write of the head may land after its
 * sender has given up or died, and its reply may be lost. While faults last, any step may be delayed, which covers outages, and a holder
 * may hand over to any owner and resume, any number of times. So safety does not depend on rule 3, which applies after the faults.
 *
 * Assumptions:
 * - Reads and conditional writes of the head are linearizable.
 * - Permits of renewals end before the lease lapses; `store.pml` has the clocks. An acquisition of a held head reports a possible loss.
 * - No node takes the lease of a running holder that knows neither of a successor nor of a refused key: `IS_WARNED`.
 * - Once the faults have ended, players arrive at one node at most, and a holder resumes only if its successor cannot take the head.
 * Left out: the durations of rule 3, requests and notices that overwrite each other, a game that waits for the cluster before it listens,
 * guests, changes of the owner, release 0.6, clusters of several processes, and damaged chains.
 */

#ifndef NODES /* 2 or 3 */
#define NODES 2
#endif
#ifndef WRITES
#define WRITES 1
#endif
#ifndef REVOKES /* how often the bucket begins to refuse a node's key */
#define REVOKES 0
#endif
#ifndef STRANGERS /* the set of nodes of another service */
#define STRANGERS 0
#endif
#ifndef REPEATS /* the set of nodes that are no deploy: their deployment is the holder's */
#define REPEATS 0
#endif
#ifndef HUNG /* the set of nodes whose servers do not listen */
#define HUNG 0
#endif
#ifndef STUCK /* the set of nodes that cannot load the stored copy, and find that out in their first acquisition */
#define STUCK 0
#endif
#ifndef PLAYERS /* 0: there are none; it narrows a large search */
#define PLAYERS 1
#endif
#ifndef DELAYS /* 0: no write is given up and no lease lapses while faults last; it narrows a large search */
#define DELAYS 1
#endif
#ifndef UNWARNED /* 1: the third assumption does not hold */
#define UNWARNED 0
#endif
#ifndef STRICT /* 1: a player who stays connected to the holder is no excuse for a refusal */
#define STRICT 0
#endif
#include "common.h"

#define BLIND_RESUME 1        /* a holder resumes without a write, if it reads its own held head */
#define NO_CONDITION 2        /* it resumes with a write that has no condition */
#define EARLY_RELEASE 3       /* it releases the head before the last write is stored */
#define STAYS_CLOSED 4        /* after it has resumed, a renewal may still release the head */
#define NO_RESUME 5           /* it never resumes */
#define STRANGER_TAKES 6      /* rule 1: a stranger takes a free lease */
#define STRANGER_WAITS 7      /* it announces itself */
#define NO_STANDBY 8          /* rule 2: a former holder never takes the head */
#define HASTY_STANDBY 9       /* a node that asks does not go first */
#define ASKS_EARLY 10         /* rule 3: a node asks before it listens */
#define NO_DEPLOY 11          /* a deploy waits until the holder has no player */
#define ANY_DEPLOY 12         /* every new node counts as a deploy */
#define ONLY_DEPLOY 13        /* a holder without players refuses a new node that is no deploy */
#define ENDLESS_TRIES 14      /* a node asks again although it cannot load the copy */
#define NEEDS_MANY 15         /* one new player is not enough, even if the holder has none */
#define NEEDS_EMPTY 16        /* one connected player keeps the lease from many new ones */
#define HUNG_KEEPS 17         /* a holder that does not listen keeps the lease */
#define NO_NOTICE 18          /* rule 4: a holder promises beside a successor */
#define IGNORES_REFUSAL 19    /* it treats a refused key as an outage */
#define KEEPS_PROMISE 20       /* a refusal does not cut the permit of an earlier promise */
#define FORGETS_REFUSAL 21    /* a later failure of another kind ends the refusal */
#define STAYS_REFUSED 22      /* a renewal does not end it */

/* Roles. */
#define UNBORN 0
#define ASKING 1
#define STANDING_BY 2
#define HOLDING 3
#define CLOSED 4
#define RESUMING 5 /* also after an acquisition: it serves after its next renewal */
#define DEAD 6

/* A write of the head is its kind, plus 4 * its copy. A copy is a number of writes. */
#define RENEWAL 1
#define RELEASE 2
#define TAKE 3

/* How many new players arrive. */
#define NONE 0
#define ONE 1
#define MANY 2

byte holder, copy; /* the head */
bool is_released;
byte role[NODES], state[NODES];
byte sent[NODES];  /* the write that awaits a reply */
byte stray[NODES]; /* a write that it has given up, and that may still land */
byte landed;       /* whose awaited write has landed */
byte current = 1;  /* who knows the head's present version */
byte watched;      /* who has seen that version for 9 s */
byte timely;       /* whose awaited write can still earn a permit */
byte permits = 1;
byte promising;     /* who may serve on its own promise */
byte asker[NODES]; /* for whom it has closed */
byte resumed;
byte served = 1;   /* who has ever served */
byte awaited;      /* who knows of a successor */
byte revoked;      /* whose key the bucket refuses */
byte refused;      /* who has been told so since its last renewal */
byte heeding;      /* who acts on that */
byte acknowledged, writes, revokes;

/* After the faults. */
bool is_calm;
byte target, arrivals; /* where new players arrive, and how many */
byte occupied;         /* who has a player that stays connected */
byte failures[NODES];  /* the hand-overs to it after which the holder has resumed */
byte closings;

bool two_sides, lost_write, wrong_owner, needless_halt, needless_turn, endless_turns, lasting_halt, lasting_refusal;
hidden byte k, put;

#define WAITS(i) (role[i] == ASKING || role[i] == STANDING_BY)
#define SERVES(i) (role[i] == HOLDING && HAS(permits | promising, i))
#define IS_READY (sent[i] == 0 && HAS(current & ~revoked, i))
#define OWNS (IS_READY && holder == i)
#define RUNS(i) (role[i] != UNBORN && role[i] != DEAD)
#define CAN_HOLD(i) (RUNS(i) && !HAS(STRANGERS | STUCK | revoked, i))
#define IS_HEALTHY(i) (CAN_HOLD(i) && !HAS(HUNG, i))
#define ANY(test) (test(0) || test(1) || test(NODES - 1))
#define SET(set) set = set | BIT(i)
#define CLEAR(set) set = set & ~BIT(i)

/* Rule 3, for the holder i and the asker j. */
#define GETS(i, number) (target == i && arrivals >= number)
#define IS_EMPTY(i) (!GETS(i, ONE) && !HAS(occupied, i))
#define IS_NEW(j) (!HAS(served, j) && (!(HAS(STUCK, j) && failures[j] > 0) || FAULT == ENDLESS_TRIES))
#define IS_DEPLOY(j) (!HAS(REPEATS, j) && FAULT != NO_DEPLOY || FAULT == ANY_DEPLOY)
#define ASKS(j) (WAITS(j) && !HAS(STRANGERS | revoked, j) && (!HAS(HUNG, j) || FAULT == ASKS_EARLY) && \
    (!HAS(served, j) || GETS(j, ONE) || HAS(HUNG, holder)))
#define YIELDS(i, j) (IS_NEW(j) && (IS_DEPLOY(j) || IS_EMPTY(i) && FAULT != ONLY_DEPLOY) || \
    GETS(j, ONE) && IS_EMPTY(i) && FAULT != NEEDS_MANY || \
    GETS(j, MANY) && !GETS(i, ONE) && FAULT != NEEDS_EMPTY || \
    HAS(HUNG, i) && FAULT != HUNG_KEEPS)

/* Rules 1 and 2. The others wait only 5 s, so an asker that cannot take the head does not block them. */
#define GOES_FIRST(j) (ASKS(j) && CAN_HOLD(j))
#define MAY_TAKE (WAITS(i) && (CAN_HOLD(i) || FAULT == STRANGER_TAKES) && (role[i] == ASKING || FAULT != NO_STANDBY) && \
    (!is_calm || ASKS(i) || !ANY(GOES_FIRST) || FAULT == HASTY_STANDBY))
#define ANNOUNCES(j) (WAITS(j) && (!HAS(STRANGERS, j) || FAULT == STRANGER_WAITS))

/* Rule 4, and its assumption. A renewal that has landed may end what the holder knows. */
#define MAY_PROMISE (!HAS(heeding, i) && (!HAS(awaited, i) || FAULT == NO_NOTICE))
#define IS_WARNED (role[holder] != HOLDING || HAS((awaited | refused) & ~landed, holder))

/* What must not be left at the end: a healthy node that has a claim to the lease, and does not serve. */
#define IS_EXCUSED (HAS(occupied, holder) && !STRICT)
#define IS_OWED(j) (IS_HEALTHY(j) && !SERVES(j) && (HAS(HUNG, holder) || GETS(j, MANY) || GETS(j, ONE) && !IS_EXCUSED || \
    !HAS(served, j) && (!HAS(REPEATS, j) || !GETS(holder, ONE) && !IS_EXCUSED)))
#define IS_RIVAL(j) (j != i && role[j] != UNBORN && !HAS(STRANGERS, j))

inline send(kind, content) {
    sent[i] = kind + 4 * content;
    IF(kind == RENEWAL) SET(timely) END
}

/* The store accepts `put`. All other writes on their way now fail their condition. */
inline land() {
    IF(put % 4 == TAKE)
        lost_write = is_released && put / 4 < acknowledged;
        assert(!lost_write);
        wrong_owner = HAS(STRANGERS, i);
        assert(!wrong_owner);
        acknowledged = put / 4
    END;
    holder = i; copy = put / 4; is_released = put % 4 == RELEASE;
    current = 0; watched = 0;
    EACH(k) { stray[k] = 0 }
    skip
}

inline give_up() {
    IF(sent[i] != 0 && HAS(current, i)) stray[i] = sent[i] END;
    sent[i] = 0; CLEAR(landed); CLEAR(timely)
}

inline stop_serving(next) {
    role[i] = next; CLEAR(permits); CLEAR(promising); CLEAR(timely); CLEAR(occupied)
}

inline drop_state(next) {
    stop_serving(next); state[i] = 0; asker[i] = 0; CLEAR(awaited)
}

proctype node(byte i) {
end:
    do
    :: d_step { role[i] == UNBORN && role[i - 1] != UNBORN -> role[i] = ASKING }
    :: d_step { !is_calm && RUNS(i) && crashes < CRASHES ->
        crashes++; give_up(); drop_state(DEAD); CLEAR(current); CLEAR(watched) }
    :: d_step { SERVES(i) && holder != i -> two_sides = true; assert(!two_sides) }
    :: d_step { SERVES(i) && !is_calm && writes < WRITES -> writes++; state[i]++; acknowledged = state[i] }

    /* Promises, or learns why it must not. */
    :: d_step { !is_calm && role[i] == HOLDING && MAY_PROMISE -> SET(promising) }
    :: d_step { role[i] == HOLDING && !MAY_PROMISE && !HAS(refused, i) && !ANY(IS_RIVAL) -> needless_halt = true; assert(!needless_halt) }
    :: d_step { role[i] == HOLDING && !HAS(awaited | revoked, i) && ANY(ANNOUNCES) -> SET(awaited); CLEAR(promising) }
    :: d_step { role[i] == HOLDING && sent[i] == 0 && HAS(revoked & ~refused, i) ->
        SET(refused);
        IF(FAULT != IGNORES_REFUSAL) SET(heeding) END;
        IF(FAULT != KEEPS_PROMISE) CLEAR(promising) END }
    :: d_step { FAULT == FORGETS_REFUSAL && !is_calm -> CLEAR(heeding) }

    /* The bucket refuses its key, for a while or for good. */
    :: d_step { !is_calm && RUNS(i) && revokes < REVOKES -> revokes++; SET(revoked) }
    :: d_step { !is_calm && HAS(revoked, i) -> CLEAR(revoked) }

    /* Reads the head. That shows a taker that it has won, and a holder that it has to stand by. */
    :: d_step { RUNS(i) && sent[i] == 0 && !HAS(current | revoked, i) ->
        SET(current);
        if
        :: holder == i && WAITS(i) -> role[i] = RESUMING; state[i] = copy
        :: holder != i && !WAITS(i) -> drop_state(STANDING_BY)
        :: else -> skip
        fi }

    /* Renews, releases, resumes, or takes. */
    :: d_step { OWNS && (role[i] == RESUMING || role[i] == HOLDING && (!is_calm || !HAS(permits, i))) -> send(RENEWAL, state[i]) }
    :: d_step { OWNS && !is_released && (role[i] == CLOSED || role[i] == HOLDING && HAS(resumed, i)) ->
        put = (FAULT == EARLY_RELEASE -> copy : state[i]); send(RELEASE, put) }
    :: d_step { role[i] == CLOSED && sent[i] == 0 && (!is_calm || !CAN_HOLD(asker[i])) && FAULT != NO_RESUME ->
        role[i] = RESUMING;
        IF(FAULT == BLIND_RESUME && OWNS && !is_released) role[i] = HOLDING; SET(permits) END;
        IF(FAULT == STAYS_CLOSED) SET(resumed) END;
        IF(is_calm) failures[asker[i]]++ END;
        asker[i] = 0 }
    :: d_step { IS_READY && MAY_TAKE && (is_released || HAS(watched, i) && (IS_WARNED || UNWARNED)) -> send(TAKE, copy) }

    /* The store handles a write. */
    :: d_step { sent[i] != 0 && !HAS(landed, i) ->
        if
        :: HAS(current, i) || FAULT == NO_CONDITION && role[i] == RESUMING -> put = sent[i]; land(); SET(landed)
        :: else -> give_up()
        fi }
    :: d_step { stray[i] != 0 -> put = stray[i]; land() }

    /* The reply arrives, or the node stops waiting for it. A taker repeats its write instead. */
    :: d_step { HAS(landed, i) ->
        IF(HAS(timely, i)) role[i] = HOLDING; SET(permits); SET(served) END;
        IF(sent[i] % 4 == RENEWAL)
            CLEAR(refused);
            IF(FAULT != STAYS_REFUSED) CLEAR(heeding) END;
            IF(!ANY(ANNOUNCES)) CLEAR(awaited) END
        END;
        give_up() }
    :: d_step { DELAYS && !is_calm && sent[i] != 0 && sent[i] % 4 != TAKE -> give_up() }
    od
}

inline close() {
    asker[i] = j; SET(awaited); stop_serving(CLOSED)
}

/* Holder `i` sees the request of node `j`, which may have died since. It closes its sockets and stops serving. */
proctype request(byte i; byte j) {
end:
    do
    :: d_step { SERVES(i) && !is_calm && IS_RIVAL(j) -> close() }
    :: d_step { SERVES(i) && is_calm && !HAS(revoked, i) && ASKS(j) && YIELDS(i, j) ->
        close();
        needless_turn = GETS(i, ONE) && HAS(served | REPEATS | HUNG, j);
        assert(!needless_turn);
        closings++;
        endless_turns = closings > 2 * NODES;
        assert(!endless_turns) }
    od
}

init {
    byte a, b;
    atomic {
        role[0] = HOLDING;
        EACH(a) {
            run node(a);
            EACH(b) { IF(a != b) run request(a, b) END }
        }
    }
    do
    /* 9 s pass. Without faults, a holder that can renew does so in time. */
    :: d_step { (is_calm -> !CAN_HOLD(holder) && (current & ~watched) != 0 : DELAYS) -> permits = 0; timely = 0; watched = current }
    /* The faults end, and the platform settles where players go. */
    :: atomic { !is_calm ->
        is_calm = true; watched = 0;
        if
        :: PLAYERS && SERVES(holder) -> occupied = BIT(holder)
        :: skip
        fi;
        select(target : 0 .. NODES - 1);
        if
        :: PLAYERS && IS_HEALTHY(target) -> select(arrivals : ONE .. MANY)
        :: target = 0; arrivals = NONE
        fi }
    :: timeout ->
        d_step {
            lasting_halt = ANY(CAN_HOLD) && !SERVES(holder);
            assert(!lasting_halt);
            lasting_refusal = ANY(IS_OWED);
            assert(!lasting_refusal)
        }
        break
    od
}
