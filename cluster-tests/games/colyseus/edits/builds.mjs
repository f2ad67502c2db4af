// Builds releases of the games as their authors would. A release is a folder with `server.mjs`, and a folder for each room type.
import { execFile } from "node:child_process";
import { mkdirSync, readFileSync, readdirSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { promisify } from "node:util";
import * as esbuild from "esbuild";

/** As in the project template of Colyseus. */
const OPTIONS = { target: "ES2022", experimentalDecorators: true, useDefineForClassFields: false };

function write(path, text) {
  mkdirSync(dirname(path), { recursive: true });
  writeFileSync(path, text);
}

async function tsc(folder, module) {
  // Checking would need the types of Colyseus, which take seconds to read.
  const unchecked = { noCheck: true, noResolve: true, types: [] };
  const compilerOptions = { ...OPTIONS, ...unchecked, module, rootDir: "src", outDir: "dist" };
  const project = join(folder, "tsconfig.build.json");
  write(project, JSON.stringify({ compilerOptions, include: ["src"] }));
  await promisify(execFile)("tsc", ["--project", project]);
}

async function minifyEach(folder) {
  for (const name of readdirSync(folder, { recursive: true }).filter((path) => path.endsWith(".js"))) {
    const path = join(folder, name);
    write(path, (await esbuild.transform(readFileSync(path, "utf8"), { minify: true, format: "esm" })).code);
  }
}

const bundle = (folder, minify) =>
  esbuild.build({
    absWorkingDir: folder,
    entryPoints: ["src/index.ts"],
    outfile: "dist/index.js",
    bundle: true,
    packages: "external",
    platform: "node",
    format: "esm",
    minify,
  });

export const BUILDS = {
  tsc: { compile: (folder) => tsc(folder, "ES2022") },
  "tsc-commonjs": { isCommonJs: true, compile: (folder) => tsc(folder, "CommonJS") },
  tsx: { entry: "src/index.ts", execArgv: ["--import", "tsx"] },
  esbuild: { compile: (folder) => bundle(folder, false) },
  "tsc-minified": {
    isMinified: true,
    compile: (folder) => tsc(folder, "ES2022").then(() => minifyEach(join(folder, "dist"))),
  },
  "esbuild-minified": { isMinified: true, compile: (folder) => bundle(folder, true) },
};

/** Builds a release from the sources of each room type, and returns the place of a process that runs it. */
export async function buildRelease(folder, build, sourcesByType) {
  const { compile, entry = "dist/index.js", execArgv, isCommonJs } = BUILDS[build];
  write(join(folder, "package.json"), JSON.stringify({ name: "game", type: isCommonJs ? "commonjs" : "module" }));
  // One process loads both releases, and tsx applies its options only to the files that are included.
  write(join(folder, "tsconfig.json"), JSON.stringify({ compilerOptions: OPTIONS, include: ["../*/*/src"] }));
  write(join(folder, "server.mjs"), `import "${new URL("server.mjs", import.meta.url)}";\n`);
  const types = {};
  for (const [type, files] of Object.entries(sourcesByType)) {
    for (const [path, text] of Object.entries(files))
      write(
        join(folder, type, path.startsWith("vendor/") ? path.replace("vendor", "node_modules") : `src/${path}`),
        text,
      );
    await compile?.(join(folder, type));
    types[type] = join(folder, type, entry);
  }
  const place = { file: join(folder, "server.mjs"), isCommonJs, types };
  return { place, options: { cwd: folder, node: [process.execPath, ...(execArgv ?? [])] } };
}
