/*
 * A hand-over through the store: docs/internals/hosts.md. Properties: a node serves only while the head is its own; a released head has
 * every acknowledged write; a holder closes its sockets at most once for each other node, which bounds the changes of hands. Once the
 * faults have ended, a node serves, and a successor that starts only then gets the lease.
 *
 * A node is one process of its own deployment, reaches only the store, and never restarts. Node 0 holds the lease. A write of the head
 * may land after its sender has given up or died, and its reply may be lost. While faults last, any step may be delayed, a holder
 * may resume at any time, and a node that stands by may ask for the lease any number of times.
 *
 * Assumptions:
 * - Reads and conditional writes of the head are linearizable.
 * - Permits end before the lease lapses; `store.pml` has the clocks. A take of a held head reports a possible loss.
 * - The first holder has read the notice of its successor, and no notice expires.
 * - Once the faults have ended, a holder resumes only if its successor has died, and nobody asks to have the lease back.
 * Left out: the counter in `head.asking`, players, clusters of several processes, damaged chains, and a second try of one successor.
 */

#ifndef NODES
#define NODES 2
#endif
#ifndef WRITES
#define WRITES 1
#endif
#ifndef ASKS_BACK /* 0: a node that stands by never asks; it narrows a large search */
#define ASKS_BACK 1
#endif
#include "common.h"

#define BLIND_RESUME 1  /* a holder resumes without a write, if it reads its own held head */
#define NO_CONDITION 2  /* it resumes with a write that has no condition */
#define EARLY_RELEASE 3 /* it releases the head before the last write is stored */
#define STAYS_CLOSED 4  /* after it has resumed, a renewal may still release the head */
#define NO_NOTICE 5     /* the successor serves on pledges beside a node that stands by */
#define NO_RESUME 6     /* a holder never resumes */
#define NO_STANDBY 7    /* a former holder never takes the head */
#define HASTY_STANDBY 8 /* it takes a head that was released for another node */
#define ONCE_EVER 9     /* a holder that has handed over refuses every later successor */
#define COUNTS_TAKES 10 /* a holder forgets a hand-over after which it has resumed */

/* Roles. */
#define UNBORN 0
#define ASKING 1
#define STANDING_BY 2
#define HOLDING 3
#define CLOSED 4
#define RESUMING 5
#define DEAD 6

/* A write of the head is its kind, plus 4 * its copy. A copy is a number of writes. */
#define RENEWAL 1
#define RELEASE 2
#define TAKE 3

byte owner, copy;  /* the head */
bool is_released;
byte role[NODES], state[NODES];
byte sent[NODES];  /* the write that awaits a reply */
byte stray[NODES]; /* a write that it has given up, and that may still land */
byte landed;       /* whose awaited write has landed */
byte current = 1;  /* who knows the head's present version */
byte watched;      /* who has seen that version for 9 s */
byte timely;       /* whose awaited write can still earn a permit */
byte permits = 1;
byte pledging;     /* who may serve on its own pledge */
byte asker[NODES]; /* for whom it has closed */
byte offered[NODES]; /* all for whom it ever has */
byte resumed;
byte owed;         /* the successors that have started after the faults, and have not had the lease */
byte acknowledged, writes, closings;
bool is_calm;
bool two_sides, lost_write, endless_turns, lasting_halt, lasting_refusal;
hidden byte k, put;

#define WAITS(i) (role[i] == ASKING || role[i] == STANDING_BY)
#define SERVES(i) (role[i] == HOLDING && HAS(permits | pledging, i))
#define IS_READY (sent[i] == 0 && HAS(current, i))
#define OWNS (IS_READY && owner == i)
#define SET(set) set = set | BIT(i)
#define CLEAR(set) set = set & ~BIT(i)

inline send(kind, content) {
    sent[i] = kind + 4 * content;
    IF(kind == RENEWAL) SET(timely) END
}

/* The store accepts `put`. All other writes on their way now fail their condition. */
inline land() {
    IF(put % 4 == TAKE)
        lost_write = is_released && put / 4 < acknowledged;
        assert(!lost_write);
        acknowledged = put / 4
    END;
    owner = i; copy = put / 4; is_released = put % 4 == RELEASE;
    current = 0; watched = 0;
    EACH(k) { stray[k] = 0 }
    skip
}

inline give_up() {
    IF(sent[i] != 0 && HAS(current, i)) stray[i] = sent[i] END;
    sent[i] = 0; CLEAR(landed); CLEAR(timely)
}

inline stop_serving(next) {
    role[i] = next; CLEAR(permits); CLEAR(pledging); CLEAR(timely)
}

