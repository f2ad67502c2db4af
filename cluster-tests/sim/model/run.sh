# Checks the models in model/ with spin: the rules must hold in every state, and each planted fault must break the named property.
# `run sim model WORD` runs the checks whose line has the word, and keeps their folders for `spin -t -p`.
#
# The Promela models are separate from the code, so a change of a rule must change its model too. Each file lists its
# assumptions.
#
# | model | what holds | largest bounds, over several runs |
# |---|---|---|
# | restart.pml | A node that serves has every acknowledged write of which a copy exists. The fleet serves when all machines are back. | 3 machines, 3 stops or kills, 2 entries, 2 cuts, a wiped folder, racing founders |
# | founding.pml | No node bootstraps beside a cluster that it can reach. | 4 nodes, a restart, a cut |
# | healing.pml | Two clusters with a leader never yield to each other. After a cut, all living nodes end in one cluster. | 4 nodes, 3 crashes, 2 cuts |
# | return.pml | A voter that returns with an empty log never helps a stale majority. | 3 nodes, 3 terms, 3 entries |
# | store.pml | With a store, two sides never serve, and its copy never goes back. | 3 nodes, 2 takes, 2 renewals, an election, a crash |
# | deploy.pml | When DNS drops an address, two sides never serve, and survivors with half of the votes lose nothing. After a deploy, the fleet serves once DNS has caught up. | 4 nodes, a change of voters, 2 kills, 2 cuts, 2 suspensions, late and empty answers |
# | handover.pml | When the lease is handed over through the store, two sides never serve, a released head has every write, and a stranger neither takes the lease nor stops its holder. Once faults end, the lease comes to rest where players arrive. | 3 nodes, any number of hand-overs, 2 kills, 2 writes, a refused key, late writes of the head |
#
# A few checks expect a counterexample without a planted fault, and so record a known limit. In deploy.pml, writes are
# lost if a cut and suspensions come together, and two sides can serve if DNS drops running containers during a deploy.
# In handover.pml, two sides serve if the assumption of the hand-over is violated (UNWARNED). And a player who stays
# connected to the holder keeps the lease from a process that is no deploy, until that process keeps getting new players
# (STRICT).
#
# Only store.pml has clocks, and only deploy.pml has read leases. Beyond what founding.pml checks, a second cluster can
# begin if a request for promises is lost, or if nodes with `bootstrap_expect` reach no seed.
#
# The models leave out merges, stored copies of several branches, full disks, new pinned clusters,
# `quorate recover`, restores, restarts with data folders, several processes on one machine, the second request for
# promises, reused addresses, nodes that may not vote, mixed releases, and cuts that are one-way or have more than two
# sides. The search does not look for endless cycles.
models=$here/sim/model
for program in spin gcc; do
    command -v $program >/dev/null || { echo "left out: the models, because $program is not installed"; exit 0; }
done

