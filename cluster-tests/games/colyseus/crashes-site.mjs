// What `crashes.mjs` and its benchmark play on: machines with one game process each, a bucket, and distant players.
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { reliable } from "quorate/client";
import { Bucket } from "../../rig/bucket.mjs";
import { folder } from "../../rig/launch.mjs";
import { BRIDGE_IP, Network } from "../../rig/machines.mjs";
import { until } from "../../rig/steps.mjs";
import { Players } from "./crashes-players.mjs";
import { Fleet } from "./moving-fleet.mjs";
import { Client } from "./players.mjs";

export const GAMES = ["cards", "arena"];
/** The stock client, `reliable`, and `reliable` in a room with `holdOutput`. */
export const VARIANTS = ["stock", "reliable", "held"];
const ROUND_TRIP_MS = 100;
const BUCKET_REQUEST_MS = 30;
const LOOK_MS = 500;

export const network = new Network(folder());

export class Site {
  fleet = new Fleet({ file: "rooms/crashes.mjs", variants: VARIANTS });
  #env;

  /** @param {number} size the number of machines */
  static async start(size) {
    const site = new Site();
    const machines = Array.from({ length: size }, () => network.add());
    await Promise.all(machines.map((machine) => machine.boot()));
    const secret = randomBytes(32).toString("hex");
    const url = `quorate://${secret}@${machines.map(({ ip }) => ip)}`;
    site.bucket = await Bucket.start(BRIDGE_IP, BUCKET_REQUEST_MS);
    site.#env = { ...site.bucket.env, ...(size > 1 ? { QUORATE_URL: url } : { QUORATE_SECRET: secret }) };
    site.fleet.balancer.roundTripMs = ROUND_TRIP_MS;
    site.address = await site.fleet.balancer.listen();
    site.players = new Players(new Client(site.address), reliable);
    await Promise.all(machines.map((machine) => site.run(machine)));
    await site.whole();
    return site;
  }

  /** Starts the game on a machine. */
  async run(machine) {
    // A node without a URL finds its own address by this route.
    await machine.run(`ip route replace default via ${BRIDGE_IP}`);
    const env = { ...this.#env, NODE_COMPILE_CACHE: join(folder(), "compiled") };
    await this.fleet.add({}, { machine, env, isBare: true, limitMs: 90_000 });
  }

  whole() {
    return until(() => this.fleet.whole(LOOK_MS).catch(() => false), { everyMs: LOOK_MS });
  }

  /**
   * Opens matches, and waits until they are being played. `owner` is the process of a match, and `entries` are those
   * to which the balancer first sends its two players.
   *
   * @param {{ game: string, variant: string, owner: any, entries: any[] }[]} matches
   */
  async open(matches) {
    const reserve = async ({ game, variant, owner, entries }) => {
      const reservations = await owner.ask("open", `${game}-${variant}`);
      return reservations.map((reservation, seat) => [entries[seat], { game, variant, seat, reservation }]);
    };
    const seats = (await Promise.all(matches.map(reserve))).flat();
    const { sides } = this.fleet;
    for (const side of sides) {
      for (const other of sides) other.isDown = other !== side;
      await Promise.all(seats.map(([entry, seat]) => entry === side && this.players.join(seat)));
    }
    for (const side of sides) side.isDown = false;
    await this.players.warmUp();
  }
}
