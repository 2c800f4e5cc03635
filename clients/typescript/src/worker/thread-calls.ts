// In the keeper's thread: the calls that it makes for a blocked event loop.
import { Agent as HttpAgent, request as http } from "node:http";
import { Agent as HttpsAgent, request as https } from "node:https";
import type { Target } from "../events.js";
import { ProgressBox } from "../progress-box.js";
import { pause } from "../time.js";
import type { ProgressTerms } from "./keeper-messages.js";
import { CLOSE_MS } from "./limits.js";

const LOOK_MS = 250;
/** A free event loop sends a report within fewer looks than this. */
const PATIENT_LOOKS = 3;
const AGENT = { keepAlive: true, maxSockets: 8 };
const httpAgent = new HttpAgent(AGENT);
const httpsAgent = new HttpsAgent(AGENT);

/** Makes one try, and returns whether it has succeeded. */
export function call(target: Target, method: string, path: string, body = {}): Promise<boolean> {
  const { origin, prefix, headers, ca } = target;
  const isSecure = origin.startsWith("https:");
  const agent = isSecure ? httpsAgent : httpAgent;
  const signal = AbortSignal.timeout(CLOSE_MS);
  const options = { method, path: prefix + path, headers, ca, agent, signal };
  return new Promise((resolve) => {
    (isSecure ? https : http)(origin, options)
      .on("response", (response) => resolve(response.resume().statusCode === 200))
      .on("error", () => resolve(false))
      .end(method === "POST" ? JSON.stringify(body) : undefined);
  });
}

/** Sends the reports of one job that its own thread leaves unsent, until the job ends. */
export async function relayProgress({
  target,
  receiptHandle,
  memory,
}: ProgressTerms): Promise<void> {
  const box = new ProgressBox(memory);
  let delivered = 0;
  let relayed = 0;
  let looks = 0;
  for (; !box.isClosed; await pause(LOOK_MS)) {
    const { version } = box;
    if (box.delivered !== delivered || version === delivered) looks = 0;
    delivered = box.delivered;
    // A repeated report would restart the stall timeout of a job that hangs.
    if (++looks <= PATIENT_LOOKS || version === relayed) continue;
    const progress = readWhole(box);
    const entries = [{ receiptHandle, progress }];
    if (progress && (await call(target, "POST", "/leases/extend", { entries }))) relayed = version;
  }
}

/** A job may report in a tight loop, so one try would often meet a half-written report. */
function readWhole(box: ProgressBox): object | undefined {
  for (let tries = 0; tries < 1000; tries++) {
    const progress = box.read();
    if (progress) return progress;
  }
  return undefined;
}
