/*
 * The head of a store as a lease and as a fence: src/cluster/store/mod.rs. Properties: no tenure serves once a later one has begun; the
 * stored copy never goes back; only an acquisition changes the head's tenure; a released head has every write of its tenure, and
 * its objects were intact after the last write.
 *
 * Raft is abstract. A tenure has one replicated state, and any member may become its leader, which also stands for a recovery that
 * loses nothing. A former leader may still write the head. Any step may be delayed for ever, which covers cuts, stalls and outages.
 * A write of the head may land after its sender has died, and its reply may be lost. A node is one process, and never restarts.
 *
 * Assumptions: clocks tick together, so the permit and the watch have one length. A node that is not on the ticket list takes an unreleased
 * head only if no other member runs. BLIND=1 drops the latter, and with it the first property.
 * With NOTICE=1 it may also do so beside running members that have all read its notice. With LOSSES=1 the store may lose objects.
 * A write that is repeated has the same condition, so at most one attempt lands. A read that shows it counts as a late reply.
 * `is_closed` stands for a permit id for which no permit was granted yet.
 * Left out: a second ticket after a waiver, chains, pruning, attaching, retiring, `recover`, two writes of one node in flight, and
 * liveness.
 */

#ifndef NODES
#define NODES 2
#endif
#ifndef LEASE /* in ticks */
#define LEASE 2
#endif
#ifndef TAKES
#define TAKES 1
#endif
#ifndef PUTS /* of the head, by leaders */
#define PUTS 2
#endif
#ifndef ELECTIONS
#define ELECTIONS 1
#endif
#ifndef WRITES
#define WRITES 0
#endif
#ifndef WAIVERS
#define WAIVERS 0
#endif
#ifndef BLIND
#define BLIND 0
#endif
#ifndef NOTICE
#define NOTICE 0
#endif
#ifndef LOSSES
#define LOSSES 0
#endif
#include "common.h"

#define NO_FENCE 1       /* a leader writes the head without a condition */
#define NO_GATE 2        /* a leader serves without a permit */
#define NO_WATCH 3       /* a taker does not wait for the lease */
#define FROM_REPLY 4     /* a permit counts from the store's reply */
#define BREAKS_PROMISE 5  /* a node takes the head while its promise holds */
#define TAKER_PROMISES 6  /* a node promises while its acquisition may still land */
#define DROPS_SILENT 7   /* a node leaves the state's ticket list while the head lists it */
#define LATE_PROOF 8     /* a leader without a permit drops a dead node from the ticket list */
#define OLD_TERM 9       /* a former leader writes over the head of a later one */
#define OPEN_RELEASE 10  /* the head is released while the state is not closed */
#define ANY_STRANGER 11  /* a node that is not on the ticket list takes the head beside a running cluster */
#define IGNORES_COPY 12  /* a taker continues from its own copy although the store's is newer */
#define FRESH_PERMIT 13  /* a follower gets a whole permit instead of the rest of its leader's */
#define USES_WAIVED 14   /* a node takes the head with a ticket that it has waived */
#define IGNORES_NOTICE 15 /* a leader that knows of a successor still serves on promises */
#define KEEPS_PROMISED 16 /* it keeps the permit that earlier promises have given it */
#define NO_AUDIT 17      /* the head is released without a check of its objects */

#define IDLE 0
#define SENT 1
#define LANDED 2

/* A copy is 4 * its tenure + the writes in that tenure, so a greater one is newer. */
typedef Head { byte tenure; byte term; byte ticket_list; byte copy; bool is_released }
typedef Cluster { byte leader; byte term; byte ticket_list; byte copy; bool is_closed }
Head head, put[NODES];
Cluster state[TAKES + 2];

byte tenure_of[NODES];  /* 0 outside a cluster */
byte led[NODES];        /* the last term in which the node led */
byte applied[NODES];
byte phase[NODES];      /* of its write of the head */
byte permit[NODES], promise[NODES], watch[NODES], put_timer[NODES]; /* ticks left */
byte round_timer[NODES], awaited[NODES];                          /* its round of promises */
byte alive = ALL, members;
byte current;           /* the nodes that know the head's present version */
byte taking;
byte waived;            /* the nodes that have given up their tickets */
byte noticed;           /* the nodes that have read the notice of a successor */
byte renewed[NODES];    /* ticks left of the permit that the last renewal has earned */
bool is_damaged;        /* the store lacks an object that the head names */
bool was_damaged;       /* it has done so ever since the state was closed */
byte latest = 1;        /* the last tenure that has begun */
byte takes, renewals, elections, writes;
bool two_sides, overwritten, inexact, lost_copy, unrestorable;
hidden byte k;

