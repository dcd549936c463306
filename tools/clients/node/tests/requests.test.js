// The calls and the fields of results that requests.txt does not cover.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { Client, OutOfBoundsError, PartialError } from "distributed-key-counter";
import { failure, HOUR_MS, unique } from "./fixture.js";

const client = new Client();
after(() => client.close());

/** The current month of a metered namespace in which `a` may use 100, and `a/red` 50. */
async function meteredMonth() {
    const name = unique();
    const meter = await client.createNamespace(name, { every: "month", metered: true, maximum: 100 });
    await client.namespace(`${name}:limits`).set("a/red", 50);
    return meter.at(Temporal.Now.instant());
}

test("a batch has a result or an error for each row", async () => {
    const counters = await client.createNamespace(unique(), { maximum: 10 });
    assert.deepEqual(await counters.incrementMany(Object.entries({ a: 8, b: 2 })), [8, 2]);
    assert.deepEqual(await counters.incrementMany(new Map([["c", 1]])), [1]);
    assert.deepEqual(await counters.incrementMany([]), []);

    const partial = await failure(counters.incrementMany(Object.entries({ b: 3, a: 3 })));
    assert(partial instanceof PartialError && partial.mayBeApplied);
    assert.deepEqual([partial.results, [...partial.errors.keys()]], [[5, undefined], [1]]);
    const { key, count, limit, code } = partial.errors.get(1);
    assert.deepEqual({ key, count, limit, code }, { key: "a", count: 8, limit: 10, code: "OUT_OF_BOUNDS" });
    await assert.rejects(counters.incrementMany([["a", 3]]), { name: "PartialError", mayBeApplied: false });
    await assert.rejects(client.namespace(unique()).getMany(["a"]), { name: "RefusedError", code: "NO_NAMESPACE" });

    assert.deepEqual(await counters.ranks(["b", "none", "a"]), [2, null, 1]);
    assert.deepEqual(await counters.deleteMany(new Set(["a", "none"])), [8, null]);
    assert.deepEqual(await counters.getMany(["a", "b"]), [null, 5]);
    assert.equal(await counters.erase("b"), 1);
});

test("a hold settles or releases all its keys, and a counted id gets none", async () => {
    const month = await meteredMonth();
    const also = ["a/red"];
    const hold = await month.hold("a", 30, { id: "1", also, ttlMs: HOUR_MS });
    assert.deepEqual({ ...hold }, { count: 0, held: 30 });
    also.pop();
    assert.deepEqual(await hold.settle(20), { count: 20, isNew: true });
    assert.deepEqual(await hold.settle(20), { count: 20, isNew: false });
    assert.equal(await month.hold("a", 30, { id: "1", also: ["a/red"], ttlMs: HOUR_MS }), null);

    const second = await month.hold("a", 25, { id: "2", also: ["a/red"], ttlMs: HOUR_MS });
    const refusal = await failure(month.hold("a", 6, { id: "3", also: ["a/ann", "a/red"], ttlMs: HOUR_MS }));
    assert(refusal instanceof OutOfBoundsError && !refusal.mayBeApplied);
    assert.deepEqual([refusal.key, refusal.count, refusal.held, refusal.limit], ["a/red", 20, 25, 50]);
    assert.equal(refusal.resetsAt.toISOString().slice(8), "01T00:00:00.000Z");
    assert.deepEqual([await second.release(), await second.release()], [true, false]);
    assert.deepEqual(await month.lookup("a/red"), { count: 20, held: 0, state: "unknown", limit: 50 });
});

test("a call that omits a key is refused with its code", async () => {
    const month = await meteredMonth();
    assert.equal((await failure(month.increment("a/red", 1))).code, "OMITS_GROUP");
    await month.hold("a", 30, { id: "1", also: ["a/red"], ttlMs: HOUR_MS });
    assert.equal((await failure(month.settle("a", 20, { id: "1" }))).code, "OMITS_HELD_KEY");
});

test("the settings say that a namespace lives in one shard", async () => {
    const name = unique();
    await client.createNamespace(name, { oneShard: true });
    await using exact = new Client({ bigint: true });
    assert.equal((await exact.namespaces()).get(name).oneShard, true);
});

test("a new metered namespace refuses unknown customers, unless its maximum is null", async () => {
    const credit = await client.createNamespace(unique(), { metered: true });
    assert.equal((await failure(credit.increment("a", 1))).limit, 0);
    const open = await client.createNamespace(unique(), { metered: true, maximum: null });
    assert.equal(await open.increment("a", 1), 1);
});

test("each row of a batch has its own linked keys", async () => {
    const month = await meteredMonth();
    const rows = [
        { key: "b", amount: 1, id: "1" },
        { key: "a", amount: 2, id: "2", also: ["a/ann", "a/bob"] },
        { key: "c", amount: 3, id: "3" },
        { key: "a", amount: 60, id: "4", also: ["a/bob", "a/red"] },
    ];
    const { results, errors } = await failure(month.reserveMany(rows, { ttlMs: HOUR_MS }));
    assert.deepEqual(
        results.map((row) => row?.held),
        [1, 2, 3, undefined],
    );
    assert.deepEqual([errors.get(3).key, errors.get(3).limit], ["a/red", 50]);

    assert.deepEqual(
        (await month.settleMany(rows.slice(0, 2))).map((row) => row.count),
        [1, 2],
    );
    assert.deepEqual(await month.releaseMany(rows.slice(2)), [true, false]);
    assert.deepEqual(await month.lookupMany([{ key: "a/bob", id: "2" }, { key: "c" }]), [
        { count: 2, held: 0, state: "counted", limit: null },
        { count: 0, held: 0, state: "unknown", limit: 100 },
    ]);
    const events = ["1", "5"].map((id) => ({ key: "b", delta: 1, id }));
    assert.deepEqual(
        (await month.incrementEvents(events)).map((row) => row.isNew),
        [false, true],
    );
});

