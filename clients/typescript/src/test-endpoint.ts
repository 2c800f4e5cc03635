// The fixture is a bundle of its own, so it reaches the clients through a global.
export const TEST_SERVER = Symbol.for("waybill.testServer");
export const globals = globalThis as { [TEST_SERVER]?: { endpoint: string } };
