// The timers as they were when the library was loaded. The build puts them in the place of the
// globals, also in the bundled packages. undici waits for `setImmediate` before it reuses a socket,
// so under a test's fake timers its second request would never begin.
import { performance } from "node:perf_hooks";
import timers from "node:timers";

const { setTimeout, clearTimeout, setImmediate, clearImmediate } = timers;
const { queueMicrotask } = globalThis;
const nextTick = process.nextTick.bind(process);

export { clearImmediate, clearTimeout, performance, queueMicrotask, setImmediate, setTimeout };
export { nextTick as "process.nextTick" };
