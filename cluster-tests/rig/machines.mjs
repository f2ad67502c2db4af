// Machines for game processes. To the network that the script `network` builds, it adds host names, boot ids, folders for
// temporary files, and a DNS name that lists the machines.
// Invariant: it works only below `network enter`, so the real machine does not change, and everything ends with the test.
import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

export const NAME = "game.internal";
export const BRIDGE_IP = "10.77.0.254";
const BRIDGE_IPV6 = "fd77::254";
/** The hosts file keeps one size, so that a reader never finds it empty. */
const HOSTS_BYTES = 4096;

const SCRIPT = fileURLToPath(new URL("network", import.meta.url));

/** Returns a command's output. It never blocks, because the players live in this process too. @param {string[]} words */
const execute = async (...words) => (await promisify(execFile)(words[0], words.slice(1))).stdout;

/** Returns the command that adds an address which is usable at once. @param {string} address @param {string} device */
const addIpv6 = (address, device) => ["ip", "address", "add", `${address}/64`, "dev", device, "nodad"];

/** The bridge between the machines, on which players have an address too, and the DNS name. */
export class Network {
  /**
   * @param {string} folder
   * @param {(4 | 6)[]} families the IP versions in which machines reach each other. Players always reach them by IPv4.
   */
  constructor(folder, families = [4]) {
    this.folder = folder;
    this.families = families;
    this.count = 0;
    this.listed = new Set();
    this.hosts = join(folder, "hosts");
    this.records = this.hosts;
    this.names = [NAME];
    this.isUp = execute(SCRIPT, "bridge").then(() => families.includes(6) && execute(...addIpv6(BRIDGE_IPV6, "br0")));
    writeFileSync(this.hosts, "");
    // Without it, the C library gives only the first address of a name.
    writeFileSync(join(folder, "host.conf"), "multi on\n");
  }

  /**
   * Serves these names by a real DNS server, in place of the hosts file. Call it before a machine boots.
   *
   * @param {string[]} names
   */
  async serveDns(...names) {
    const { folder } = this;
    Object.assign(this, { names, records: join(folder, "records") });
    writeFileSync(this.records, "");
    writeFileSync(join(folder, "resolv.conf"), `nameserver ${this.families.includes(6) ? BRIDGE_IPV6 : BRIDGE_IP}\n`);
    await this.isUp;
    await execute("mount", "--bind", join(folder, "resolv.conf"), "/etc/resolv.conf");
    const flags = ["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/"];
    this.dns = spawn("dnsmasq", [...flags, `--addn-hosts=${this.records}`], { stdio: ["ignore", "ignore", "pipe"] });
    await once(this.dns.stderr, "data");
  }

  /** A machine with a name and an address that no other has had. It is off. */
  add() {
    return new Machine(this, ++this.count);
  }

  /**
   * Adds a machine to the DNS name, or removes it.
   *
   * @param {Machine} machine
   * @param {boolean} isListed
   */
  list(machine, isListed) {
    for (const family of this.families)
      this.listed[isListed ? "add" : "delete"](family === 6 ? machine.ipv6 : machine.ip);
    const lines = [...this.listed].map((ip) => `${ip} ${this.names.join(" ")}\n`).join("");
    writeFileSync(this.records, lines.padEnd(HOSTS_BYTES, "\n"), { flag: "r+" });
    this.dns?.kill("SIGHUP");
  }

  /**
   * Drops all packets between two groups of machines. Players reach both. There is one cut at a time.
   *
   * @param {Machine[]} some
   * @param {Machine[]} others
   * @returns {Promise<() => Promise<void>>} ends the cut, and fails if it has dropped nothing
   */
  async cut(some, others) {
    const both = (one, other) => [`${one.number}:${other.number}`, `${other.number}:${one.number}`];
    await execute(SCRIPT, "cut", ...some.flatMap((one) => others.flatMap((other) => both(one, other))));
    return async () => assert.ok(Number(await execute(SCRIPT, "heal")) > 0, "the cut has dropped no packet");
  }
}

export class Machine {
  /**
   * @param {Network} network
   * @param {number} number
   */
  constructor(network, number) {
    Object.assign(this, { network, number, name: `machine-${number}`, ip: `10.77.0.${number}`, boots: 0 });
    this.ipv6 = `fd77::${number}`;
  }

  /** The words before a command that shall run here. */
  get enter() {
    return ["nsenter", "--target", `${this.holder.pid}`, "--net", "--mount", "--uts"];
  }

  /** @param {string} script */
  run(script) {
    return execute(...this.enter, "sh", "-ec", script);
  }

  /** Each boot has a new id and an empty folder for temporary files. The host name and the addresses stay. */
  async boot() {
    const { folder, hosts } = this.network;
    this.temporary = join(folder, `${this.name}.${++this.boots}`);
    mkdirSync(this.temporary);
    writeFileSync(`${this.temporary}.boot`, `${randomUUID()}\n`);
    await this.network.isUp;
    await execute(SCRIPT, "add", `${this.number}`);
    // This process keeps the host name and the mounts.
    const hold = ["unshare", "--mount", "--uts", "sh", "-c", "echo; exec sleep infinity"];
    this.holder = spawn(SCRIPT, ["run", `${this.number}`, ...hold], { stdio: ["ignore", "pipe", "inherit"] });
    await once(this.holder.stdout, "data");
    await this.run(`hostname ${this.name}
      mount --bind '${this.temporary}.boot' /proc/sys/kernel/random/boot_id
      mount --bind '${hosts}' /etc/hosts
      [ ! -e /etc/host.conf ] || mount --bind '${folder}/host.conf' /etc/host.conf`);
    const { families } = this.network;
    if (families.includes(6)) await execute(...this.enter, ...addIpv6(this.ipv6, "eth0"));
    if (families.includes(4)) return;
    await this.run(
      `nft 'table ip apart { chain in { type filter hook input priority 0; iifname eth0 ip saddr != ${BRIDGE_IP} drop; }; }'`,
    );
  }

  /** From now on no packet leaves the machine, not even the resets of processes that are killed afterwards. */
  async unplug() {
    await execute(SCRIPT, "unplug", `${this.number}`);
    this.holder.kill("SIGKILL");
  }
}
