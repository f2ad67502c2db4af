// The README that is packed must have no relative links, because the manual is not in the tarball.
import assert from "node:assert/strict";
import { existsSync, readFileSync } from "node:fs";
import { test } from "node:test";
import { rewriteLinks } from "../scripts/links.mjs";

const clone = { folder: "bindings/node", version: "1.2.3" };
const hosted = { ...clone, repository: "https://host.example/r" };

test("relative links and images point at the tag", () => {
  assert.equal(
    rewriteLinks("[`a[0]`](../../docs/a.md#b) [![c](c.png)](examples)", hosted),
    "[`a[0]`](https://host.example/r/blob/v1.2.3/docs/a.md#b) " +
      "[![c](https://host.example/r/raw/v1.2.3/bindings/node/c.png)](https://host.example/r/blob/v1.2.3/bindings/node/examples)",
  );
});

test("without an address, a link names its file", () => {
  assert.equal(rewriteLinks("[a](../../docs/a.md)", clone), "a (`docs/a.md` in quorate's repository)");
});

test("code, headings and absolute links stay", () => {
  const text = "`a[0](b)` [c](#d) [e](https://host.example)\n```js\nf[0](g);\n```\n";
  assert.equal(rewriteLinks(text, hosted), text);
});

test("each link of the README is rewritten to a file that exists", () => {
  const packed = rewriteLinks(readFileSync(new URL("../README.md", import.meta.url), "utf8"), hosted);
  const prose = packed.replace(/```[^]*?```|`.*?`/g, "");
  assert.doesNotMatch(prose, /(\]\(|^\[.*\]: |href="|src=")(?!https?:|#)/m, "write relative links inline");
  const paths = [...prose.matchAll(/\/v1\.2\.3\/([^)#]+)/g)].map((match) => match[1]);
  assert.ok(paths.length > 0);
  for (const path of paths) assert.ok(existsSync(new URL(`../../../${path}`, import.meta.url)), path);
});
