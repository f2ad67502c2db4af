/*
 * A deploy in which DNS decides who continues: src/node/fleet/dns_history.rs and src/cluster/recovery/machine/decision/removal.rs.
 * Properties: two formations never serve at once; a formation that reports no loss has every acknowledged write;
 * the fleet serves after a kill, once DNS has caught up and no cut is left.
 *
 * A node is one process in its own container, and never restarts. Raft is abstract: the first formation has one fixed log, which adds
 * the new nodes as learners and gives them equal votes. Each node has a beginning of it. An entry is acknowledged as soon as a
 * majority has it. A later formation has its founder as the only voter, and acknowledges a write at once.
 *
 * Assumptions:
 * - The URL has one name. An answer is a whole list, or is empty, or the lookup fails. A node may keep an answer for any time,
 *   but never gets an older one after it.
 * - The platform lists an address once, and drops it once, after its container has ended. With LINGERS=1 it may drop a running one.
 *   The properties then hold for three nodes outside a deploy, and for two until a founder reports a loss.
 * - The platform may drop a suspended node, and list it again when it wakes. That node notices its suspension.
 *   With a cut as well, each of two nodes can see the other dropped while it is awake, and writes are lost.
 * - The first voters have started together, and all others have lately joined them. No deployment has a name.
 * - Read leases end within the founder's wait.
 * - All holders have seen each other listed when the votes move. The code waits only for the leader's sighting, and the others look
 *   twice a second meanwhile.
 * - A fleet may stay halted if the node with the newest copy never saw a missing founder listed, or a missing holder before the
 *   votes began to move. So it may if that node was suspended, or a minority is left that is not a whole side of the deploy.
 * Left out: diverging logs, reused addresses, listings that a cache hides entirely,
 * proofs of death, journals, a store, readiness, and yielding.
 */

#ifndef NODES
#define NODES 2
#endif
#ifndef OLD /* the first voters */
#define OLD 1
#endif
#ifndef EQUAL /* the voters during the deploy */
#define EQUAL 3
#endif
#ifndef OBSERVERS /* they copy the log, and are no holders */
#define OBSERVERS 0
#endif
#ifndef KNOWN /* 1: all have seen all addresses listed, and keep only answers that drop one; it narrows a large search */
#define KNOWN 0
#endif
#ifndef DROPS /* the addresses that the platform may drop */
#define DROPS ALL
#endif
#ifndef SIDE /* one side of every cut; 0 for any */
#define SIDE 0
#endif
#ifndef LINGERS
#define LINGERS 0
#endif
#ifndef SUSPENDS
#define SUSPENDS 0
#endif
#ifndef TRUSTS /* 1: the URL has trust_dns=true */
#define TRUSTS 0
#endif
#include "common.h"

#define NO_OWN_CHECK 1   /* a node need not be listed, and neither need its voters */
#define EMPTY_DROPS 2    /* an empty answer drops every address */
#define GOES_BACK 3      /* DNS gives an older answer after a newer one */
#define FEWER_STAY 4     /* fewer than half of the votes report no loss */
#define ONE_SET 5        /* in a joint change, half of the former voters are enough */
#define SKIPS_PROMISE 6  /* half of the votes report no loss although a removed founder had their promise */
#define NO_LEASE_WAIT 7  /* a founder does not wait for read leases */
#define EARLY_VOTE 8     /* votes move before the nodes have seen each other listed */
#define ANY_MINORITY 9   /* a minority continues outside a deploy */
#define NO_MINORITY 10   /* a minority never continues */
#define FORGETS_SLEEP 11 /* a node that wakes relies on DNS at once */

/* The entries of the log. 0 stands for no copy. */
#define FIRST 1
#define LEARNERS 2
#define JOINT 3
#define FINAL 4
#define LAST 5

#define NEW (ALL & ~OLD)
#define STRANGER BIT(NODES) /* a listed address without a node, so that a true answer is never empty */

byte at[NODES];       /* its last entry in the first formation */
byte committed = FIRST;
byte follows[NODES];  /* the founder of its later formation, plus 1 */
byte epoch[NODES];
byte promise[NODES];  /* the founders that have its promise */
byte alive = ALL;
byte bound;           /* who has stopped voting in the first formation */
byte founding, reporting, waited, founders;
byte leased;          /* who has a read lease in the first formation */
byte listed, dropped; /* by the platform */
byte answer[NODES], seen[NODES];
byte base = LAST;     /* the last entry of a copy that has continued without a report */
byte suspends, asleep;
byte woken;           /* who has had no leader since its suspension */
bool is_excused;
bool two_sides, lost_write, lasting_halt;
hidden byte k, m, near, missing, promised, set;
hidden byte may_found, is_half, is_newest, is_led, is_unseen, serves;
hidden byte absent, is_deploy, is_allowed;