# The model, the property that must break (`none`: all must hold), and the definitions.
checks="
restart  none               CRASHES=3 CUTS=1 WIPES=1
restart  none               CRASHES=2 CUTS=1 VOTERS=4 ENTRIES=2
restart  none               CRASHES=2 CUTS=1 VOTERS=3 WIPES=1
restart  none               CRASHES=3 CUTS=2 VOTERS=4 ENTRIES=0 RACES=1
restart  none               CRASHES=2 CUTS=1 VOTERS=4 WIPES=1
restart  none               CRASHES=2 CUTS=1 VOTERS=3 RACES=1
restart  lost_write         FAULT=OLD_RULE CRASHES=3
restart  lost_write         FAULT=NO_PROMISES CRASHES=1 CUTS=1 VOTERS=4
restart  lost_write         FAULT=NO_TRACES CRASHES=2 VOTERS=4 ENTRIES=2 CUTS=1
restart  lost_write         FAULT=IGNORES_STORED CRASHES=2 CUTS=1
restart  lost_write         FAULT=DECIDES_ONCE CRASHES=2 CUTS=2 VOTERS=4 ENTRIES=0 RACES=1
restart  lost_write         FAULT=FOUNDER_AGREES CRASHES=2 CUTS=2 VOTERS=4 ENTRIES=0 RACES=1
restart  lost_write         FAULT=NO_DOUBT CRASHES=2 CUTS=1 VOTERS=4 WIPES=1
restart  lost_write         FAULT=TRUSTS_HALF CRASHES=2 CUTS=1 VOTERS=3 WIPES=1
restart  lost_write         FAULT=KILL_CLOSES CRASHES=2 CUTS=1
restart  lasting_wait       FAULT=AWAITS_DEAD CRASHES=2
founding none               CRASHES=1 CUTS=1
founding none               CRASHES=1 CUTS=1 SEEDS=3
founding none               CRASHES=1 CUTS=1 SEEDS=7
founding none               CRASHES=1 CUTS=1 SEEDS=7 EXPECT=2
founding none               NODES=4 SEEDS=15 EXPECT=2 SLOW=3
founding second_cluster     NODES=4 SEEDS=15 EXPECT=2 SLOW=3 FAULT=OLD_RULE
founding second_cluster     NODES=6 SEEDS=63 EXPECT=3 SLOW=7 FAULT=OLD_RULE
founding second_cluster     CRASHES=1 FAULT=NO_CALLERS
founding second_cluster     SEEDS=3 FAULT=NO_SEEDS
founding second_cluster     CRASHES=1 FAULT=YOUNG_SEED
founding second_cluster     CUTS=1 FAULT=FORGETS
founding second_cluster     CRASHES=1 FAULT=UNSEEDED
founding second_cluster     FAULT=PROMISES_TWO
founding second_cluster     FAULT=MEMBER_AGREES
healing  none               CRASHES=3 CUTS=1
healing  none               CRASHES=1 CUTS=2
healing  none               CRASHES=2 CUTS=1 VOTES=2
healing  none               CRASHES=3 CUTS=1 FORMED=15
healing  none               CRASHES=2 CUTS=1 FORMED=0 STARTS=7
healing  none               CRASHES=1 CUTS=1 STARTS=7 CONTINUE=1
healing  none               CUTS=1 FORMED=0 STARTS=7 DURABLE=1
healing  none               CUTS=1 FORMED=0 STARTS=7 DURABLE=3 UNSURE=6
healing  none               CRASHES=1 CUTS=1 FORMED=0 STARTS=7 UNSURE=1
healing  mutual_yield       CUTS=1 FORMED=0 FAULT=BOTH_YIELD
healing  lasting_split      CUTS=1 FORMED=0 FAULT=NONE_YIELDS
healing  lasting_split      CRASHES=2 CUTS=1 FAULT=HALTED_STAYS
healing  lasting_split      CRASHES=1 CUTS=1 STARTS=7 CONTINUE=1 FAULT=NO_RETURN
healing  lasting_split      CUTS=1 FORMED=0 STARTS=7 DURABLE=1 FAULT=IGNORES_PIN
healing  lasting_split      CRASHES=2 CUTS=1 FORMED=0 STARTS=7 FAULT=AWAITS_LEAVER
healing  lasting_split      CUTS=1 FORMED=0 STARTS=7 DURABLE=3 UNSURE=6 FAULT=ALWAYS_PINS
return   none               TERMS=3
return   two_leaders|lost_entry FAULT=UNASKED
return   two_leaders|lost_entry FAULT=STILL_MEMBER
return   two_leaders|lost_entry FAULT=UNCONFIRMED
return   two_leaders|lost_entry FAULT=ANSWERS_EARLY
return   two_leaders|lost_entry FAULT=OLD_SNAPSHOT
store    none               CRASHES=1
store    none               LEASE=1 CRASHES=1 WRITES=1
store    none               LEASE=1 NODES=3 CRASHES=1 PUTS=1 ELECTIONS=0
store    none               LEASE=1 WRITES=1 BLIND=1 ELECTIONS=0
store    none               LEASE=1 CRASHES=1 TAKES=2 ELECTIONS=0
store    none               LEASE=1 CRASHES=1 WAIVERS=1
store    none               LEASE=1 NOTICE=1 NODES=3 PUTS=1 ELECTIONS=0
store    none               LEASE=1 LOSSES=1 WRITES=1 ELECTIONS=0
store    two_sides          FAULT=IGNORES_NOTICE LEASE=1 NOTICE=1 NODES=3 PUTS=1 ELECTIONS=0
store    two_sides          FAULT=KEEPS_PROMISED LEASE=1 NOTICE=1 NODES=3 PUTS=1 ELECTIONS=0
store    unrestorable       FAULT=NO_AUDIT LEASE=1 LOSSES=1 WRITES=1 ELECTIONS=0
store    two_sides          FAULT=USES_WAIVED LEASE=1 WAIVERS=1
store    overwritten        FAULT=NO_FENCE
store    overwritten        FAULT=OLD_TERM LEASE=1 WRITES=1 TAKES=0
store    two_sides          FAULT=NO_GATE
store    two_sides          FAULT=NO_WATCH
store    two_sides          FAULT=FROM_REPLY
store    two_sides          FAULT=BREAKS_PROMISE
store    two_sides          FAULT=TAKER_PROMISES
store    two_sides          FAULT=DROPS_SILENT
store    two_sides          FAULT=LATE_PROOF CRASHES=1
store    two_sides          FAULT=ANY_STRANGER
store    two_sides          FAULT=FRESH_PERMIT
store    two_sides|inexact  FAULT=OPEN_RELEASE LEASE=1 WRITES=1
store    lost_copy          FAULT=IGNORES_COPY LEASE=1 WRITES=1
deploy   none               CRASHES=2 CUTS=2 LINGERS=1
deploy   none               NODES=3 OBSERVERS=4 CRASHES=2 CUTS=1
deploy   none               NODES=3 OLD=3 EQUAL=6 CRASHES=2 CUTS=1 KNOWN=1
deploy   none               NODES=4 OLD=3 EQUAL=15 CRASHES=2 KNOWN=1
deploy   none               NODES=3 OBSERVERS=4 CRASHES=2 KNOWN=1 TRUSTS=1
deploy   none               NODES=3 OLD=7 EQUAL=7 CUTS=1 LINGERS=1 KNOWN=1
deploy   none               OLD=3 SUSPENDS=2 KNOWN=1
deploy   lost_write         OLD=3 SUSPENDS=2 CUTS=1 KNOWN=1
deploy   two_sides          FAULT=ANY_MINORITY NODES=3 OLD=7 EQUAL=7 CUTS=1 LINGERS=1 KNOWN=1
deploy   lasting_halt       FAULT=NO_MINORITY NODES=4 OLD=3 EQUAL=7 CRASHES=2 KNOWN=1
deploy   lost_write         FAULT=FORGETS_SLEEP OLD=3 SUSPENDS=2 KNOWN=1
deploy   two_sides|lost_write FAULT=NO_OWN_CHECK CUTS=1 LINGERS=1
deploy   two_sides|lost_write FAULT=EMPTY_DROPS CUTS=1
deploy   two_sides|lost_write FAULT=GOES_BACK CUTS=1 LINGERS=1
deploy   lost_write         FAULT=FEWER_STAY CRASHES=1
deploy   lost_write         FAULT=ONE_SET NODES=3 OLD=3 EQUAL=6 CRASHES=2 CUTS=1 KNOWN=1
deploy   lost_write         FAULT=SKIPS_PROMISE NODES=3 OBSERVERS=4 CRASHES=2 KNOWN=1
deploy   two_sides|lost_write NODES=4 OLD=3 EQUAL=15 CUTS=1 SIDE=3 DROPS=3 LINGERS=1 KNOWN=1
deploy   two_sides          FAULT=NO_LEASE_WAIT CUTS=1 LINGERS=1
deploy   lasting_halt       FAULT=EARLY_VOTE CRASHES=1
handover none               CRASHES=2 WRITES=2 PLAYERS=0
handover none               CRASHES=1 REVOKES=1 PLAYERS=0
handover none               CRASHES=1 WRITES=0 REPEATS=2
handover none               WRITES=0 HUNG=2
handover none               WRITES=0 STUCK=2
handover none               CRASHES=1 REVOKES=1 STRANGERS=2
handover none               NODES=3 CRASHES=1 WRITES=0 DELAYS=0
handover none               NODES=3 CRASHES=1 WRITES=0 PLAYERS=0
handover two_sides          UNWARNED=1
handover lasting_refusal    STRICT=1 REPEATS=2 WRITES=0
handover two_sides|lost_write FAULT=BLIND_RESUME
handover two_sides          FAULT=NO_CONDITION WRITES=0
handover lost_write         FAULT=EARLY_RELEASE
handover two_sides|lost_write FAULT=STAYS_CLOSED
handover lasting_halt       FAULT=NO_RESUME CRASHES=1
handover wrong_owner        FAULT=STRANGER_TAKES STRANGERS=2 CRASHES=1
handover needless_halt      FAULT=STRANGER_WAITS STRANGERS=2
handover lasting_halt       FAULT=NO_STANDBY CRASHES=1
handover endless_turns      FAULT=HASTY_STANDBY NODES=3 WRITES=0 DELAYS=0
handover needless_turn      FAULT=ASKS_EARLY HUNG=2
handover lasting_refusal    FAULT=NO_DEPLOY
handover needless_turn      FAULT=ANY_DEPLOY REPEATS=2
handover lasting_refusal    FAULT=ONLY_DEPLOY REPEATS=2
handover endless_turns      FAULT=ENDLESS_TRIES STUCK=2
handover lasting_refusal    FAULT=NEEDS_MANY
handover lasting_refusal    FAULT=NEEDS_EMPTY
handover lasting_refusal    FAULT=HUNG_KEEPS HUNG=2
handover two_sides          FAULT=NO_NOTICE
handover two_sides          FAULT=IGNORES_REFUSAL REVOKES=1
handover two_sides          FAULT=KEEPS_PROMISE REVOKES=1
handover two_sides          FAULT=FORGETS_REFUSAL REVOKES=1
handover needless_halt      FAULT=STAYS_REFUSED REVOKES=1
"

