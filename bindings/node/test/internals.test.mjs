// The package's use of foreign internals: where it may happen, and what a missing member causes.
import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { Session } from "node:inspector";
import { createRequire } from "node:module";
import { test } from "node:test";
import { Server, Socket } from "socket.io";
import { make } from "../lib/colyseus/index.cjs";
import { checkTransport } from "../lib/internals/colyseus/check.cjs";
import { Internals } from "../lib/internals/colyseus/core.cjs";
import { intercept } from "../lib/internals/intercept.cjs";
import { missingInSource } from "../lib/internals/members.cjs";
import { missingOfInspector, missingOfNode } from "../lib/internals/node/check.cjs";
import { checkNamespace, checkSocket } from "../lib/internals/socket.io/check.cjs";
import { COLYSEUS, EXAMPLE } from "./colyseus/games.mjs";
import { readSources } from "./sources.mjs";

const FOREIGN = /(?<!\bthis)\._[a-z]\w+|"_[a-z]\w+"|prepareStackTrace|invokeMethod|\bprocess\)?\.(emit|kill) =/;

/** Returns a function that gives the members which each warning has named so far. */
function watchWarnings(t) {
  const { mock } = t.mock.method(process, "emitWarning", () => {});
  return () => mock.calls.map(({ arguments: [text] }) => /lacks (.*?)(, so|$)/.exec(text)?.[1]);
}

/** Removes a word from the source of a class, until the test ends. */
function removeWord(t, Class, word) {
  const source = String(Class).replaceAll(word, "renamed");
  Class.toString = () => source;
  t.after(() => delete Class.toString);
}

test("only lib/internals names a private member or patches the process", () => {
  for (const line of ["timer._repeat", 'room["_listing"]', "process.emit = own"]) assert.match(line, FOREIGN);
  for (const [file, text] of readSources())
    if (!file.startsWith("internals/")) assert.equal(FOREIGN.exec(text)?.[0], undefined, file);
});

test("handlers share one patch, unless other code has replaced it", () => {
  const holder = { say: (text) => text };
  const add = (letter) => intercept(holder, "say", ([text], next) => next(text + letter));
  const end = add("a");
  const { say } = holder;
  add("b");
  assert.deepEqual([holder.say, holder.say("")], [say, "ba"]);
  end();
  holder.say = (text) => say(`${text}-`);
  add("c");
  assert.equal(holder.say(""), "c-b");
});

test("a missing member of Node.js is named", (t) => {
  assert.deepEqual(missingOfNode(), []);
  const { _getActiveHandles } = process;
  t.after(() => Object.assign(process, { _getActiveHandles }));
  delete process._getActiveHandles;
  assert.deepEqual(missingOfNode(), ["_getActiveHandles"]);
});

test("a missing member of Socket.IO is named", () => {
  const io = new Server();
  checkNamespace(io.sockets);
  delete io._nsps;
  assert.throws(() => checkNamespace(io.sockets), { code: "CONFIG", message: /lacks _nsps$/ });
});

test("a field that Colyseus sets only in play is missed at the start", COLYSEUS, (t) => {
  const [core, schema] = ["@colyseus/core", "@colyseus/schema"].map((name) => createRequire(EXAMPLE)(name));
  removeWord(t, core.Room, "_listing");
  const internals = new Internals(core, schema, "0.18.0");
  assert.throws(() => internals.check(), { code: "CONFIG", message: /lacks _listing$/ });
});

test("with a schema library that is too old, rooms stay plain, and a warning names the remedy", COLYSEUS, (t) => {
  const { mock } = t.mock.method(process, "emitWarning", () => {});
  const core = createRequire(EXAMPLE)("@colyseus/core");
  class Game extends core.Room {}
  for (const [coreVersion, schemaVersion, message] of [
    ["0.17.1", "3.0.9", /3\.0\.9 is installed\. Install @colyseus\/schema@4 /],
    ["0.18.1", "4.0.9", /4\.0\.9 is installed\. Install @colyseus\/schema@5 /],
  ]) {
    const { movable } = make(core, {}, coreVersion, schemaVersion);
    assert.equal(movable(Game), Game);
    assert.match(mock.calls.at(-1).arguments[0], message);
    for (const option of ["holdOutput", "singleton"])
      assert.throws(() => movable(Game, { [option]: true }), { code: "CONFIG", message });
  }
});

