// Builds the addon with cargo.
// Owns: which file of the build is the addon. Does not own: where it is put. Invariant: it is the addon of this machine; the process
// ends with cargo's exit code when cargo fails.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { text } from "node:stream/consumers";
import { fileURLToPath } from "node:url";
import { platform } from "../lib/platform.cjs";

/** Selects the addon with the features of a plain `cargo build`, so that the two share the library and its dependencies. */
export const SHARED = ["--lib", "--package", "quorate-node", "--package", "quorate", "--package", "workspace-hack"];

/** Selects the addon alone. It leaves out the program's allocator and the Redis client, and shares the layers with a plain `cargo build`. */
export const ADDON_ONLY = ["--lib", "--package", "quorate-node", "--package", "workspace-hack"];

/** Cargo prints nothing while it compiles one crate, and the library takes minutes. */
const PROGRESS_SECONDS = 30;

/** Builds it as the words for cargo say, and gives the path of the file. */
export async function build(...words) {
  const env = { ...process.env };
  // Rust links musl statically by default, and then cannot make a shared library.
  if (platform.endsWith("-musl")) env.RUSTFLAGS = `${env.RUSTFLAGS ?? ""} -Ctarget-feature=-crt-static`;
  const cargo = spawn("cargo", ["build", ...words, "--message-format", "json-render-diagnostics"], {
    cwd: fileURLToPath(new URL("..", import.meta.url)),
    env,
    stdio: ["ignore", "pipe", "inherit"],
  });
  let seconds = 0;
  const report = () => {
    seconds += PROGRESS_SECONDS;
    // On a terminal, the line replaces cargo's progress bar, which cargo then draws again.
    console.error(`${process.stderr.isTTY ? "\r\x1b[K" : ""}still building the addon after ${seconds} s; the crate quorate takes longest`);
  };
  const progress = setInterval(report, PROGRESS_SECONDS * 1000);
  const [messages, [code]] = await Promise.all([text(cargo.stdout), once(cargo, "close")]).finally(() => clearInterval(progress));
  if (code !== 0) process.exit(code ?? 1);
  const artifact = messages
    .split("\n")
    .filter((line) => line.startsWith("{"))
    .map((line) => JSON.parse(line))
    .findLast(({ reason, target }) => reason === "compiler-artifact" && target.name === "quorate_node");
  return artifact.filenames.find((name) => /\.(so|dylib|dll)$/.test(name));
}