while read -r model broken definitions; do
    folder=$(mktemp -d) name="$model $definitions" flags=()
    # A counterexample is found in less time than optimizing takes.
    [ "$broken" = none ] && level=-O1 || level=-O0
    for definition in $definitions; do flags+=("-D$definition"); done
    (
        cd "$folder" && cp "$models"/* . && spin "${flags[@]}" -a "$model.pml" &&
            gcc -w $level -DSAFETY -DNOREDUCE -DMEMLIM=2000 -o pan pan.c && timeout 10m ./pan -n -m100000 -w21
    ) >"$folder/log" 2>&1
    if [ "$broken" = none ]; then
        # A search that ran out of memory or depth reports no error either.
        grep -q 'errors: 0$' "$folder/log" && ! grep -qE 'not completed|too small' "$folder/log"
    else
        grep -qE "assertion violated +!\(($broken)\)" "$folder/log"
    fi
    if [ $? -eq 0 ]; then
        passed=$((passed + 1))
        echo "ok    $name: breaks $broken, $(awk '/states, stored/ { print $1 }' "$folder/log") states"
    else
        failed=$((failed + 1))
        echo "FAIL  $name: expected to break $broken"
        grep -iE 'error|pan:|states, stored|not completed' "$folder/log" | sed 's/^/      /'
    fi
    if [ -n "${1:-}" ]; then echo "      kept in $folder"; else rm -rf "$folder"; fi
done < <(grep . <<<"$checks" | grep -F -- "${1:-}")
echo "$passed passed, $failed failed"
[ "$failed" -eq 0 ] && [ "$passed" -gt 0 ]