test("a listed hold is released by its handle", async () => {
    const key = unique();
    const before = Date.now();
    for (const amount of [3, 4]) await client.reserve(key, amount, { id: `${amount}`, ttlMs: HOUR_MS });
    const holds = await client.holds(key);
    assert.equal(Math.round((holds[0].deadline - before) / HOUR_MS), 1);
    assert.equal(await client.release(key, { handle: holds[1].handle }), true);
    assert.deepEqual(await client.holds(key), [holds[0]]);
});

test("a throttle says when to retry", async () => {
    const [key, bucket] = [unique(), { rate: 1, perMs: HOUR_MS, burst: 5 }];
    const take = async (options) => {
        const { allowed, remaining, retryAfterMs, resetAfterMs } = await client.throttle(key, {
            ...bucket,
            ...options,
        });
        return [allowed, remaining, Math.round(retryAfterMs / HOUR_MS), Math.round(resetAfterMs / HOUR_MS)];
    };
    assert.deepEqual(await take(), [true, 4, 0, 1]);
    assert.deepEqual(await take({ cost: 5 }), [false, 4, 1, 1]);
    assert.deepEqual(await take({ cost: 6 }), [false, 4, Infinity, 1]);
    assert.deepEqual(await take({ cost: 5, force: true }), [true, 0, 0, 6]);
});

test("TTLs are in milliseconds", async () => {
    const key = unique();
    assert.deepEqual([await client.ttl(key), await client.expire(key, HOUR_MS)], [null, false]);
    assert.equal(await client.set(key, 4, { ttlMs: 2 * HOUR_MS }), null);
    assert.equal(Math.round((await client.ttl(key)) / HOUR_MS), 2);
    const { ttlMs } = await failure(client.increment(key, 1, { maximum: 4, ttlMs: HOUR_MS }));
    assert.equal(Math.round(ttlMs / HOUR_MS), 2);
    assert.deepEqual([await client.expire(key, null), await client.ttl(key)], [true, Infinity]);
    assert.deepEqual(await client.incrementCapped(key, 9, { maximum: 6, timeoutMs: Infinity }), { count: 6, added: 2 });
});

test("reports have keys, ranks and increases", async () => {
    const counters = await client.createNamespace(unique());
    await counters.incrementMany(Object.entries({ a: 4, b: 3, c: 2, d: 1 }));
    assert.deepEqual(await counters.around("d", 1), [
        { rank: 3, key: "c", count: 2 },
        { rank: 4, key: "d", count: 1 },
    ]);
    assert.deepEqual(await counters.around("none", 1), []);
    assert.deepEqual(await counters.trending(1, { lastMs: HOUR_MS }), [{ key: "a", increase: 4, error: 0 }]);
});

test("a date is in the zone of the namespace, whose settings can be read and changed", async () => {
    const [name, zone] = [unique(), "America/Lima"];
    const days = await client.createNamespace(name, { every: "day", zone, keep: 9, minimum: 0, maximum: 50 });
    const date = Temporal.Now.plainDateISO(zone).subtract({ days: 2 });
    const start = new Date(date.toZonedDateTime(zone).epochMilliseconds);
    await days.at(date).increment("a", 7);
    assert.deepEqual(await days.at(start).series("a", { periods: 1 }), [
        { start, utcOffsetMs: -5 * HOUR_MS, count: 7 },
    ]);

    await days.at(start).reserve("a", 1, { id: "1", ttlMs: HOUR_MS, idTtlMs: 100 * HOUR_MS });
    await client.closePeriods(name, { through: date, force: true });
    await client.setNamespace(name, { maximum: null, idTtlMs: 2 * HOUR_MS });
    // The tests of other clients may have left bounds that no number can hold.
    await using exact = new Client({ bigint: true });
    assert.deepEqual((await exact.namespaces()).get(name), {
        ...{ every: "day", zone, everyMs: null, keep: 9, minimum: 0n, maximum: null },
        ...{ idTtlMs: 2 * HOUR_MS, closedThrough: start, reopened: null, role: null, oneShard: false },
    });
});

test("a listing has every key once, and lets the event loop run", async () => {
    const counters = await client.createNamespace(unique());
    const total = 16_000;
    await counters.incrementMany(Array.from({ length: total }, (_, number) => [`${number}`, number + 1]));

    const seen = new Set();
    let [rowsInTurn, longestTurn] = [0, 0];
    for await (const { key, count } of counters.items()) {
        assert(count === Number(key) + 1 && !seen.has(key));
        seen.add(key);
        if (rowsInTurn++ === 0) setImmediate(() => (rowsInTurn = 0));
        longestTurn = Math.max(longestTurn, rowsInTurn);
    }
    assert.equal(seen.size, total);
    assert(longestTurn <= 1024, `${longestTurn} rows in one turn`);

    const controller = new AbortController();
    const listing = counters.items({ signal: controller.signal });
    await listing.next();
    controller.abort();
    await assert.rejects(listing.next(), { name: "AbortError", mayBeApplied: false });
});
