// Batches of several requests, and listings of several pages.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { Client } from "distributed-key-counter";
import { failure, HOUR_MS, paused, unique } from "./fixture.js";

const client = new Client();
after(() => client.close());

const times = (length, row) => Array.from({ length }, (_, number) => row(number));

test("a batch with too many keys or bytes is split, and keeps the order of its rows", async () => {
    const counters = await client.createNamespace(unique(), { everyMs: 366 * 24 * HOUR_MS });
    const key = (number) => `${number % 16_384}`;
    const counts = times(16_385, (number) => (number < 16_384 ? 1 : 2));
    assert.deepEqual(await counters.incrementMany(times(16_385, (number) => [key(number), 1])), counts);
    assert.deepEqual(await counters.getMany(times(16_385, key)), counts.with(0, 2));

    const long = times(1500, (number) => [`${number}`.padEnd(340, "€"), number]);
    assert.deepEqual(await counters.incrementMany(long), times(1500, Number));
    assert.deepEqual(await counters.deleteMany(long.map(([key]) => key)), times(1500, Number));
    const expiring = times(6000, (number) => [`t${number}`, number]);
    const plain = await client.createNamespace(unique());
    assert.deepEqual(await plain.incrementMany(expiring, { ttlMs: HOUR_MS }), times(6000, Number));
});

test("linked calls are split between calls, and all are checked before the first is sent", async () => {
    const meter = await client.createNamespace(unique(), { metered: true, maximum: 9 });
    const call = (number) => {
        const key = `c${number}`;
        return { key, amount: 1, id: `${number}`.padEnd(256), also: times(8, (team) => `${key}/${team}`) };
    };
    const calls = times(1000, call);
    for (const wrong of [{ also: ["another/group"] }, { amount: -1 }]) {
        const invalid = meter.reserveMany(calls.with(-1, { ...call(999), ...wrong }), { ttlMs: HOUR_MS });
        await assert.rejects(invalid, { name: "RangeError", message: /positions count from row \d+/ });
    }
    assert.equal((await meter.lookup("c0")).held, 0);

    const partial = await failure(meter.reserveMany(calls.with(998, { ...call(998), amount: 10 }), { ttlMs: HOUR_MS }));
    assert.deepEqual([partial.name, partial.mayBeApplied, [...partial.errors.keys()]], ["PartialError", true, [998]]);
    assert.deepEqual([partial.errors.get(998).key, partial.results[999].held], ["c998", 1]);
    assert.deepEqual(await meter.releaseMany(calls), Array(1000).fill(true).with(998, false));
});

test("a batch stops at a request that fails, and tells which rows were not sent", async () => {
    const key = unique();
    await client.increment(key, 0);
    const deltas = times(2100, (number) => [number < 2099 ? key.padEnd(1000) : key, 1]);
    let partial;
    {
        await using _ = await paused();
        partial = await failure(client.incrementMany(deltas, { timeoutMs: 200 }));
    }
    assert.deepEqual([partial.name, partial.mayBeApplied, partial.errors.size], ["PartialError", true, 2100]);
    const [first, last] = [partial.errors.get(0), partial.errors.get(2099)];
    assert.deepEqual([first.name, last.name, last.mayBeApplied], ["UnknownError", "UnreachableError", false]);
    await client.resolve(first.requestId);
    assert.equal(await client.get(key), 0);
    await assert.rejects(client.namespace(unique()).incrementMany(deltas), { code: "NO_NAMESPACE" });
});

test("closing waits for all requests of a batch", async () => {
    const [own, key] = [new Client(), unique()];
    const counts = own.incrementMany(Array(40_000).fill([key, 1]));
    await own.close();
    assert.equal((await counts).at(-1), 40_000);
    await assert.rejects(own.getMany(Array(40_000).fill(key)), { message: "the client is closed" });
});

test("usage has every key once, whichever of a count, a stored limit and a top-up it has", async () => {
    const name = unique();
    const meter = (await client.createNamespace(name, { every: "month", metered: true, maximum: 5 })).at(Date.now());
    // The bits of a customer's number say what it has. Long keys make pages that the addon does not copy.
    const customers = times(4000, (number) => ({ key: `${number}`.padEnd(500), number }));
    const having = (bit) => customers.filter(({ number }) => number & bit).map(({ key }) => key);
    await meter.incrementMany(having(1).map((key) => [key, 1]));
    const limits = client.namespace(`${name}:limits`);
    await Promise.all([...having(2), "1/user:*"].map((key) => limits.set(key, 10)));
    const topUps = client.namespace(`${name}:topups`).at(Date.now());
    await topUps.incrementEvents(having(4).map((key) => ({ key, delta: 100, id: "1" })));

    const expected = customers
        .filter(({ number }) => number % 8 !== 0)
        .map(({ key, number }) => ({
            key,
            count: number & 1,
            held: 0,
            limit: (number & 2 ? 10 : 5) + (number & 4) * 25,
        }));
    const sorted = async (rows) => (await Array.fromAsync(rows)).sort((a, b) => a.key - b.key);
    assert.deepEqual(await sorted(meter.usage()), expected);
    assert.deepEqual(
        await sorted(meter.usage({ above: 20 })),
        expected.filter(({ key }) => key % 8 === 1),
    );
});
