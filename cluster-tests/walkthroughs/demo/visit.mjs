// Starts the demo and opens it in Chromium, for its test and its recording.
import assert from "node:assert/strict";
import { createInterface } from "node:readline";
import { Readable } from "node:stream";
import { launch, says } from "../../rig/browser.mjs";
import { Program } from "../../rig/launch.mjs";
import { poll } from "../../rig/steps.mjs";

const PATIENCE_MS = 120_000;

export class Visit extends Program {
  /** The latest `View` of demo.mjs. */
  view;

  /** @param {string} script the path of demo.mjs */
  constructor(script) {
    // The demo's own processes are in its group.
    super([process.execPath, script, "0"], { showsErrors: true, isGroup: true });
  }

  /** @param {{ width: number, height: number }} viewport */
  async open(viewport) {
    [, this.url] = await this.until("the address", () => this.output.match(/Play at (\S+) /));
    createInterface({ input: Readable.fromWeb((await fetch(`${this.url}/view`)).body) })
      .on("line", (line) => line && (this.view = JSON.parse(line.slice("data: ".length))))
      // The stream breaks when the demo ends, which `until` reports.
      .on("error", () => {});
    Object.assign(this, await launch());
    await this.page.setViewport(viewport);
    // Without a GPU, drawing 60 frames a second would take the CPU that the game needs.
    await this.page.evaluateOnNewDocument(() => {
      window.requestAnimationFrame = (draw) => setTimeout(() => draw(performance.now()), 80);
    });
    await this.page.goto(this.url);
    await says(this.page, "#scores", "You");
    await this.until("the player", () => this.view && this.player);
  }

  /** The room that the page joins first. */
  get room() {
    return this.view.rooms[0];
  }

  /** The browser's player, as the bots see it. */
  get player() {
    return Object.values(this.room.field.players).find(({ bot }) => !bot);
  }

  /** Waits until `check` gives a truthy value, and returns it. @param {string} what @param {() => any} check */
  async until(what, check) {
    const look = () => (assert.ok(this.isRunning, this.output), check());
    return (await poll(PATIENCE_MS, look, 100)) ?? assert.fail(`waited in vain for ${what}:\n${this.output}`);
  }

  /** Clicks on the coin that is nearest to the player. */
  async chase() {
    const distance = ({ x, y }) => Math.hypot(x - this.player.x, y - this.player.y);
    const [coin] = this.room.field.coins.toSorted((one, other) => distance(one) - distance(other));
    const { x, y, width } = await this.page.$eval("#field", (field) => field.getBoundingClientRect().toJSON());
    await this.page.mouse.click(x + (coin.x * width) / 100, y + (coin.y * width) / 100);
  }

  /** Presses a button, and waits until its action has begun. @param {string} action */
  async press(action) {
    await this.page.waitForSelector(`#${action}:enabled`);
    await this.page.click(`#${action}`);
    await this.until(`the ${action}`, () => this.view.action === action);
  }

  /** Ends the browser and the demo, and returns how the demo has ended. */
  async close() {
    await this.browser?.close();
    this.child.kill();
    return this.ended;
  }
}
