// Many callers that share a client, for `cargo xtask clients --bench`, which describes the arguments and the output.

import { readFileSync } from "node:fs";
import { Client } from "distributed-key-counter";
import { Redis } from "ioredis";

const KEYS = 1024;
const BATCH_EVENTS = 100;
const TTL_SECONDS = 60;
/** The scripts with which `dkc-bench events` measures Redis. */
const SCRIPTS = new URL("../../dkc-bench/src/events/", import.meta.url);

/** The calls of a client by their kind. Each takes the number of the call. */
interface Contestant {
    calls: Record<string, (number: number) => Promise<unknown>>;
    counts(): Promise<unknown[]>;
    close(): Promise<unknown>;
}

const [name, kind = "", endpoint = "", callers, calls, run] = process.argv.slice(2);
const prefix = kind === "throttle" ? "limit" : "bench";
const keys = Array.from({ length: KEYS }, (_, number) => `${prefix}:${String(number).padStart(10, "0")}`);
const keyOf = (number: number): string => keys[number % KEYS] ?? "";
const idOf = (number: number): string => `${run}:${number}`;
const eventsOf = (batch: number): number[] =>
    Array.from({ length: BATCH_EVENTS }, (_, row) => batch * BATCH_EVENTS + row);

function native(): Contestant {
    const client = new Client({ endpoints: endpoint });
    const ttlMs = TTL_SECONDS * 1000;
    return {
        calls: {
            event: (number) => client.incrementOnce(keyOf(number), 1, { id: idOf(number), idTtlMs: ttlMs }),
            async hold(number) {
                const hold = await client.hold(keyOf(number), 1, { id: idOf(number), ttlMs, idTtlMs: ttlMs });
                await hold?.settle(1);
            },
            batch(batch) {
                const events = eventsOf(batch).map((number) => ({ key: keyOf(number), delta: 1, id: idOf(number) }));
                return client.incrementEvents(events, { idTtlMs: ttlMs });
            },
            async throttle(number) {
                const { allowed } = await client.throttle(keyOf(number), { rate: 1, burst: 1_000_000 });
                if (!allowed) throw new Error("a bucket is empty");
            },
        },
        counts: () => client.getMany(keys),
        close: () => client.close(),
    };
}

async function ioredis(enableAutoPipelining: boolean): Promise<Contestant> {
    const redis = new Redis(`redis://${endpoint}`, { enableAutoPipelining });
    const load = async (script: string): Promise<string> =>
        String(await redis.script("LOAD", readFileSync(new URL(`${script}.lua`, SCRIPTS), "utf8")));
    const [count, reserve, settle] = [await load("count"), await load("reserve"), await load("settle")];
    return {
        calls: {
            event: (number) => redis.evalsha(count, 2, idOf(number), keyOf(number), TTL_SECONDS),
            async hold(number) {
                await redis.evalsha(reserve, 2, idOf(number), keyOf(number), TTL_SECONDS, 1, Number.MAX_SAFE_INTEGER);
                await redis.evalsha(settle, 2, idOf(number), keyOf(number), TTL_SECONDS);
            },
            batch(batch) {
                const words: string[] = [];
                for (const number of eventsOf(batch)) words.push(idOf(number), keyOf(number));
                return redis.evalsha(count, words.length, ...words, TTL_SECONDS);
            },
        },
        counts: () => redis.mget(keys),
        close: () => redis.quit(),
    };
}

/** Makes the calls from `first` on, and returns their latencies in milliseconds. */
async function callAll(
    call: (number: number) => Promise<unknown>,
    first: number,
    total: number,
): Promise<Float64Array> {
    const latencies = new Float64Array(total);
    let next = 0;
    const caller = async (): Promise<void> => {
        while (next < total) {
            const [index, began] = [next++, performance.now()];
            await call(first + index);
            latencies[index] = performance.now() - began;
        }
    };
    await Promise.all(Array.from({ length: Number(callers) }, caller));
    return latencies;
}

if (run === undefined || !["dkc", "ioredis", "ioredis-pipelining"].includes(name ?? "")) {
    throw new Error("usage: benchmark.ts dkc|ioredis|ioredis-pipelining KIND HOST:PORT CALLERS CALLS RUN");
}
const contestant = name === "dkc" ? native() : await ioredis(name === "ioredis-pipelining");
const call = contestant.calls[kind];
if (!call) throw new Error(`the kind must be one of ${Object.keys(contestant.calls).join(", ")}`);
const sum = async (): Promise<number> => (await contestant.counts()).reduce((all: number, one) => all + Number(one), 0);

const measured = Number(calls);
const warmUp = Math.floor(measured / 10) + 1;
const before = await sum();
await callAll(call, 0, warmUp);

const [start, cpuStart] = [performance.now(), process.cpuUsage()];
const latencies = await callAll(call, warmUp, measured);
const [elapsed, { user, system }] = [performance.now() - start, process.cpuUsage(cpuStart)];

const [sent, counted] = [(warmUp + measured) * (kind === "batch" ? BATCH_EVENTS : 1), (await sum()) - before];
if (kind !== "throttle" && counted !== sent) throw new Error(`${sent} events were sent, but ${counted} were counted`);
await contestant.close();

latencies.sort();
const [p50 = 0, p99 = 0] = [0.5, 0.99].map((share) => latencies[Math.floor(measured * share)]);
console.log(
    [elapsed, (user + system) / 1000, p50, p99].map((milliseconds) => Math.round(milliseconds * 1e6)).join(" "),
);
