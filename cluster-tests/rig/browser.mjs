// Opens the page in Chromium and waits for what it says.
// Owns: how the browser is found and started. Does not own: nodes. Invariant: every error of the page is kept, and no wait is endless.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { setTimeout as pause } from "node:timers/promises";
import puppeteer from "puppeteer-core";

const PATIENCE = 60_000;
export const DESK = { width: 1360, height: 950 };
export const PHONE = { width: 390, height: 844 };

/** Starts a browser with one empty tab. `errors` grows with those of the page. */
export async function launch() {
  const chromium = process.env.CHROMIUM ?? execFileSync("sh", ["-c", "command -v chromium || command -v chromium-browser || command -v google-chrome"], { encoding: "utf8" }).trim();
  // Chromium does not start as root with its sandbox.
  const args = ["--disable-gpu", "--disable-component-update", ...(process.getuid?.() === 0 ? ["--no-sandbox"] : [])];
  const browser = await puppeteer.launch({ executablePath: chromium, args, defaultViewport: DESK, networkEnabled: false });
  const page = await browser.newPage();
  const errors = [];
  page.on("pageerror", (error) => errors.push(error.message));
  page.on("console", (message) => message.type() === "error" && !message.text().includes("Failed to load resource") && errors.push(message.text()));
  return { browser, page, errors };
}

/** Takes `PATH.png` on a desktop and `PATH-phone.png` on a phone in the dark. Neither may scroll sideways. */
export async function picture(page, path) {
  for (const [suffix, viewport, scheme] of [["-phone", PHONE, "dark"], ["", DESK, "light"]]) {
    await page.setViewport(viewport);
    await page.emulateMediaFeatures([{ name: "prefers-color-scheme", value: scheme }]);
    await page.screenshot({ path: `${path}${suffix}.png`, fullPage: true });
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${path}${suffix} must not scroll sideways`);
  }
}

/** Waits until a part of the page has all these texts, and gives its whole text. */
export async function says(page, part, ...texts) {
  const begin = performance.now();
  for (;;) {
    const seen = await page.evaluate((selector) => document.querySelector(selector)?.innerText ?? "", part);
    if (texts.every((text) => seen.includes(text))) return seen;
    assert.ok(performance.now() - begin < PATIENCE, `${part} has no ${JSON.stringify(texts)} but ${JSON.stringify(seen)}`);
    await pause(100);
  }
}
