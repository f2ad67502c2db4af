// An S3 bucket in memory, which counts its requests and answers each after a fixed time. It checks no signature.
import { once } from "node:events";
import { createServer } from "node:http";
import { buffer } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

const PATH = "/bucket/";
const ABSENT = { status: 404, body: "<Error><Code>NoSuchKey</Code></Error>" };

export class Bucket {
  requests = 0;
  /** Returns how much longer a request with this body takes. @type {(body: Buffer) => number} */
  transferMs = () => 0;
  /** An object that was written less than this long ago refuses a write, as on R2 and Google Cloud Storage. */
  rewriteMs = 0;
  /** The variables with which a game uses this bucket as its store. */
  env;
  #objects = new Map();
  #versions = 0;

  /** @param {string} ip @param {number} requestMs */
  static async start(ip, requestMs) {
    const bucket = new Bucket();
    const server = createServer(async (request, response) => {
      bucket.requests++;
      const bytes = await buffer(request).catch(() => undefined);
      // The sender was killed in the middle of its request.
      if (!bytes) return;
      await sleep(requestMs / 2 + bucket.transferMs(bytes));
      const { status = 200, etag, body } = bucket.#answer(request, bytes);
      await sleep(requestMs / 2);
      response.writeHead(status, etag && { etag }).end(body);
    });
    server.keepAliveTimeout = 0;
    await once(server.listen(0, ip).unref(), "listening");
    bucket.env = {
      QUORATE_STORE: `s3:/${PATH}game`,
      AWS_ENDPOINT_URL_S3: `http://${ip}:${server.address().port}`,
      AWS_ALLOW_HTTP: "true",
      AWS_ACCESS_KEY_ID: "test",
      AWS_SECRET_ACCESS_KEY: "test",
    };
    return bucket;
  }

  /** @param {import("node:http").IncomingMessage} request @param {Buffer} body */
  #answer({ method, url, headers }, body) {
    const { pathname, searchParams } = new URL(url, this.env.AWS_ENDPOINT_URL_S3);
    const name = pathname.slice(PATH.length);
    const old = this.#objects.get(name);
    if (method === "GET") return name ? (old ?? ABSENT) : this.#list(searchParams.get("prefix"));
    if (method === "DELETE") {
      this.#objects.delete(name);
      return { status: 204 };
    }
    if (headers["if-none-match"] && old) return { status: 412 };
    if (headers["if-match"] && headers["if-match"] !== old?.etag) return { status: 412 };
    if (old && performance.now() - old.writtenAt < this.rewriteMs) return { status: 429 };
    const etag = `"${++this.#versions}"`;
    this.#objects.set(name, { etag, body, writtenAt: performance.now() });
    return { etag };
  }

  /** @param {string} prefix */
  #list(prefix) {
    const names = [...this.#objects.keys()].filter((name) => name.startsWith(prefix)).sort();
    const entries = names.map((name) => `<Contents><Key>${name}</Key></Contents>`).join("");
    return { body: `<ListBucketResult><IsTruncated>false</IsTruncated>${entries}</ListBucketResult>` };
  }
}
