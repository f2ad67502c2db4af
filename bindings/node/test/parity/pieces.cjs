// The Colyseus that `PARITY_LINE` names, and the state that all generated games share.
"use strict";

const { createRequire } = require("node:module");
const { join } = require("node:path");

const line = process.env.PARITY_LINE;
const load = createRequire(join(__dirname, "../colyseus", line, "package.json"));
const core = load("@colyseus/core");
const schema = load("@colyseus/schema");

class Card extends schema.Schema {}
class Seat extends schema.Schema {}
class State extends schema.Schema {}
for (const [Class, fields] of [
  [Card, { id: "number", rank: "number" }],
  [Seat, { id: "number", score: "number", hand: [Card], secret: "number" }],
  [State, { round: "number", twice: "number", title: "string", trump: Card, seats: { map: Seat }, pile: ["number"] }],
])
  for (const [name, type] of Object.entries(fields)) schema.type(type)(Class.prototype, name);
schema.view()(Seat.prototype, "secret");

module.exports = { ...core, ...schema, Card, Seat, State, core, line, load, schema };
