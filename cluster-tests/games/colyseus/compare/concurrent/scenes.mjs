// What the players of a seed do. A scene may change the drawn game, and returns two functions: `prepare` runs in a
// healthy fleet, and `act` together with the other seeds of the round and its fault.
import { setTimeout as sleep } from "node:timers/promises";
import { range } from "../../../../rig/figures.mjs";
import { within } from "../../../../rig/steps.mjs";

/** Loading rooms are released after this time, even if the unrelated join is still waiting. */
const LOADING_MAX_MS = 8_000;
const SEATED = "each player who asks a healthy process gets a seat";
const CALLED = "a call between healthy processes succeeds";

const roomsOf = (players) => new Set(players.flatMap(({ roomId }) => roomId ?? []));
const times = (count, options = {}) => range(count).map(() => options);

/** With Redis, a player who is refused five times gets no seat, which happens wherever players compete. */
function expectSeats(play, players, { compete = false } = {}) {
  const failed = players.filter(({ error, options }) => error && !options.fails);
  const example = `${failed.length} of ${players.length} have none: ${failed[0]?.error}`;
  play[compete ? "expectBeyondRedis" : "expect"](failed.length === 0, SEATED, example);
}

/** Friends ask for the room of their party. Its first creation may fail, or take very long. */
function party(play) {
  const { random, game, fleet } = play;
  const { lockSeconds } = fleet.settings;
  const size = 2 + random.below(8);
  game.seats = size + 1 + random.below(3);
  if (lockSeconds > 10 && random.chance(0.03)) game.createMs = 6_500;
  const first = random.pick([{}, {}, { fails: true, createMs: random.pick([0, 200, 550]) }, { seats: 1 }]);
  // Colyseus makes the friends of a host who has failed wait for the whole lock.
  if (fleet.isRedis && lockSeconds > 10) delete first.fails;
  const [entrance, spreadMs] = [random.pick(play.healthy), random.pick([1, 20, 200])];
  const friends = range(size).map(() => [
    random.chance(0.5) ? entrance : random.pick(play.healthy),
    random.below(spreadMs),
  ]);
  return {
    async act() {
      const begin = performance.now();
      let firstSeatMs;
      const enter = async ([at, afterMs]) => {
        await sleep(afterMs + (first.createMs ? 50 : 0));
        const [player] = await play.enter(at, [{}]);
        firstSeatMs ??= performance.now() - begin;
        return player;
      };
      const [, ...players] = await Promise.all([play.enter(entrance, [first]), ...friends.map(enter)]);
      expectSeats(play, players);
      // The lock protects a party only for as long as it lasts. Colyseus' first waiter gives up after 0.2 s more.
      const lockMs = 1000 * (fleet.isRedis ? lockSeconds + 0.2 : 2 * lockSeconds);
      if (!play.isCalm || firstSeatMs > lockMs) return;
      const count = roomsOf(players).size;
      const promise = game.createMs > 5_000 ? "a long creation makes one room" : "a party shares a room";
      const check = first.seats ? "expectBeyondRedis" : "expect";
      play[check](count === 1, promise, `${size} friends are in ${count} rooms after ${JSON.stringify(first)}`);
    },
  };
}

/** Strangers arrive at once for rooms that do not exist yet. */
function queue(play) {
  const { random, game } = play;
  const codes = game.filter === "none" ? 1 : 1 + random.below(3);
  const all = random.several(5, play.usesSockets ? 20 : 60, () => ({ code: `mode${random.below(codes)}` }));
  return { act: async () => expectSeats(play, await play.enterAnywhere(all), { compete: true }) };
}

/** A crowd arrives at many open rooms, which have a seat for everybody. */
function crowd(play) {
  const { random, game, fleet } = play;
  Object.assign(game, { seats: 1 + random.below(2), createMs: 0, metadataKeys: 0 });
  play.usesSockets = false;
  const each = 10 + random.below(40);
  const all = times(each * game.seats * play.healthy.length);
  return {
    prepare: () => Promise.all(fleet.processes.map((host) => play.open(host, times(each)))),
    act: async () => expectSeats(play, await play.enterAnywhere(all), { compete: true }),
  };
}

