// Counts with ioredis through TLS. Arguments: host, port, user, token, CA file.
import { readFileSync } from "node:fs";
import { Redis } from "ioredis";

const [host, port, user, token, ca] = process.argv.slice(2);
const counts = new Redis(`rediss://${user}:${token}@${host}:${port}`, { tls: { ca: readFileSync(ca) }, retryStrategy: null });
const [first, second, read] = [await counts.incr("ioredis"), await counts.incrby("ioredis", 4), await counts.get("ioredis")];
const pipeline = counts.pipeline();
for (let sent = 0; sent < 1000; sent++) pipeline.incr("ioredis");
const last = (await pipeline.exec())?.at(-1)?.[1];
console.log(first, second, read, last, await counts.del("ioredis"));
await counts.quit();
