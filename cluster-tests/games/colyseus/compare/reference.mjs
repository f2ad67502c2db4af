// Observes the searches of a RedisDriver, and chooses the order in which Redis returns its hash of listings.
//
// Redis does not specify that order, but it decides between rooms that fit a search equally well. Invariant: only that
// order is ever changed, so each result is one that the published driver can give.

const KEY = "roomcaches";

function* permutations(list) {
  if (list.length <= 1) return yield list;
  for (const [at, first] of list.entries()) {
    for (const rest of permutations(list.toSpliced(at, 1))) yield [first, ...rest];
  }
}

/** Tells the ids 1 and "1" apart. */
export const labelOf = (row) => JSON.stringify(row?.roomId);

export class Reference {
  /** The searches of the current step. */
  searches = [];
  /** Whether the current step has needed another order than Redis' own. */
  hasReordered = false;
  /** Whether the first `findOne` of the current step has found a room. */
  hasFound;
  /** The labels of the rooms that quorate has given in the current step. */
  #wanted = [];
  /** The texts of the rows, in the order in which the next read returns them. */
  #order;
  #readHash;

  constructor(driver) {
    const client = driver._client;
    this.#readHash = client.hgetall.bind(client, KEY);
    // The driver ignores the fields, and JavaScript would sort those that are numbers.
    client.hgetall = async () => (this.#order ? { ...this.#order } : this.#readHash());
    const queryName = driver.query ? "query" : "find";
    const [query, findOne] = [driver[queryName].bind(driver), driver.findOne.bind(driver)];
    driver[queryName] = (conditions, sort) => this.#query(conditions, sort, () => query(conditions, sort));
    driver.findOne = (conditions, sort) => {
      if (conditions.roomId !== undefined) return findOne(conditions);
      const find = () => {
        const search = findOne(conditions);
        // Up to Colyseus 0.16, the `then` of a search reports a failure only through its result.
        return (sort ? search.sort(sort) : search).then((row) => row);
      };
      const found = Promise.resolve().then(() => this.#findOne(conditions, sort, find));
      // Colyseus 0.15 gives the order afterwards.
      return Object.assign(found, { sort: (wanted) => void (sort = wanted) });
    };
  }

  /** Begins a step. Returns the listings by their fields. */
  async begin(wanted) {
    [this.#wanted, this.searches, this.hasReordered, this.hasFound] = [wanted, [], false, undefined];
    return new Map(Object.entries(await this.#readHash()).map(([field, text]) => [field, JSON.parse(text)]));
  }

  /** Ends a step. The searches of a lobby go on, in Redis' own order. */
  end() {
    this.#wanted = [];
  }

  async #query(conditions, sort, query) {
    this.searches.push({ conditions, sort, isForOne: false });
    const rows = await query();
    if (this.#wanted.length < 2 || rows.map(labelOf).join() === this.#wanted.join()) return rows;
    if (rows.map(labelOf).sort().join() !== this.#wanted.toSorted().join()) return rows;
    // If some rows lack the field of the order, sorting a result again can change it. So one order is not enough.
    const found = (await this.#wantedFirst()).slice(0, rows.length);
    for (const order of permutations(found)) {
      const ordered = await this.#inOrder(order, query);
      if (ordered.map(labelOf).join() !== this.#wanted.join()) continue;
      this.hasReordered = true;
      return ordered;
    }
    return rows;
  }

  async #findOne(conditions, sort, find) {
    this.searches.push({ conditions, sort, isForOne: true });
    const [found, [wanted]] = [await find(), this.#wanted];
    this.hasFound ??= Boolean(found);
    if (!found || wanted === undefined || labelOf(found) === wanted) return found;
    for (const order of permutations(await this.#wantedFirst())) {
      const row = await this.#inOrder(order, find);
      if (labelOf(row) !== wanted) continue;
      this.hasReordered = true;
      return row;
    }
    return found;
  }

  async #wantedFirst() {
    const placeOf = (text) => [...this.#wanted, labelOf(JSON.parse(text))].indexOf(labelOf(JSON.parse(text)));
    return Object.values(await this.#readHash()).sort((one, other) => placeOf(one) - placeOf(other));
  }

  async #inOrder(order, search) {
    this.#order = order;
    try {
      return await search();
    } finally {
      this.#order = undefined;
    }
  }
}