proctype node(byte i) {
end:
    do
    :: d_step { role[i] == UNBORN && role[i - 1] != UNBORN -> role[i] = ASKING; IF(is_calm && i == NODES - 1) SET(owed) END }
    :: d_step { !is_calm && role[i] != UNBORN && role[i] != DEAD && crashes < CRASHES ->
        crashes++; give_up(); stop_serving(DEAD); state[i] = 0; offered[i] = 0; asker[i] = 0; CLEAR(current); CLEAR(watched) }
    :: d_step { SERVES(i) && owner != i -> two_sides = true; assert(!two_sides) }
    :: d_step { SERVES(i) && !is_calm && writes < WRITES -> writes++; state[i]++; acknowledged = state[i] }

    /* Reads the head. That shows a taker that it has won, and a holder that it has to stand by. */
    :: d_step { role[i] != UNBORN && role[i] != DEAD && sent[i] == 0 && !HAS(current, i) ->
        SET(current);
        if
        :: owner == i && WAITS(i) -> role[i] = HOLDING; state[i] = copy; CLEAR(owed)
        :: owner != i && !WAITS(i) -> stop_serving(STANDING_BY); state[i] = 0; asker[i] = 0
        :: else -> skip
        fi }

    /* Renews, releases, resumes, or takes. */
    :: d_step { OWNS && (role[i] == RESUMING || role[i] == HOLDING && (!is_calm || !HAS(permits, i))) -> send(RENEWAL, state[i]) }
    :: d_step { OWNS && !is_released && (role[i] == CLOSED || role[i] == HOLDING && HAS(resumed, i)) ->
        put = (FAULT == EARLY_RELEASE -> copy : state[i]); send(RELEASE, put) }
    :: d_step { role[i] == CLOSED && sent[i] == 0 && (!is_calm || role[asker[i]] == DEAD) && FAULT != NO_RESUME ->
        role[i] = RESUMING;
        IF(FAULT == BLIND_RESUME && OWNS && !is_released) role[i] = HOLDING; SET(permits) END;
        IF(FAULT == STAYS_CLOSED) SET(resumed) END;
        IF(FAULT == COUNTS_TAKES) offered[i] = offered[i] & ~BIT(asker[i]) END;
        asker[i] = 0 }
    :: d_step { IS_READY && (is_released || HAS(watched, i)) && (role[i] == ASKING || role[i] == STANDING_BY && FAULT != NO_STANDBY &&
            (!is_calm || FAULT == HASTY_STANDBY || role[1] != ASKING && role[NODES - 1] != ASKING)) ->
        send(TAKE, copy) }

    /* The store handles a write. */
    :: d_step { sent[i] != 0 && !HAS(landed, i) ->
        if
        :: HAS(current, i) || FAULT == NO_CONDITION && role[i] == RESUMING -> put = sent[i]; land(); SET(landed)
        :: else -> give_up()
        fi }
    :: d_step { stray[i] != 0 -> put = stray[i]; land() }

    /* The reply arrives, or the node stops waiting for it. A taker repeats its write instead. */
    :: d_step { HAS(landed, i) ->
        IF(HAS(timely, i))
            role[i] = HOLDING; SET(permits);
            IF(FAULT == NO_NOTICE && i > 0) SET(pledging) END
        END;
        give_up() }
    :: d_step { !is_calm && sent[i] != 0 && sent[i] % 4 != TAKE -> give_up() }
    od
}

/* Holder `i` sees the request of node `j`, which may have died since. It closes its sockets and stops serving. */
proctype request(byte i; byte j) {
end:
    do
    :: d_step { SERVES(i) && (role[j] == ASKING || ASKS_BACK && !is_calm && role[j] != UNBORN) &&
            (FAULT == ONCE_EVER -> offered[i] == 0 : !HAS(offered[i], j)) ->
        offered[i] = offered[i] | BIT(j); asker[i] = j; stop_serving(CLOSED);
        closings++;
        endless_turns = closings > NODES * (NODES - 1);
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
    /* 9 s pass. Without faults, a living holder renews in time. */
    :: d_step { !is_calm || role[owner] == DEAD && (current & ~watched) != 0 -> permits = 0; timely = 0; watched = current }
    :: d_step { !is_calm -> is_calm = true; watched = 0 }
    :: timeout ->
        d_step {
            lasting_halt = crashes < NODES && !SERVES(owner);
            assert(!lasting_halt);
            lasting_refusal = owed != 0;
            assert(!lasting_refusal)
        }
        break
    od
}
