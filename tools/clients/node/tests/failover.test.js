// Counts equal the ledger, and no call fails, while each node is killed and paused in turn.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client } from "distributed-key-counter";
import { control, HOUR_MS, unique } from "./fixture.js";

// Other tests get a longer timeout. This one must hold with the default.
delete process.env.DKC_TIMEOUT;

const CALLERS = 500;
const CUSTOMERS = 50;

test("500 callers reserve and settle through a kill and a pause of each node", async (context) => {
    await using client = new Client();
    const meter = await client.createNamespace(unique(), { every: "month", metered: true, maximum: 1e12 });
    const month = meter.at(Date.now());
    const ledger = new Map();
    let [calls, longestMs] = [0, 0];

    const call = async (caller) => {
        const [id, began] = [`${++calls}`, performance.now()];
        const [customer, used] = [`c${caller % CUSTOMERS}`, 1 + (calls % 9)];
        const team = `${customer}/t${caller % 3}`;
        const hold = await month.hold(customer, 10, { id, also: [team], ttlMs: HOUR_MS });
        assert.equal((await hold.settle(used)).isNew, true);
        for (const key of [customer, team]) ledger.set(key, (ledger.get(key) ?? 0) + used);
        longestMs = Math.max(longestMs, performance.now() - began);
    };

    /** All callers work until the command is done, and each completes a whole call during a fault. */
    const workThrough = async (command, isFault) => {
        let isDone = false;
        const callers = Array.from({ length: CALLERS }, async (_, caller) => {
            do await call(caller);
            while (!isDone);
            if (isFault) await call(caller);
        });
        await Promise.all([...callers, control(command).finally(() => (isDone = true))]);
    };

    await call(0);
    for (const node of [1, 2, 3]) {
        await workThrough(`kill-${node}`, true);
        await workThrough("restart", false);
        await workThrough(`pause-${node}`, true);
        await workThrough("resume", false);
    }

    const usage = await Array.fromAsync(month.usage());
    assert.deepEqual(new Map(usage.map(({ key, count }) => [key, count])), ledger);
    assert.deepEqual(
        usage.filter(({ held }) => held !== 0),
        [],
    );
    context.diagnostic(`${calls} holds; the slowest took ${Math.round(longestMs)} ms with its settle`);
});
