// Calls that wait: backpressure, timeouts, aborts and closing.

import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { inspect } from "node:util";
import { AbortError, Client, UnknownError } from "distributed-key-counter";
import { failure, paused, silentServer, unique } from "./fixture.js";

test("calls beyond the limit wait, and keep their order and their arguments", async () => {
    await using client = new Client({ requestsMax: 1 });
    const { signal } = new AbortController();
    const key = Buffer.from(unique());
    const calls = Array.from({ length: 20 }, () => client.increment(key, 1, { signal }));
    key.fill(0);
    assert.deepEqual(
        await Promise.all(calls),
        Array.from(calls, (_, index) => index + 1),
    );
    assert.deepEqual(getEventListeners(signal, "abort"), []);
});

test("thousands of concurrent calls are each applied once", async () => {
    await using client = new Client();
    const key = unique();
    const counts = await Promise.all(Array.from({ length: 3000 }, () => client.increment(key)));
    assert.deepEqual([new Set(counts).size, await client.get(key)], [3000, 3000]);
});

test("without a server, every call ends as not applied", async () => {
    const { endpoints } = await silentServer();
    // The first calls stall, which leaves the others queued or paused.
    await using client = new Client({ endpoints, requestsMax: 4, timeoutMs: 1000 });
    for (const error of await Promise.all(Array.from({ length: 300 }, () => failure(client.increment("a"))))) {
        assert.deepEqual([error.name, error.mayBeApplied], ["UnreachableError", false]);
    }
});

test("stalled calls do not block others, and can be aborted", async () => {
    await using client = new Client({ requestsMax: 32, timeoutMs: Infinity });
    const periods = await client.createNamespace(unique(), { everyMs: 60_000 });
    await periods.get("a");

    // A call waits for a period that has not begun.
    const controller = new AbortController();
    const stall = () => failure(periods.at(Date.now() + 600_000).increment("a", 1, { signal: controller.signal }));
    const stalled = Array.from({ length: 16 }, stall);
    while (stalled.length < 48) {
        assert.equal(await periods.get("a"), null);
        stalled.push(stall());
    }
    controller.abort();
    for (const error of await Promise.all(stalled)) assert(error instanceof AbortError, error);
});

test("an abort or a timeout says whether the write may have been applied", async () => {
    await using client = new Client({ requestsMax: 2 });
    const key = unique();
    await client.increment(key, 0);

    const controller = new AbortController();
    const { signal } = controller;
    let errors;
    {
        await using _ = await paused();
        const timedOut = await failure(client.increment(key, 100, { timeoutMs: 200 }));
        assert(timedOut instanceof UnknownError && timedOut.mayBeApplied, timedOut);
        assert(!inspect(timedOut).includes(timedOut.requestId), "the request id is a secret");

        const waiting = [
            client.get(key, { signal }),
            client.get(key, { signal }),
            client.increment(key, 1, { signal }),
        ];
        controller.abort("impatient");
        errors = [timedOut, ...(await Promise.all([...waiting, client.increment(key, 1, { signal })].map(failure)))];
    }
    for (const error of errors.slice(1)) {
        assert.deepEqual([error.name, error.mayBeApplied, error.cause], ["AbortError", false, "impatient"]);
    }
    const { fate } = await client.resolve(errors[0].requestId);
    assert.equal(await client.get(key), { applied: 100, "not applied": 0 }[fate]);
});

test("the count is exact whenever calls are aborted", async () => {
    await using client = new Client({ requestsMax: 8 });
    const key = unique();
    await client.increment(key, 0);

    const outcomes = { returned: 0, unsent: 0, applied: 0, "not applied": 0 };
    const caller = async (turns) => {
        for (let round = 0; round < 10; round++) {
            const controller = new AbortController();
            const call = client.increment(key, 1, { signal: controller.signal }).then(
                () => null,
                (error) => error,
            );
            for (let turn = 0; turn < turns * round; turn++) await nextTurn();
            controller.abort();
            const error = await call;
            assert(error === null || error instanceof AbortError, error);
            const outcome = error?.mayBeApplied ? (await client.resolve(error.requestId)).fate : error && "unsent";
            outcomes[outcome ?? "returned"]++;
        }
    };
    await Promise.all(Array.from({ length: 20 }, (_, number) => caller(number ** 2)));
    assert(outcomes.unsent > 0 && outcomes.applied + outcomes["not applied"] > 0, inspect(outcomes));
    assert.equal(await client.get(key), outcomes.returned + outcomes.applied, inspect(outcomes));
});

test("closing waits for pending calls, and refuses later ones", async () => {
    const client = new Client({ requestsMax: 1 });
    const key = unique();
    let counts;
    Promise.all([client.increment(key), client.increment(key)]).then((results) => (counts = results));
    const closing = client.close();
    await assert.rejects(client.get(key), { name: "DkcError", message: "the client is closed", mayBeApplied: false });
    await Promise.all([closing, client.close()]);
    await nextTurn();
    assert.deepEqual(counts, [1, 2]);
});
