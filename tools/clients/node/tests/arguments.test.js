// Arguments reach the servers unchanged, or not at all. So do counts on their way back.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { Client, OutOfBoundsError, UnsafeIntegerError } from "distributed-key-counter";
import { failure, unique } from "./fixture.js";

const client = new Client();
after(() => client.close());

test("an invalid argument is named, and nothing is sent", async () => {
    const key = unique();
    const event = { key, delta: 1, id: "1" };
    const cases = [
        [() => client.increment(key, 1.5), RangeError, /delta must be an integer, not 1.5/],
        [() => client.increment(key, NaN), RangeError, /delta must be an integer, not NaN/],
        [() => client.increment(key, Infinity), RangeError, /delta must be an integer/],
        [() => client.increment(key, 2 ** 53), RangeError, /may have been rounded; pass a bigint/],
        [() => client.increment(key, -(2 ** 53)), RangeError, /may have been rounded/],
        [() => client.increment(key, 2n ** 63n), RangeError, /64-bit/],
        [() => client.increment(key, -(2n ** 63n) - 1n), RangeError, /64-bit/],
        [() => client.increment(key, "1"), TypeError, /delta must be a number, not a string/],
        [() => client.increment(key, null), TypeError, /not null/],
        [() => client.increment(key, { maximum: 5 }), TypeError, /not an object/],
        [() => client.increment(key, 1, { maximum: 0.5 }), RangeError, /maximum must be an integer/],
        [() => client.increment(key, 1, { max: 0 }), TypeError, /no option max here, only minimum, maximum/],
        [() => client.increment(key, 1, { id: "1" }), TypeError, /no option id/],
        [() => client.increment(key, 1, 5), TypeError, /options must be an object/],
        [() => client.increment(key, 1, { ttlMs: 0 }), RangeError, /ttlMs must be positive/],
        [() => client.increment(key, 1, { timeoutMs: NaN }), RangeError, /timeoutMs must be positive/],
        [() => client.increment(key, 1, { signal: new AbortController() }), TypeError, /must be an AbortSignal/],
        [() => client.increment(7), TypeError, /key must be a string or a Uint8Array, not 7/],
        [() => client.increment(`${key}😀`.slice(0, -1)), RangeError, /lone surrogate/],
        [() => client.incrementOnce(key, 1), TypeError, /options must be an object, not undefined; they are id/],
        [() => client.incrementOnce(key, 1, {}), TypeError, /id must be a string/],
        [() => client.incrementOnce(key, 1, { id: "1", also: "a/b" }), TypeError, /also must be an array/],
        [() => client.incrementEvents([event, { ...event, delta: 0.1 }]), RangeError, /delta must be an integer/],
        [() => client.incrementEvents([{ key, amount: 1, id: "1" }]), TypeError, /delta must be a number/],
        [() => client.incrementMany({ [key]: 1 }), TypeError, /deltas must be an array/],
        [() => client.incrementMany([key]), TypeError, /each element of deltas/],
        [() => client.getMany(key), TypeError, /keys must be an array/],
        [() => client.get(key, { local: 1 }), TypeError, /local must be a boolean/],
        [() => client.hold(key, 1, { id: "1" }), RangeError, /needs a TTL/],
        [() => client.release(key, { id: "1", handle: "0" }), TypeError, /no option id/],
        [() => client.lookup(key, { id: "" }), RangeError, /id must not be empty/],
        [() => client.expire(key), TypeError, /ttlMs must be a number/],
        [() => client.throttle(key, { rate: 0.5, burst: 1 }), RangeError, /rate must be an integer/],
        [() => client.top(2 ** 32 + 1), RangeError, /k must be an integer/],
        [() => client.top(1, { offset: 1, periods: 2 }), TypeError, /only one of/],
        [() => client.trending(1, {}), TypeError, /lastMs must be a number/],
        [() => client.items({ prefx: key }).next(), TypeError, /no option prefx/],
        [() => client.createNamespace(key, { every: "year" }), RangeError, /every must be/],
        [() => client.createNamespace(key, { everyMs: 1500 }), RangeError, /multiple of 1000/],
        [() => client.createNamespace(key, { zone: "UTC" }), TypeError, /zone requires every/],
        [async () => client.namespace(""), RangeError, /must not be empty/],
        [async () => client.namespace("a\0b"), RangeError, /NUL/],
        [async () => client.at(new Date("never")), RangeError, /time must be valid/],
        [async () => client.at("2027-01-01"), TypeError, /a time must be a Date/],
        [async () => new Client({ endpoint: "db1" }), TypeError, /no option endpoint here/],
        [async () => new Client({ endpoints: [] }), RangeError, /endpoints must not be empty/],
        [async () => new Client({ endpoints: "db1:port" }), RangeError, /endpoint "db1:port"/],
        [async () => new Client({ token: "secret" }), RangeError, /^the token is incomplete or misspelled$/],
    ];
    for (const [call, type, message] of cases) await assert.rejects(call, { name: type.name, message }, String(call));
    assert.deepEqual(await client.lookup(key, { id: "1" }), { count: 0, held: 0, state: "unknown", limit: null });
    await assert.rejects(client.namespace(key).get(key), { code: "NO_NAMESPACE" });
});

