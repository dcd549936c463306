// The Node.js client of DistributedKeyCounter.

export { Client } from "./client.ts";
export * from "./errors.ts";
export type { Hold, Namespace } from "./namespace.ts";
export type * from "./types.ts";
