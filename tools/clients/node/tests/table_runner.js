// Runs requests.txt with the Node.js client. tools/xtask/src/clients/table.rs describes the input.

import { createInterface } from "node:readline";
import { Client, OutOfBoundsError, PeriodClosedError, RefusedError } from "distributed-key-counter";

const optional = (word, convert) => (word === undefined ? undefined : convert(word));
const milliseconds = (word) => optional(word, (seconds) => seconds * 1000);
const counted = ({ count, isNew }) => (isNew ? count : `duplicate ${count}`);
const state = ({ state, count, held }) => `${state} ${count} ${held}`;
const items = (rows) => rows.map(({ key, count }) => `${key}=${count}`).join(" ");

/** The function that runs each verb. One that returns nothing has the result `ok`. */
function verbs(client, words) {
    const [, name, key, number, min, max, ttl, time, every, periods, keep, offset, idTtl, id, zone, ...rest] = words;
    const [linked, metered, groups, above, oneShard] = rest;
    const [amount, minimum, maximum] = [number, min, max].map((word) => optional(word, BigInt));
    const [ttlMs, at, idTtlMs] = [ttl, time, idTtl].map(milliseconds);
    const also = linked?.split(",");
    const namespace = name === undefined ? client : client.namespace(name);
    const counters = at === undefined ? namespace : namespace.at(at);

    const create = async (existOk) => {
        const period = /^\d/.test(every) ? { everyMs: milliseconds(every) } : { every, zone };
        const settings = { keep: every && 60, minimum, maximum, metered: !!metered, oneShard: !!oneShard, existOk };
        await client.createNamespace(name, { ...period, ...settings });
    };
    return {
        create: () => create(false),
        ensure: () => create(true),
        incr: async () =>
            id === undefined
                ? counters.increment(key, amount, { minimum, maximum, ttlMs })
                : counted(await counters.incrementOnce(key, amount, { id, also, minimum, maximum, idTtlMs })),
        reserve: async () => state(await counters.reserve(key, amount, { id, also, ttlMs, maximum })),
        settle: async () => counted(await counters.settle(key, amount, { id, also, idTtlMs })),
        release: async () => ((await counters.release(key, { id, also })) ? "yes" : "no"),
        lookup: async () => state(await counters.lookup(key, { id })),
        correct: async () => counted(await counters.correct(key, amount, { id, also })),
        allowed: async () => (await counters.lookup(key)).limit ?? "none",
        holds: async () => (await counters.holds(key)).map((hold) => hold.amount).join(" "),
        erase: async () => void (await counters.erase(key)),
        usage: async () => {
            const rows = await Array.fromAsync(counters.usage({ above: optional(above, Number), groups: !!groups }));
            return rows.map(({ key, count, held, limit }) => `${key}=${count}+${held}/${limit ?? ""}`).join(" ");
        },
        list: async () => items(await Array.fromAsync(counters.items({ prefix: key, groups: !!groups }))),
        cap: async () => (await counters.incrementCapped(key, amount, { minimum, maximum })).count,
        get: async () => (await counters.get(key)) ?? 0,
        delete: async () => (await counters.delete(key)) ?? 0,
        set: async () => void (await counters.set(key, amount, { ttlMs })),
        expire: async () => void (await counters.expire(key, ttlMs ?? null)),
        expires: async () => (Number.isFinite(await counters.ttl(key)) ? "yes" : "no"),
        series: async () =>
            (await counters.series(key, { periods: Number(periods) })).map((row) => row.count).join(" "),
        top: async () => items(await counters.top(Number(number), { periods: optional(periods, Number) })),
        range: async () => items(await counters.top(Number(number), { offset: Number(offset) })),
        rank: async () => (await counters.rank(key)) ?? 0,
        keys: () => counters.countKeys({ minimum, maximum }),
        settings: async () => {
            const { minimum, maximum, every, everyMs, zone, keep } = (await client.namespaces()).get(name);
            return `${minimum} ${maximum} ${every ? `${every} in ${zone}` : everyMs / 1000} ${keep ?? 0}`;
        },
        change: () => client.setNamespace(name, { keep: optional(keep, Number), minimum, maximum }),
        close: () => client.closePeriods(name, { through: at }),
        reopen: () => (at === undefined ? client.reopenAllPeriods(name) : client.reopenPeriod(name, { at })),
        clear: () => client.clearNamespace(name),
        drop: () => client.dropNamespace(name),
    };
}

function resultOf(error, verb) {
    if (error instanceof OutOfBoundsError && verb !== "set") {
        return `${error.isNew ? "" : "duplicate "}limit ${error.count} ${verb === "reserve" ? error.held : ""}`;
    }
    if (error instanceof PeriodClosedError) return "closed";
    if (error instanceof RefusedError) return "refused";
    if (error instanceof RangeError) return "invalid";
    throw error;
}

await using client = new Client({ bigint: true });
for await (const line of createInterface(process.stdin)) {
    const words = line.split(" ").map((word) => (word === "-" ? undefined : word));
    const [verb] = words;
    const call = verbs(client, words)[verb]();
    console.log(String((await call.catch((error) => resultOf(error, verb))) ?? "ok"));
}
