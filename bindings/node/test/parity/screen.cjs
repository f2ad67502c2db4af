// What a client draws if it relies on state callbacks alone, as games do: a sprite for each `onAdd` until its `onRemove`,
// and a label for each `listen`.
"use strict";

class Screen {
  #root = { name: "", labels: {}, children: [] };
  /** The callbacks since the last `check` that have reported no change. */
  #needless = [];
  #removed = new Set();

  /** `log` gets each callback. */
  constructor(callbacks, state, log) {
    const listen = (sprite, object, field, show = (value) => value) =>
      callbacks.listen(object, field, (value) => {
        log("listen", sprite.name, field, show(value));
        if (value !== undefined && sprite.labels[field] === show(value)) this.#needless.push(`${sprite.name}.${field}`);
        sprite.labels[field] = show(value);
      });
    const follow = (parent, object, field, draw) => {
      const nameOf = (value) => `${parent.name}/${field} ${value?.id ?? value}`;
      callbacks.onAdd(object, field, (value, key) => {
        const sprite = { name: nameOf(value), labels: {}, children: [] };
        log("onAdd", sprite.name, key);
        if (this.#removed.has(sprite.name)) this.#needless.push(sprite.name);
        parent.children.push(sprite);
        draw?.(sprite, value);
      });
      callbacks.onRemove(object, field, (value, key) => {
        log("onRemove", nameOf(value), key);
        const at = parent.children.findIndex(({ name }) => name === nameOf(value));
        if (at >= 0) this.#removed.add(parent.children.splice(at, 1)[0].name);
      });
    };
    for (const field of ["round", "twice", "title"]) listen(this.#root, state, field);
    listen(this.#root, state, "trump", (card) => card?.id);
    follow(this.#root, state, "pile");
    follow(this.#root, state, "seats", (sprite, seat) => {
      for (const field of ["score", "secret"]) listen(sprite, seat, field);
      follow(sprite, seat, "hand", (inner, card) => listen(inner, card, "rank"));
    });
  }

  /** Returns what is wrong with the screen, given the server's state and this client's view. */
  check({ round, twice, title, trump, pile, seats }, view) {
    const linesOf = ({ name, labels = {}, children = [] }) => [
      name,
      ...Object.entries(labels).flatMap(([field, value]) => (value === undefined ? [] : `${name}.${field}=${value}`)),
      ...children.flatMap(linesOf),
    ];
    const ofSeat = (seat) => ({
      name: `/seats ${seat.id}`,
      labels: { score: seat.score, secret: view?.has(seat) ? seat.secret : undefined },
      children: seat.hand.map(({ id, rank }) => ({ name: `/seats ${seat.id}/hand ${id}`, labels: { rank } })),
    });
    const children = [...pile.map((value) => ({ name: `/pile ${value}` })), ...[...seats.values()].map(ofSeat)];
    const missing = new Set(linesOf({ name: "", labels: { round, twice, title, trump: trump?.id }, children }));
    const surplus = linesOf(this.#root).filter((line) => !missing.delete(line));
    return [
      ...surplus.map((line) => `surplus ${line}`),
      ...[...missing].map((line) => `missing ${line}`),
      ...this.#needless.splice(0).map((line) => `repeated ${line}`),
    ];
  }
}

module.exports = { Screen };
