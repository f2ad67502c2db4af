// Machines for game processes: each has its own network, host name, boot id and folder for temporary files, and one DNS name lists them.
// Invariant: it runs inside the namespaces that `compat machines` makes, so the network of the real machine does not
// change, and everything ends with the test.
import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, writeFileSync } from "node:fs";
import { networkInterfaces } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";

export const NAME = "game.internal";
export const BRIDGE_IP = "10.77.0.254";
const BRIDGE_IPV6 = "fd77::254";
/** The hosts file keeps one size, so that a reader never finds it empty. */
const HOSTS_BYTES = 4096;

/** Never blocks: the players live in this process too. */
const shell = async (script, [program, ...words] = ["env"]) =>
  (await promisify(execFile)(program, [...words, "sh", "-ec", script])).stdout;

/** Returns the command that adds an address which is usable at once. */
const addIpv6 = (address, device) => `ip address add ${address}/64 dev ${device} nodad`;

/** The bridge between the machines, on which players have an address too, and the DNS name. */
export class Network {
  /**
   * @param {string} folder
   * @param {(4 | 6)[]} families the IP versions in which machines reach each other. Players always reach them by IPv4.
   */
  constructor(folder, families = [4]) {
    assert.deepEqual(
      Object.keys(networkInterfaces()),
      [],
      "this needs a network of its own: start it with compat machines",
    );
    this.folder = folder;
    this.families = families;
    this.count = 0;
    this.listed = new Set();
    this.hosts = join(folder, "hosts");
    this.records = this.hosts;
    this.names = [NAME];
    this.isUp = shell(
      `ip link set lo up; ip link add fleet address 02:00:00:00:00:fe type bridge; ip address add ${BRIDGE_IP}/24 dev fleet; ip link set fleet up
      ${families.includes(6) ? addIpv6(BRIDGE_IPV6, "fleet") : ""}`,
    );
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
    await shell(`mount --bind '${folder}/resolv.conf' /etc/resolv.conf`);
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
   * Drops all packets between two groups of machines. Players reach both.
   *
   * @param {Machine[]} some
   * @param {Machine[]} others
   * @returns {Promise<() => Promise<void>>} ends the cut, and fails if it has dropped nothing
   */
  async cut(some, others) {
    const drop = (machine) => {
      const far = (some.includes(machine) ? others : some).map(({ ip }) => ip);
      return machine.run(
        `nft 'table ip cut { chain in { type filter hook input priority 0; ip saddr { ${far} } counter drop; }; }'`,
      );
    };
    await Promise.all([...some, ...others].map(drop));
    return async () => {
      const rules = await Promise.all(
        [...some, ...others].map((machine) => machine.run("nft list table ip cut; nft delete table ip cut")),
      );
      assert.match(rules.join(""), /packets [1-9]/, "the cut has dropped no packet");
    };
  }
}

class Machine {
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
    return shell(script, this.enter);
  }

  /** Each boot has a new id and an empty folder for temporary files. The host name and the addresses stay. */
  async boot() {
    const { folder, hosts } = this.network;
    this.temporary = join(folder, `${this.name}.${++this.boots}`);
    this.port = `port${this.number}-${this.boots}`;
    mkdirSync(this.temporary);
    writeFileSync(`${this.temporary}.boot`, `${randomUUID()}\n`);
    this.holder = spawn("unshare", ["--net", "--mount", "--uts", "sh", "-c", "echo; exec sleep infinity"], {
      stdio: ["ignore", "pipe", "inherit"],
    });
    await Promise.all([once(this.holder.stdout, "data"), this.network.isUp]);
    const mac = `02:00:00:00:00:${this.number.toString(16).padStart(2, "0")}`;
    await shell(
      `ip link add ${this.port} type veth peer name eth0 address ${mac} netns ${this.holder.pid}; ip link set ${this.port} master fleet up`,
    );
    await this.run(`hostname ${this.name}
      mount --bind '${this.temporary}.boot' /proc/sys/kernel/random/boot_id
      mount --bind '${hosts}' /etc/hosts
      [ ! -e /etc/host.conf ] || mount --bind '${folder}/host.conf' /etc/host.conf
      ip link set lo up; ip address add ${this.ip}/24 dev eth0; ip link set eth0 up`);
    const { families } = this.network;
    if (families.includes(6)) await this.run(addIpv6(this.ipv6, "eth0"));
    if (families.includes(4)) return;
    await this.run(
      `nft 'table ip apart { chain in { type filter hook input priority 0; iifname eth0 ip saddr != ${BRIDGE_IP} drop; }; }'`,
    );
  }

  /** From now on no packet leaves the machine, not even the resets of processes that are killed afterwards. */
  async unplug() {
    await shell(`ip link set ${this.port} nomaster`);
    this.holder.kill("SIGKILL");
  }
}