test("a count that no number can hold is never rounded", async () => {
    await using exact = new Client({ bigint: true });
    for (const sign of [1, -1]) {
        const [key, small] = [unique(), unique()];
        const unsafe = BigInt(sign) * 2n ** 53n;
        assert.equal(await client.increment(key, sign * Number.MAX_SAFE_INTEGER), sign * Number.MAX_SAFE_INTEGER);
        await assert.rejects(client.increment(key, sign), {
            name: "UnsafeIntegerError",
            value: unsafe,
            mayBeApplied: true,
        });
        assert.equal(await exact.increment(key, sign), unsafe + BigInt(sign));
        assert.equal(await exact.increment(small), 1n);
        assert.deepEqual(await exact.getMany([key, small]), [unsafe + BigInt(sign), 1n]);

        const { results, errors } = await failure(client.getMany([key, small]));
        assert.deepEqual(results, [undefined, 1]);
        assert(errors.get(0) instanceof UnsafeIntegerError);

        const refusal = await failure(client.increment(key, sign, { minimum: -5, maximum: 5 }));
        assert(refusal instanceof OutOfBoundsError);
        assert.deepEqual([refusal.count, refusal.minimum, refusal.limit], [unsafe + BigInt(sign), -5, 5]);
    }
    for (const extreme of [2n ** 63n - 1n, -(2n ** 63n)])
        assert.equal(await exact.increment(unique(), extreme), extreme);
});

test("a listed key names the same counter, even if it is not UTF-8", async () => {
    const counters = await client.createNamespace(unique());
    const keys = ["\0", "é😀", "\ufffd", "\ufeffa", new Uint8Array([0xff, 0x61, 0xc3]), Buffer.from("xyz").subarray(1)];
    await counters.incrementMany(keys.map((key, index) => [key, 10 - index]));
    const listed = (await counters.top()).map(({ key }) => key);
    assert.deepEqual(listed, ["\0", "é😀", "\ufffd", "\ufeffa", "\udcffa\udcc3", "yz"]);
    assert.deepEqual(await counters.getMany(listed), [10, 9, 8, 7, 6, 5]);
});

test("a call with an argument that is too large is refused as a whole", async () => {
    const key = unique();
    const huge = "😀".repeat(1 << 20);
    const calls = [
        client.incrementMany([...Array(20_000).fill([key, 1]), ["k".repeat(1025), 1]]),
        client.incrementMany([key, huge, huge].map((each) => [each, 1])),
        client.increment(""),
        client.increment("k".repeat(1025)),
        client.increment(new Uint8Array(3 << 20)),
        client.incrementOnce(key, 1, { id: huge }),
        client.incrementOnce(key, 1, { id: "1", also: Array(20_000).fill("a") }),
        client.namespace(huge).get(key),
    ];
    for (const error of await Promise.all(calls.map(failure))) {
        assert.deepEqual([error.name, error.code], ["RefusedError", "TOO_LARGE"], error.message);
    }
    assert.equal(await client.get(key), null);
});
