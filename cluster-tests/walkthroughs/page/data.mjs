// Browses the data of a real node in Chromium: `node data.mjs [folder]`. With a folder, screenshots go there.
// Invariant: a name or a value that looks like markup stays text, and no value shows before the login.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { launch, picture, says } from "../../rig/browser.mjs";
import { folder, run, startNode } from "../../rig/launch.mjs";

const shots = process.argv[2] ?? folder();
const MARKUP = "<img src=x onerror=alert(1)>";
const FILL = `
  for at = 1, 5000 do redis.call("SET", "game:session:" .. at, "token") end
  for at = 1, 150 do redis.call("RPUSH", "queue", "job " .. at) end
  redis.call("SET", ".", "dot", "EX", 30 * 86400)
  redis.call("HSET", "game:player:ann", "name", ARGV[1], "notes", string.rep("x", 300))
  redis.call("SET", ARGV[1] .. string.rep("y", 90) .. "\\255", "odd")`;

const node = await startNode(["serve"]);
const redis = (...words) => run(["redis-cli", "-p", node.port, ...words]);
await redis("EVAL", FILL, 0, MARKUP);
const { browser, page, errors } = await launch();
const shows = (...texts) => says(page, '#data[aria-busy="false"]', ...texts);
const open = (text) => page.locator(`a::-p-text(${JSON.stringify(text)})`).click();
async function find(text) {
  await page.locator("#text").fill(text);
  await page.keyboard.press("Enter");
}

try {
  await page.goto(`http://${node.http}/`);
  await Promise.all([page.waitForNavigation(), open("Browse the data")]);
  await shows("5,004 keys", "game:*", "digit: game:session:* (", `${MARKUP}yyy`, "\\xff");
  await picture(page, `${shots}/data-prefixes`);
  await open("game:*");
  await shows("game:session:*", "5,000", "game:player:ann");

  await find("ann");
  await shows("1 key with");
  await open("game:player:ann");
  const locked = await shows("A hash of 2 fields", "needs a login");
  assert.ok(!locked.includes(MARKUP));
  await picture(page, `${shots}/data-login`);
  for (const [login, expected] of [
    ["wrong", "was refused"],
    [readFileSync(locked.match(/cat (\S+)/)[1], "utf8"), MARKUP],
  ]) {
    await page.locator("#data input").fill(login);
    await page.keyboard.press("Enter");
    await shows(expected);
  }
  await picture(page, `${shots}/data-value`);
  assert.equal(await page.$("#data img"), null);

  await find("queue");
  await shows("1 key with", "queue");
  await open("queue");
  await shows("A list of 150 elements", "job 100");
  await open("Next page");
  await shows("job 101", "job 150");

  await find(".");
  await shows("with “.”");
  await page.locator("#data td a").click();
  await shows("dot", "expires in 30 days");
  await redis("DEL", ".");
  await page.reload();
  await shows("no longer exists");

  await node.kill();
  await open("All keys");
  await shows("its node does not answer");
  assert.deepEqual(errors, []);
  console.log("ok    the page of the data");
} finally {
  await browser.close();
  await node.kill();
}
