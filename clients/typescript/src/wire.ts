// The parts of the HTTP calls' bodies that the library uses. `GET /v1/openapi.json` has them all.

export interface Failure {
  code: string;
  /** Only a server that is too old leaves it out. */
  status?: number;
  message: string;
  reason?: string;
  retryable: boolean;
}

export interface Message {
  tag: string;
  body: string;
  messageId: string;
  once?: boolean;
  uniqueKey?: string;
  uniqueUntil?: string;
  retries?: number;
  retryDelayMs?: number;
  maxRetryDelayMs?: number;
  retryJitterPercent?: number;
  jobTimeoutMs?: number;
  messageGroup?: string;
  tenant?: string;
  priority?: number;
  delayMs?: number;
  deliverAt?: number;
  expireAfterMs?: number;
  expireAt?: number;
  properties?: Properties;
}

/** For a repeat, the id is that of the first job. */
export interface Sent {
  messageId: string;
  repeat?: boolean;
  tag?: string;
}

export type Properties = Record<string, string | undefined>;

export interface Received {
  messageId: string;
  topic: string;
  receiptHandle: string;
  deliveryAttempt: number;
  lastAttempt?: boolean;
  properties: Properties;
  delivery?: string;
  tag?: string;
  body?: string;
  priority?: number;
  traceparent?: string;
  checkpoint?: string;
}

export interface Progress {
  fraction?: number;
  text?: string;
}

/** An ack, a nack or an extension. */
export interface Report {
  receiptHandle: string;
  result?: string;
  error?: string;
  retry?: boolean;
  count?: boolean;
  unknown?: boolean;
  stuck?: boolean;
  delayMs?: number;
  checkpoint?: string;
  progress?: Progress;
  until?: { children: string[] };
}

/** The server gives a child its id. */
export type Child = Omit<Message, "messageId"> & { messageId?: undefined };

export interface Join {
  queue?: string;
  count?: number;
  first?: number;
  children?: Child[];
  calls?: Child[];
  withCalls?: boolean;
  from?: number;
}

export interface JoinAnswer {
  state: "new" | "sending" | "waiting" | "matching" | "ended";
  stored?: number;
  children?: Job[];
  order?: number[];
  next?: number;
  obstacle?: string;
}

export interface Job {
  messageId: string;
  state:
    | "scheduled"
    | "waiting"
    | "running"
    | "retrying"
    | "succeeded"
    | "failed"
    | "cancelled"
    | "expired"
    | "finished";
  snoozed?: boolean;
  attempts: number;
  tag?: string;
  reason?: { reason: string };
  storedAt?: number;
  startedAt?: number;
  endedAt?: number;
  worker?: string;
  progress?: Progress;
  error?: string;
  checkpoint?: string;
  result?: string;
  resultBase64?: string;
  history?: { attempt: number; error?: string }[];
  detailsHidden?: boolean;
  message?: { tag?: string; body: string };
}

export interface Jobs {
  jobs: Job[];
  notFound: string[];
  pending: string[];
}

export interface Results<Result = object> {
  results: (Result & { error?: Failure; warnings?: string[] })[];
}

/** The receive that a list of outcomes asks for. */
export interface NextJobs {
  session: string;
  queue?: string;
  queues?: string[];
  max: number;
  attemptId: string;
}

export interface OutcomeResults extends Results {
  /** Absent unless `next` was answered. */
  messages?: Received[];
}

export interface MissingBroker {
  broker: string;
  message: string;
}

export interface Counts {
  counts: Record<Exclude<Job["state"], "finished">, number>;
  unavailable?: MissingBroker[];
}

export interface Page {
  jobs: Job[];
  next?: string;
  unavailable?: MissingBroker[];
}

export interface Conditions {
  id?: string;
  tag?: string;
  tenant?: string;
  error?: string;
  cause?: string;
  since?: number;
  until?: number;
  all?: boolean;
}

export interface Change {
  jobs: number;
  refused?: number;
  refusals?: { messageId: string; reason: string }[];
  next?: string;
  unavailable?: MissingBroker[];
}
