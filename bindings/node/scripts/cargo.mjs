// Builds the addon with cargo.
// Owns: which file of the build is the addon. Does not own: where it is put. Invariant: it is the addon of this machine; the process
// ends with cargo's exit code when cargo fails.
import { spawnSync } from "node:child_process";
import { fileURLToPath } from "node:url";
import { platform } from "../lib/platform.cjs";

/** Selects the addon with the features of a plain `cargo build`, so that the two share the library and its dependencies. */
export const SHARED = ["--lib", "--package", "quorate-node", "--package", "quorate", "--package", "workspace-hack"];

/** Builds it as the words for cargo say, and gives the path of the file. */
export function build(...words) {
  const env = { ...process.env };
  // Rust links musl statically by default, and then cannot make a shared library.
  if (platform.endsWith("-musl")) env.RUSTFLAGS = `${env.RUSTFLAGS ?? ""} -Ctarget-feature=-crt-static`;
  const cargo = spawnSync("cargo", ["build", ...words, "--message-format", "json-render-diagnostics"], {
    cwd: fileURLToPath(new URL("..", import.meta.url)),
    env,
    encoding: "utf8",
    stdio: ["ignore", "pipe", "inherit"],
    maxBuffer: 2 ** 28,
  });
  if (cargo.error) throw cargo.error;
  if (cargo.status !== 0) process.exit(cargo.status ?? 1);
  const artifact = cargo.stdout
    .split("\n")
    .filter((line) => line.startsWith("{"))
    .map((line) => JSON.parse(line))
    .findLast(({ reason, target }) => reason === "compiler-artifact" && target.name === "quorate_node");
  return artifact.filenames.find((name) => /\.(so|dylib|dll)$/.test(name));
}