test("a schema library of an unknown major version is refused", COLYSEUS, () => {
  const core = createRequire(EXAMPLE)("@colyseus/core");
  const { movable } = make(core, {}, "0.18.1", "6.0.0");
  const message = /it knows @colyseus\/schema 5 there, but 6\.0\.0 is installed/;
  assert.throws(() => movable(class extends core.Room {}), { code: "CONFIG", message });
});

test("the search for a field includes base classes, and needs their source", () => {
  class Base {
    inherited = 1;
  }
  assert.deepEqual(missingInSource(class extends Base {}, ["inherited", "absent"]), ["absent"]);
  assert.deepEqual(missingInSource(class extends Map {}, ["absent"]), []);
});

test("a property that the inspector does not show is named", (t) => {
  assert.deepEqual(missingOfInspector(), []);
  const { post } = Session.prototype;
  t.mock.method(Session.prototype, "post", function (method, parameters, done) {
    post.call(this, method, parameters, (error, result) =>
      done(error, JSON.parse(JSON.stringify(result).replace("[[Scopes]]", "renamed"))),
    );
  });
  assert.deepEqual(missingOfInspector(), ["[[Scopes]]"]);
});

test("a missing member of Socket.IO's sockets is named before any client connects", (t) => {
  const named = watchWarnings(t);
  checkNamespace(new Server().sockets);
  assert.deepEqual(named(), []);
  const { Socket: Connection } = createRequire(import.meta.url)("engine.io");
  for (const [name, { prototype }] of Object.entries({ _onclose: Socket, flush: Connection })) {
    const descriptor = Object.getOwnPropertyDescriptor(prototype, name);
    t.after(() => Object.defineProperty(prototype, name, descriptor));
    delete prototype[name];
  }
  removeWord(t, Socket, "_query");
  const nsp = new Server().sockets;
  checkNamespace(nsp);
  assert.deepEqual(named(), ["_onclose, flush, _query"]);

  const socket = { __proto__: Socket.prototype, nsp, conn: Connection.prototype };
  checkSocket(socket);
  assert.equal(named().length, 1);
  checkSocket(Object.assign(socket, { nsp: new Server().sockets }));
  assert.equal(named()[1], "_onclose, flush, _query", "as in a bundle");
});

for (const [line, field] of Object.entries({ 0.17: "_afterNextPatchQueue", 0.18: "_inputController" })) {
  const folder = new URL(`colyseus/${line}/`, import.meta.url);
  const skip = !existsSync(new URL("node_modules", folder)) && `needs \`npm install\` in test/colyseus/${line}`;

  test(`a missing member that only some features of Colyseus ${line} need is named at the start`, { skip }, (t) => {
    const load = (name) => createRequire(folder)(`@colyseus/${name}`);
    const [core, schema, { WebSocketTransport }] = ["core", "schema", "ws-transport"].map(load);
    const transport = new (class extends WebSocketTransport {})({ pingInterval: 0 });
    const named = watchWarnings(t);
    const check = () => {
      new Internals(core, schema, `${line}.0`).check();
      checkTransport(transport);
      return named();
    };
    assert.deepEqual(check(), []);
    removeWord(t, core.Room, field);
    removeWord(t, schema.ArraySchema, "tmpItems");
    removeWord(t, WebSocketTransport, "pingCount");
    removeWord(t, transport.wss.options.WebSocket, "_closeFrameReceived");
    const [ofCore, ofTransport] = check();
    assert.match(ofCore, new RegExp(`^${field}, .*tmpItems$`));
    assert.equal(ofTransport, "pingCount, _closeFrameReceived");
  });
}
