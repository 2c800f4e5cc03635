// What the library says to a server that is older than itself.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { it } from "node:test";
import { Client, Queue } from "waybill-queue";

const ERROR = { code: "BAD_REQUEST", message: "unknown field `partial`", retryable: false };

// Behind a balancer, only the first call may reach a sidecar that is upgraded.
for (const apiLevel of [undefined, 2]) {
  it(`names a sidecar of 0.4.0 at once, after a first response of level ${apiLevel}`, async (t) => {
    const server = createServer((request, response) => {
      const isKnown = request.method === "PUT" && request.url === "/v1/queues/q";
      response.statusCode = isKnown ? 200 : 400;
      response.end(JSON.stringify({ apiLevel, settings: {}, error: ERROR }));
    }).listen(0, "127.0.0.1");
    t.after(() => server.close().closeAllConnections());
    await once(server, "listening");
    const endpoint = `127.0.0.1:${(server.address() as AddressInfo).port}`;
    const queue = new Queue("q", { client: new Client({ endpoint, logger: { warn: () => 0 } }) });
    const expected = { code: "SERVER_TOO_OLD", message: /older than this library/ };
    await assert.rejects(queue.job("echo", () => 1).send(), expected);
    await assert.rejects(queue.work({ signal: t.signal }), expected);
  });
}