#define BEFORE(entry) (entry < FINAL -> OLD : EQUAL)
#define AFTER(entry) (entry < JOINT -> OLD : EQUAL)
#define IS_QUORUM(nodes, entry) (IS_MAJORITY(nodes, BEFORE(entry)) && IS_MAJORITY(nodes, AFTER(entry)))
#define IS_HALF(voters) (2 * COUNT(near & voters) >= COUNT(voters) \
    && ((near & voters & answer[m]) != 0 || FAULT == NO_OWN_CHECK || FAULT == EMPTY_DROPS))
#define VOTES(i) (HAS(alive & ~bound & (BEFORE(at[i]) | AFTER(at[i])), i) && at[i] > 0)
#define RANK(i) (epoch[i] * 8 + (follows[i] == 0 -> at[i] : follows[i] == i + 1))

inline commit() {
    set = 0;
    EACH(k) { IF(at[k] > committed) set = set | BIT(k) END }
    IF(IS_QUORUM(set, committed + 1)) committed++ END;
    lost_write = committed > base;
    assert(!lost_write)
}

/* Whether node `m` could lead the first formation. */
inline can_serve() {
    set = 0;
    EACH(k) { IF(HAS(NEAR(m) & alive & ~bound, k) && at[k] <= at[m]) set = set | BIT(k) END }
    serves = VOTES(m) && IS_QUORUM(set, at[m])
}

/* The decision of node `m`, on the replies of all that it reaches. */
inline decide() {
    near = NEAR(m) & alive; promised = 0; is_newest = RANK(m) > 0;
    missing = (follows[m] > 0 -> 0 : (at[m] < LEARNERS -> OLD : ALL & ~OBSERVERS));
    EACH(k) {
        IF(follows[m] > 0 && follows[k] == follows[m]) missing = missing | BIT(k) END;
        IF(HAS(near, k) && RANK(k) > RANK(m)) is_newest = false END;
        IF(HAS(near, k)) promised = promised | promise[k] END
    }
    missing = (missing | promised) & ~near;
    is_led = (near & founders) != 0 || follows[m] == 0 && IS_QUORUM(near & ~bound, at[m]);
    is_half = follows[m] == 0 && ((promised & ~near) == 0 || FAULT == SKIPS_PROMISE) &&
        IS_HALF(BEFORE(at[m])) && (IS_HALF(AFTER(at[m])) || FAULT == ONE_SET);
    is_unseen = (missing & ~seen[m]) != 0;
    absent = (follows[m] == 0 && (promised & ~near) == 0 -> missing & (BEFORE(at[m]) | AFTER(at[m])) : missing);
    is_deploy = ((near & OLD | absent & NEW) == 0 || (near & NEW | absent & OLD) == 0) && COUNT(near & answer[m]) >= COUNT(absent);
    is_allowed = is_half || TRUSTS || COUNT(missing) == 1 || is_deploy && FAULT != NO_MINORITY || FAULT == ANY_MINORITY;
    may_found = is_allowed && HAS(alive & ~woken, m) && is_newest && !is_led && (near & founding) == 0 && missing != 0 &&
        !is_unseen && (missing & answer[m]) == 0 &&
        (HAS(answer[m], m) || FAULT == NO_OWN_CHECK && answer[m] != 0 || FAULT == EMPTY_DROPS && answer[m] == 0) &&
        (is_half || (answer[m] & ALL & ~near) == 0)
}

inline end_founding() {
    founding = founding & ~BIT(i); reporting = reporting & ~BIT(i); waited = waited & ~BIT(i)
}

