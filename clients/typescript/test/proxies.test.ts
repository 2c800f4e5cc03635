// Responses that are a proxy's own.
import assert from "node:assert/strict";
import { it } from "node:test";
import { standalone, until } from "./processes.js";
import { reaches, Scene } from "./scene.js";

const server = await standalone();

it("a proxy's 404 is a wrong endpoint at first, and an outage after a success", async (t) => {
  const scene = await Scene.open(t, server);
  const one = scene.queue.job("one", () => 1);
  scene.refusal = 404;
  scene.refuses = () => true;
  await assert.rejects(scene.queue.work({ signal: t.signal }), { code: "UNEXPECTED_RESPONSE" });

  scene.refuses = () => false;
  const stop = scene.work();
  await reaches(await one.send(), "succeeded");
  const refused: string[] = [];
  scene.refuses = ({ path }) => refused.push(path) > 0;
  for (const { response } of scene.requests("")) response.destroy();
  for (const call of ["/sessions", "/receive"]) {
    await until(() => refused.filter((path) => path.endsWith(call)).length >= 2);
  }
  scene.refuses = () => false;
  await reaches(await one.send(), "succeeded");
  await stop();
  assert.match(scene.warnings.join("\n"), /retrying: status 404 .* check the proxy/);
});
