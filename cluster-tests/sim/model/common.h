/* What the models share: sets of nodes as bit masks, and the faults of the network. */

#ifndef FAULT /* the planted fault; 0 for none */
#define FAULT 0
#endif
#ifndef CRASHES
#define CRASHES 0
#endif
#ifndef CUTS
#define CUTS 0
#endif

#define ALL ((1 << NODES) - 1)
#define BIT(i) (1 << (i))
#define HAS(set, i) ((((set) >> (i)) & 1) == 1)
#define COUNT(set) (((set) & 1) + ((set) >> 1 & 1) + ((set) >> 2 & 1) + ((set) >> 3 & 1) + ((set) >> 4 & 1) + ((set) >> 5 & 1))
#define IS_MAJORITY(set, voters) (2 * COUNT((set) & (voters)) > COUNT(voters))
#define EACH(i) for (i : 0 .. NODES - 1)
#define IF(condition) if :: condition ->
#define END :: else -> skip fi

byte crashes, cuts;
byte side; /* the nodes on one side of the cut; 0 without a cut */

/* The nodes that node i reaches. */
#define NEAR(i) (HAS(side, i) -> side : ALL & ~side)

inline begin_cut() {
    cuts++;
    side = 1;
    do
    :: side < ALL / 2 -> side++
    :: break
    od
}