proctype node(byte i) provided (!is_excused) {
end:
    do
    :: d_step { HAS(alive & ~listed & ~dropped, i) -> listed = listed | BIT(i) }
    :: d_step { HAS(listed & DROPS, i) && (!HAS(alive, i) || LINGERS) -> listed = listed & ~BIT(i); dropped = dropped | BIT(i) }
    :: d_step { HAS(alive, i) && crashes < CRASHES ->
        crashes++; alive = alive & ~BIT(i); leased = leased & ~BIT(i); answer[i] = 0; seen[i] = 0; promise[i] = 0; end_founding() }

    /* To the others, a suspended node looks dead. */
    :: d_step { HAS(alive, i) && suspends < SUSPENDS -> suspends++; alive = alive & ~BIT(i); asleep = asleep | BIT(i); answer[i] = 0 }
    :: d_step { HAS(asleep, i) ->
        asleep = asleep & ~BIT(i); alive = alive | BIT(i); dropped = dropped & ~BIT(i);
        IF(FAULT != FORGETS_SLEEP) woken = woken | BIT(i) END }
    :: d_step { HAS(alive & woken, i) ->
        m = i; can_serve();
        IF(serves || follows[i] > 0 && (NEAR(i) & alive & founders) != 0) woken = woken & ~BIT(i) END }

    /* A lookup. An empty answer and a failure look alike. */
    :: d_step { HAS(alive, i) && (!KNOWN || dropped != 0 && HAS(listed, i)) -> answer[i] = listed | STRANGER; seen[i] = seen[i] | listed }
    :: d_step { HAS(alive, i) && !KNOWN -> answer[i] = 0 }
    :: d_step { HAS(alive, i) && FAULT == GOES_BACK -> answer[i] = OLD | STRANGER }

    /* Appends an entry as the leader. New voters must have caught up, and all holders must have seen each other listed. */
    :: d_step { VOTES(i) && at[i] == committed && committed < LAST ->
        set = 0;
        EACH(k) {
            IF(HAS(EQUAL, k) && at[k] < LEARNERS || (ALL & ~OBSERVERS & ~seen[k]) != 0 && FAULT != EARLY_VOTE) set++ END
        }
        IF(committed != LEARNERS) set = 0 END;
        /* An entry that another node has can only be appended anew, which takes an election. */
        near = set; m = i; can_serve();
        EACH(k) { IF(at[k] > committed && !serves) near++ END }
        IF(near == 0) at[i]++; commit() END }
    :: d_step { LINGERS && leased == 0 && VOTES(i) -> m = i; can_serve(); IF(serves) leased = BIT(i) END }

    /* Gathers the promises, waits for the read leases, and begins the formation or gives up. */
    :: d_step { HAS(alive & ~founding & ~founders, i) ->
        m = i; decide();
        IF(may_found)
            founding = founding | BIT(i); bound = bound | near;
            IF(!is_half && FAULT != FEWER_STAY) reporting = reporting | BIT(i) END;
            EACH(k) { IF(HAS(near, k)) promise[k] = promise[k] | BIT(i) END }
            skip
        END }
    :: d_step { HAS(founding & ~waited, i) -> waited = waited | BIT(i); IF(FAULT != NO_LEASE_WAIT) leased = 0 END }
    :: d_step { HAS(waited, i) ->
        if
        :: HAS(reporting, i) -> is_excused = (LINGERS || SUSPENDS > 0) && (NEW != 0 || NODES == 2)
        :: else -> base = at[i]; lost_write = committed > base || founders != 0; assert(!lost_write)
        fi;
        founders = founders | BIT(i); follows[i] = i + 1; epoch[i]++; promise[i] = 0; end_founding() }
    :: d_step { HAS(founding, i) -> end_founding() }
    /* A node that has promised votes again after a while, but keeps the record of its promise. */
    :: d_step { HAS(bound, i) && !HAS(promise[i], i) && follows[i] == 0 -> bound = bound & ~BIT(i) }
    od
}

/* What node `j` gets from node `i`: entries, a later formation, or the end of its promise. */
proctype link(byte i; byte j) provided (!is_excused) {
end:
    do
    :: d_step { VOTES(i) && HAS(NEAR(i) & alive, j) && at[i] > at[j] &&
            follows[j] == 0 && !HAS(founding, j) ->
        at[j] = at[i]; commit() }
    :: d_step { HAS(alive & founders, i) && HAS(NEAR(i) & alive & ~founders & ~founding, j) && epoch[j] < epoch[i] ->
        follows[j] = i + 1; epoch[j] = epoch[i]; promise[j] = 0; bound = bound | BIT(j); leased = leased & ~BIT(j) }
    :: d_step { HAS(promise[j], i) && HAS(NEAR(j) & alive & ~founders & ~founding, i) ->
        promise[j] = promise[j] & ~BIT(i); IF(promise[j] == 0 && follows[j] == 0) bound = bound & ~BIT(j) END }
    od
}

init {
    byte a, b;
    atomic {
        listed = (KNOWN -> ALL : OLD);
        EACH(a) {
            at[a] = HAS(OLD, a); seen[a] = (KNOWN || HAS(OLD, a) -> listed : 0);
            run node(a);
            EACH(b) { run link(a, b) }
        }
    }
end:
    do
    :: atomic { side == 0 && cuts < CUTS && SIDE == 0 -> begin_cut() }
    :: d_step { side == 0 && cuts < CUTS && SIDE != 0 -> cuts++; side = SIDE }
    :: side != 0 -> side = 0
    :: d_step { (founders & alive) != 0 && !is_excused ->
        two_sides = leased != 0 || COUNT(founders & alive) > 1;
        EACH(m) { can_serve(); two_sides = two_sides || serves }
        assert(!two_sides) }
    /* All is quiet, and DNS has caught up. The node with the newest copy has a leader, can get one, or may found. */
    :: d_step { side == 0 && listed == alive && founding == 0 && !is_excused ->
        set = 0;
        EACH(k) { IF(answer[k] == (listed | STRANGER)) set = set | BIT(k) END }
        EACH(m) {
            decide();
            lasting_halt = set == alive && HAS(alive & ~woken, m) && is_newest && (promised & near) == 0 &&
                (is_allowed || (alive == OLD || alive == NEW) && 2 * COUNT(alive) >= NODES) &&
                !is_led && !may_found && !(is_unseen && at[m] < JOINT) && ((promised | (follows[m] > 0 -> BIT(follows[m] - 1) : 0)) & ~seen[m]) == 0;
            assert(!lasting_halt)
        }
        skip }
    od
}
