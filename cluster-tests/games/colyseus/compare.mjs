// Compares ClusterPresence and ClusterDriver with the published RedisPresence and RedisDriver on a real redis-server:
// `node compare.mjs MANUAL [--seeds N | FIRST-LAST]`. MANUAL is the page that lists the allowed differences.
// Without `--seeds`, it plays the fixed cases of the presence, which need Colyseus 0.18, and some seeds.
//
// | file in `compare/` | job |
// | `values`, `plan` | draw the calls of a seed |
// | `seeded` | plays them on both backends, and compares |
// | `side`, `actions`, `outcome` | one process: makes a call, and describes its result |
// | `reference`, `differences` | what may differ |
// | `fixed`, `cases`, `talk` | the fixed cases, which cover time and the order of calls |
// | `concurrent/` | the seeds in which many players act at once, which have their own command |
import { parseArgs } from "node:util";
import { checkManual } from "./compare/differences.mjs";
import { compareFixedCases } from "./compare/fixed.mjs";
import { compareSeeds } from "./compare/seeded.mjs";
import { parseSeeds } from "./compare/values.mjs";

const { values, positionals } = parseArgs({ options: { seeds: { type: "string" } }, allowPositionals: true });
const [first, last] = parseSeeds(values.seeds ?? "1-300");
checkManual(positionals[0]);

const results = [await compareSeeds(first, last)];
if (!values.seeds && process.env.QUORATE_TEST_COLYSEUS >= "0.18") results.push(await compareFixedCases());
const [passed, failed] = ["passed", "failed"].map((name) => results.reduce((sum, result) => sum + result[name], 0));
console.log(`${passed} passed, ${failed} failed`);
process.exit(failed === 0 ? 0 : 1);