#define OURS state[tenure_of[i]]
#define IS_FREE (HAS(alive, i) && !HAS(taking, i))
#define LEADS (HAS(members, i) && OURS.leader == i)
#define SERVES (LEADS && !OURS.is_closed && (permit[i] > 0 || FAULT == NO_GATE))
#define WROTE_HEAD (HAS(current, i) && phase[i] == IDLE && head.tenure == tenure_of[i] && head.term == led[i])
#define RAISE(value, to) value = (value < (to) -> (to) : value)
#define TICK(timer) timer = (timer > 0 -> timer - 1 : 0)

inline end_put() {
    phase[i] = IDLE; put_timer[i] = 0; taking = taking & ~BIT(i);
    put[i].tenure = 0; put[i].term = 0; put[i].ticket_list = 0; put[i].copy = 0; put[i].is_released = false
}

inline leave() {
    members = members & ~BIT(i);
    tenure_of[i] = 0; led[i] = 0; permit[i] = 0; renewed[i] = 0; round_timer[i] = 0; awaited[i] = 0
}

inline renew(listed, releases) {
    renewals++; phase[i] = SENT; put_timer[i] = LEASE;
    put[i].tenure = tenure_of[i]; put[i].term = led[i]; put[i].ticket_list = listed; put[i].copy = applied[i]; put[i].is_released = releases
}

#define MAY_RENEW (IS_FREE && led[i] > 0 && phase[i] == IDLE && renewals < PUTS && HAS(current, i) \
    && head.tenure == tenure_of[i] && (head.term <= led[i] || FAULT == OLD_TERM))

proctype node(byte i) {
end:
    do
    :: d_step { SERVES -> two_sides = !BLIND && tenure_of[i] < latest; assert(!two_sides) }
    :: d_step { SERVES && writes < WRITES -> writes++; OURS.copy++; applied[i] = OURS.copy }
    :: d_step { HAS(members, i) && !LEADS && elections < ELECTIONS ->
        elections++; OURS.leader = i; OURS.term++; led[i] = OURS.term; applied[i] = OURS.copy }
    :: d_step { HAS(alive, i) && crashes < CRASHES -> crashes++; alive = alive & ~BIT(i); leave(); promise[i] = 0; watch[i] = 0 }

    /* Reads the head. A member that finds another tenure is deposed. */
    :: d_step { HAS(alive, i) && phase[i] == IDLE && !HAS(current, i) ->
        current = current | BIT(i); watch[i] = LEASE;
        IF(head.tenure != tenure_of[i]) leave() END }

    /* Renews with the whole ticket list, or without the others. Closes and releases, or opens again. */
    :: d_step { MAY_RENEW && LEADS -> renew(OURS.ticket_list, false) }
    :: d_step { MAY_RENEW -> renew(OURS.ticket_list & BIT(i), false) }
    :: d_step { LEADS && WRITES > 0 && !OURS.is_closed -> OURS.is_closed = true; was_damaged = is_damaged }
    :: d_step { MAY_RENEW && LEADS && (OURS.is_closed || FAULT == OPEN_RELEASE) && (!is_damaged || FAULT == NO_AUDIT) ->
        unrestorable = was_damaged; assert(!unrestorable); renew(0, true) }
    :: d_step { LEADS && WROTE_HEAD && !head.is_released -> OURS.is_closed = false }

    /* The store loses an object, and a leader that finds that stores a new snapshot. */
    :: d_step { LOSSES && i == 0 -> is_damaged = true }
    :: d_step { LEADS && WROTE_HEAD && is_damaged -> is_damaged = false; was_damaged = false }

    /* Reads the notice of a successor. */
    :: d_step { NOTICE && HAS(members & ~noticed, i) ->
        noticed = noticed | BIT(i); IF(FAULT != KEEPS_PROMISED) permit[i] = renewed[i] END }

    /* A round of promises. */
    :: d_step { LEADS && IS_FREE -> round_timer[i] = LEASE; awaited[i] = OURS.ticket_list & ~BIT(i); promise[i] = LEASE }
    :: d_step { round_timer[i] > 0 && awaited[i] == 0 && (!HAS(noticed, i) || FAULT == IGNORES_NOTICE) ->
        RAISE(permit[i], round_timer[i]); round_timer[i] = 0 }

    /* Waives its ticket. */
    :: d_step { WAIVERS && IS_FREE && HAS(members, i) -> waived = waived | BIT(i) }

    /* Sends an acquisition, which gives every node a ticket until the first renewal. */
    :: d_step { IS_FREE && phase[i] == IDLE && takes < TAKES && HAS(current, i) &&
        (head.is_released || (watch[i] == 0 || FAULT == NO_WATCH) && (promise[i] == 0 || FAULT == BREAKS_PROMISE) &&
            (HAS(head.ticket_list, i) && (!HAS(waived, i) || FAULT == USES_WAIVED) ||
                (members & ~noticed & ~BIT(i)) == 0 || BLIND || FAULT == ANY_STRANGER)) ->
        takes++; taking = taking | BIT(i); phase[i] = SENT;
        inexact = head.is_released && head.copy != state[head.tenure].copy;
        assert(!inexact);
        put[i].tenure = head.tenure + 1; put[i].ticket_list = ALL; put[i].copy = head.copy }

    /* The store handles a write. */
    :: d_step { phase[i] == SENT ->
        if
        :: HAS(current, i) || FAULT == NO_FENCE && !HAS(taking, i) ->
            overwritten = put[i].copy < head.copy || put[i].tenure != head.tenure && !HAS(taking, i);
            assert(!overwritten);
            head.tenure = put[i].tenure; head.term = put[i].term; head.ticket_list = put[i].ticket_list;
            head.copy = put[i].copy; head.is_released = put[i].is_released;
            EACH(k) { watch[k] = 0 }
            current = 0; phase[i] = LANDED
        :: else -> end_put()
        fi }

    /* The reply to a renewal arrives, or is lost. */
    :: d_step { phase[i] == LANDED && IS_FREE && !put[i].is_released ->
        RAISE(permit[i], (FAULT == FROM_REPLY -> LEASE : put_timer[i])); RAISE(renewed[i], NOTICE * put_timer[i]); end_put() }
    :: d_step { phase[i] == LANDED && !HAS(taking, i) -> end_put() }

    /* A taker learns that it has won, by the reply or by a read. Its first renewal gives it a permit. */
    :: d_step { phase[i] == LANDED && HAS(alive & taking, i) ->
        IF(FAULT != IGNORES_COPY) RAISE(applied[i], put[i].copy) END;
        lost_copy = applied[i] < put[i].copy;
        assert(!lost_copy);
        leave(); members = members | BIT(i); tenure_of[i] = put[i].tenure; led[i] = 1; applied[i] = 4 * tenure_of[i];
        OURS.leader = i; OURS.term = 1; OURS.ticket_list = BIT(i); OURS.copy = applied[i]; OURS.is_closed = true;
        RAISE(latest, tenure_of[i]); noticed = noticed & ~BIT(i); was_damaged = is_damaged; end_put() }
    od
}

