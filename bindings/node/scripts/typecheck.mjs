// Checks the types of the package's JavaScript, and of any further files: `node typecheck.mjs [FILE]...`.
// `tsc` itself cannot leave out a file that a checked one imports.
import { existsSync } from "node:fs";
import { resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { API, formatDiagnostics } from "typescript/sync";
import { UNCHECKED } from "./unchecked.mjs";

const root = fileURLToPath(new URL("..", import.meta.url));
if (!existsSync(resolve(root, "examples/colyseus/node_modules/@colyseus/core"))) {
  console.error("The check needs the types of Colyseus: run `npm install` in examples/colyseus.");
  process.exit(1);
}

using api = new API();
const config = api.parseConfigFile(resolve(root, "tsconfig.check.json"));
const unchecked = new Set(UNCHECKED.map((file) => resolve(root, file)));
const files = [...config.fileNames, ...process.argv.slice(2)]
  .map((file) => resolve(file))
  .filter((file) => !unchecked.has(file));
const program = api.createProgram(files, config.options);
const errors = [
  ...config.errors,
  ...program.getProgramDiagnostics(),
  ...program.getGlobalDiagnostics(),
  ...program.getSyntacticDiagnostics(files),
  ...program.getSemanticDiagnostics(files),
];
process.stdout.write(formatDiagnostics(errors, api));
console.log(`${errors.length} type errors in ${files.length} files`);
process.exitCode = errors.length > 0 ? 1 : 0;
