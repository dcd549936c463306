// Counts with node-redis through TLS. Arguments: host, port, user, token, CA file.
import { readFileSync } from "node:fs";
import { createClient } from "redis";

const [host, port, user, token, ca] = process.argv.slice(2);
const socket = { tls: true, ca: readFileSync(ca), reconnectStrategy: false } as const;
const counts = await createClient({ url: `rediss://${user}:${token}@${host}:${port}`, socket }).connect();
const [first, second, read] = [await counts.incr("node"), await counts.incrBy("node", 4), await counts.get("node")];
const all = await Promise.all(Array.from({ length: 1000 }, () => counts.incr("node")));
console.log(first, second, read, all.at(-1), await counts.del("node"));
await counts.close();