/** Players enter one room, whose process may be the victim of the round. */
function hub(play, count) {
  const { random, game, fleet } = play;
  Object.assign(game, { seats: 1_000, metadataKeys: Math.min(3, game.metadataKeys) });
  play.usesSockets &&= count < 20;
  const host = random.pick([...fleet.processes, ...play.victims]);
  return {
    prepare: () => play.open(host, [{}]),
    async act() {
      await sleep(random.below(500));
      const players = await play.enterAnywhere(times(count));
      expectSeats(play, players);
      const rooms = roomsOf(players).size;
      play.expect(!play.isCalm || rooms === 1, "players enter the open room", `${count} are in ${rooms} rooms`);
    },
  };
}

/** Two processes call each other's rooms, which return results of any size. */
function calls(play) {
  const { random } = play;
  const [one, other] = play.drawCallers();
  const lengths = [10, 10, 10, random.pick([10, 20_000, 40_000, 40_000, 200_000])];
  const draw = (from) =>
    random.several(10, 30, (at) => ({ id: `${from}:${at}`, length: random.pick(lengths), pauseMs: random.below(5) }));
  const roomIds = new Map();
  return {
    async prepare() {
      for (const host of [one, other]) roomIds.set(host, (await play.open(host, [{}]))[0]);
    },
    async act() {
      const call = async (caller, host) => {
        await caller.ask("query", { roomId: roomIds.get(host) });
        return caller.ask("echo", roomIds.get(host), draw(caller.index));
      };
      const faults = (await Promise.all([call(one, other), call(other, one)])).flat();
      play.expect(faults.length === 0, CALLED, faults[0]);
    },
  };
}

/** A room changes its listing without awaiting that, and replies. */
function reopen(play) {
  const { random } = play;
  const [host, caller] = play.drawCallers();
  let roomId;
  return {
    prepare: async () => ([roomId] = await play.open(host, [{}])),
    async act() {
      const lag = await caller.ask("reopen", roomId, 10, random.below(4)).catch((error) => {
        play.expect(false, CALLED, error.message);
      });
      play.expect(!lag || !play.isCalm, "a reply follows its listing", lag);
    },
  };
}

/** A room with a fixed id has ended in one process, which may then fail, and was created again in another. */
function recreated(play) {
  const { random, game } = play;
  const roomId = `hall-${game.name}`;
  const former = play.victims[0] ?? random.pick(play.healthy);
  const [caller, present] = play.drawCallers(former);
  return {
    async prepare() {
      await play.open(former, [{ roomId }]);
      await caller.ask("matchMaker", "getRoomById", roomId);
      await former.ask("close", roomId);
      await former.ask("query", { roomId });
      await play.open(present, [{ roomId }]);
    },
    async act() {
      await sleep(400);
      const faults = await caller.ask("echo", roomId, [{ id: "hello", length: 10, pauseMs: 0 }]);
      play.expect(faults.length === 0, "a call reaches a room that was created again", faults[0]);
    },
  };
}

/** The hosts and guests of many parties wait for rooms that load, until somebody else has entered an open room. */
function loading(play) {
  const { random, game, fleet } = play;
  Object.assign(game, { filter: "filterBy", seats: 4, metadataKeys: 0 });
  play.usesSockets = false;
  const ofHosts = random.pick(play.healthy);
  const ofGuests = random.pick(play.healthy.filter((it) => it !== ofHosts));
  const parties = range(100).map((at) => ({ code: `party${at}`, isLoading: true, staysHere: true }));
  return {
    prepare: () => play.open(ofGuests, [{}]),
    async act() {
      const waiting = [play.enter(ofHosts, parties)];
      await sleep(500);
      waiting.push(play.enter(ofGuests, parties));
      await sleep(100);
      const bystander = play.enter(ofGuests, [{}]);
      const isSeated = await within(LOADING_MAX_MS, bystander).catch(() => false);
      play.expect(isSeated, "nobody waits for unrelated work", "a join has waited for the rooms of others");
      await fleet.askAll("endLoading", game.name);
      expectSeats(play, (await Promise.all([bystander, ...waiting])).flat());
    },
  };
}

/** Draws the scene of a play. */
export function drawScene(play) {
  const mayLoad = play.isCalm && play.fleet.settings.lockSeconds > 10;
  const scenes = [
    [16, party],
    [8, queue],
    [2, crowd],
    [6, () => hub(play, 2 + play.random.below(10))],
    [1, () => hub(play, 100 + play.random.below(400))],
    [6, calls],
    [4, reopen],
    [3, recreated],
    [1, mayLoad ? loading : party],
  ];
  return play.random.oneOf(...scenes.map(([weight, scene]) => [weight, () => scene(play)]));
}
