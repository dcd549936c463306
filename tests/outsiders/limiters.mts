// Runs unmodified rate limiters for Node. Each function makes one with a limit of 3 in a window of some seconds.
import { once } from "node:events";
import type { AddressInfo } from "node:net";
import { setTimeout } from "node:timers/promises";
import fastifyRateLimit from "@fastify/rate-limit";
import express from "express";
import { rateLimit } from "express-rate-limit";
import fastify from "fastify";
import { Redis } from "ioredis";
import { RedisStore } from "rate-limit-redis";
import { RateLimiterRedis, RateLimiterRes } from "rate-limiter-flexible";
import { createClient } from "redis";

/** Makes one attempt, and returns whether it may pass. */
type Attempt = () => Promise<boolean>;
type Make = (key: string, seconds: number) => Promise<Attempt>;

const url = `redis://127.0.0.1:${process.argv[2]}`;
const [ioredis, nodeRedis] = [new Redis(url), await createClient({ url }).connect()];

function passes(status: number): boolean {
  if (status !== 200 && status !== 429) throw new Error(`status ${status}`);
  return status === 200;
}

const withFlexible = (storeClient: unknown, useRedisPackage: boolean): Make => async (key, duration) => {
  const limiter = new RateLimiterRedis({ storeClient, useRedisPackage, points: 3, duration });
  return async () => {
    // It reads with MULTI.
    await limiter.get(key);
    return limiter.consume(key).then(() => true, (reason) => (reason instanceof RateLimiterRes ? false : Promise.reject(reason)));
  };
};

const withExpress: Make = async (prefix, seconds) => {
  const store = new RedisStore({ prefix, sendCommand: (...words: string[]) => nodeRedis.sendCommand(words) });
  const app = express().use(rateLimit({ limit: 3, windowMs: 1000 * seconds, store }));
  const server = app.get("/", (_, response) => void response.end()).listen(0, "127.0.0.1");
  await once(server, "listening");
  return async () => passes((await fetch(`http://127.0.0.1:${(server.address() as AddressInfo).port}`)).status);
};

const withFastify: Make = async (nameSpace, seconds) => {
  const app = fastify();
  await app.register(fastifyRateLimit, { redis: ioredis, nameSpace, max: 3, timeWindow: 1000 * seconds });
  app.get("/", async () => "page");
  return async () => passes((await app.inject("/")).statusCode);
};

const withPipeline: Make = async (key, seconds) => async () =>
  Number((await ioredis.pipeline().incr(key).expire(key, seconds).exec())?.[0][1]) <= 3;

const limiters: [string, Make][] = [
  ["rate-limiter-flexible on ioredis", withFlexible(ioredis, false)],
  ["rate-limiter-flexible on node-redis", withFlexible(nodeRedis, true)],
  ["express-rate-limit", withExpress],
  ["@fastify/rate-limit", withFastify],
  ["ioredis with a pipeline", withPipeline],
];

async function check([name, make]: [string, Make]): Promise<string> {
  const [long, short] = [await make(`long ${name}`, 3600), await make(`short ${name}`, 1)];
  let [passed, wasRefused] = [0, false];
  for (let attempts = 0; attempts < 10; attempts++) passed += Number(await long());
  for (let attempts = 0; attempts < 100 && !wasRefused; attempts++) wasRefused = !(await short());
  await setTimeout(3000);
  return `${name}: passed ${passed} of 10, and a short limit has ${wasRefused && (await short()) ? "ended" : "failed"}`;
}

process.stdout.write((await Promise.all(limiters.map(check))).join("\n") + "\n", () => process.exit());
