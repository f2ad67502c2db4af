// What the Redis emitters of Socket.IO send, beyond plain MessagePack.
import assert from "node:assert/strict";
import { test } from "node:test";
import { encode } from "@msgpack/msgpack";
import { unpack } from "../lib/socket.io/redis-emitter/msgpack.cjs";

/** @param {string} hex */
const unpackHex = (hex) => unpack(Buffer.from(hex, "hex"));

test("any key is an ordinary field, beside dates and bytes", () => {
  const odd = JSON.parse('{ "__proto__": { "a": 1 }, "constructor": "Ferrari", "list": [{ "prototype": true }] }');
  const value = [odd, new Date(1_500), Buffer.from([1]), null];
  assert.deepEqual(unpack(Buffer.from(encode(value))), value);
});

test("the extension of older emitters is undefined, a date or bytes", () => {
  assert.equal(unpackHex("d40000"), undefined);
  assert.deepEqual(unpackHex("d70000000000000005dc"), new Date(1_500));
  for (const length of [1, 8, 0xd4, 0xd7]) {
    const bytes = Buffer.alloc(length, 7);
    assert.deepEqual(unpack(Buffer.concat([Buffer.of(0xc7, length, 0), bytes])), bytes);
  }
});

test("input that claims too much, nests too deeply or has a wrong end is refused", () => {
  const claims = ["ddffffffff", "dfffffffff", "dbffffffff", "c6ffffffff", "dcffff".repeat(30_000)];
  for (const hex of [...claims, `${"91".repeat(300)}00`, "", "9200", "0000", "c1", "d40100"])
    assert.throws(() => unpackHex(hex), Error, hex.slice(0, 20));
});
