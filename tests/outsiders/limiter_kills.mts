// rate-limiter-flexible on each of several nodes, which are killed meanwhile. Prints how many attempts each key has passed.
import { setTimeout } from "node:timers/promises";
import { Redis } from "ioredis";
import { RateLimiterRedis, RateLimiterRes } from "rate-limiter-flexible";

const [addresses, limit, seconds] = process.argv.slice(2);
const clients = addresses.split(",").map((address) => new Redis(`redis://${address}`, { enableOfflineQueue: false }).on("error", () => {}));
const limiters = clients.map((storeClient) => new RateLimiterRedis({ storeClient, points: Number(limit), duration: 3600 }));

/** Makes attempts until some were refused. Returns how many have passed. */
async function useUp(user: number): Promise<number> {
  let [passed, refused] = [0, 0];
  while (refused < 2) {
    try {
      await limiters[Math.floor(Math.random() * limiters.length)].consume(user);
      passed++;
    } catch (reason) {
      if (reason instanceof RateLimiterRes) refused++;
      else await setTimeout(20);
    }
  }
  return passed;
}

for (let user = 0, end = Date.now() + 1000 * Number(seconds); Date.now() < end; user++) {
  const passed = await Promise.all(Array.from({ length: 8 }, () => useUp(user)));
  console.log(String(passed.reduce((sum, count) => sum + count)));
}
clients.forEach((client) => client.disconnect());