/* What leader i does with node j. */
proctype pair(byte i; byte j) {
end:
    do
    :: d_step { SERVES && HAS(alive & ~members & ~taking, j) -> members = members | BIT(j); tenure_of[j] = tenure_of[i] }
    :: d_step { LEADS && tenure_of[j] == tenure_of[i] && permit[i] > 0 -> RAISE(permit[j], (FAULT == FRESH_PERMIT -> LEASE : permit[i])) }
    :: d_step { HAS(awaited[i], j) && tenure_of[j] == tenure_of[i] && (!HAS(taking, j) || FAULT == TAKER_PROMISES) ->
        promise[j] = LEASE; awaited[i] = awaited[i] & ~BIT(j) }
    :: d_step { LEADS && tenure_of[j] == tenure_of[i] -> OURS.ticket_list = OURS.ticket_list | BIT(j) }
    :: d_step { LEADS && (WROTE_HEAD && !HAS(head.ticket_list, j) || FAULT == DROPS_SILENT) -> OURS.ticket_list = OURS.ticket_list & ~BIT(j) }
    :: d_step { LEADS && HAS(waived, j) && tenure_of[j] == tenure_of[i] -> OURS.ticket_list = OURS.ticket_list & ~BIT(j) }
    :: d_step { LEADS && !HAS(alive, j) && (SERVES || FAULT == LATE_PROOF) -> OURS.ticket_list = OURS.ticket_list & ~BIT(j) }
    od
}

/* Nodes 0 and 1 begin as members on the ticket list. Any other is new. */
init {
    byte a, b;
    atomic {
        members = 3; tenure_of[0] = 1; tenure_of[1] = 1; led[0] = 1; applied[0] = 4; applied[1] = 4;
        head.tenure = 1; head.term = 1; head.ticket_list = 3; head.copy = 4;
        state[1].term = 1; state[1].ticket_list = 3; state[1].copy = 4;
        EACH(a) {
            run node(a);
            EACH(b) { IF(a != b) run pair(a, b) END }
        }
    }
    do
    :: d_step {
        EACH(k) {
            TICK(permit[k]); TICK(renewed[k]); TICK(promise[k]); TICK(watch[k]); TICK(put_timer[k]); TICK(round_timer[k]);
            IF(round_timer[k] == 0) awaited[k] = 0 END
        }
        skip }
    od
}
