/** Marks a queue with its library's `work`. The command is a bundle of its own, and finds it so. */
export const WORK: unique symbol = Symbol.for("waybill.work");
