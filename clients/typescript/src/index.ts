export type { Call } from "./call.js";
export { Client, type ClientOptions } from "./client.js";
export {
  Fail,
  JobFailed,
  JobNotFound,
  Rejected,
  RetryAfter,
  Snooze,
  Stopped,
  Unavailable,
  WaybillError,
} from "./errors.js";
export type { Send } from "./hooks.js";
export type { JobFunction } from "./job-function.js";
export { Job } from "./job.js";
export type { Json } from "./json.js";
export type { SendOptions } from "./message.js";
export type { Transaction } from "./outbox.js";
export type { Output } from "./output.js";
export { Queue, type QueueOptions, work } from "./queue.js";
export type { Run } from "./run.js";
export type { PutScheduleOptions, Schedule, ScheduleOptions, Schedules } from "./schedule.js";
export type { Status } from "./status.js";
export type { WorkOptions } from "./worker/options.js";
