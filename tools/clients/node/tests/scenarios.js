// Programs that must end by themselves and without a crash. process.test.js runs each in a process of its own.

import assert from "node:assert/strict";
import cluster from "node:cluster";
import { once } from "node:events";
import { readdirSync } from "node:fs";
import { createRequire } from "node:module";
import { setImmediate as nextTurn } from "node:timers/promises";
import { isMainThread, parentPort, Worker } from "node:worker_threads";
import { Client } from "distributed-key-counter";
import { silentServer, TLS, unique } from "./fixture.js";

const descriptors = () => readdirSync("/proc/self/fd").length;

function startWorker(scenario, key, env) {
    return new Worker(import.meta.filename, { argv: [scenario, key], env: { ...process.env, ...env } });
}

/** The parts of scenarios that run in workers and child processes. */
const parts = {
    async count(key) {
        await new Client().increment(key);
        if (cluster.isWorker) cluster.worker.disconnect();
    },
    async busy(key) {
        const client = new Client();
        await client.increment(key);
        parentPort.postMessage("running");
        for (;;) await Promise.all(Array.from({ length: 50 }, () => client.increment(key)));
    },
    async exit(key) {
        const client = new Client();
        await client.increment(key);
        for (let call = 0; call < 50; call++) client.increment(key).then(() => process.exit(0));
    },
};

export const scenarios = {
    async "an idle client that is never closed lets the process end"() {
        globalThis.kept = [new Client(), new Client()];
        await globalThis.kept[0].increment(unique(), 1, { signal: AbortSignal.timeout(1e9) });
    },

    async "process.exit ends a process during calls"() {
        await parts.exit(unique());
    },

    async "require returns the same module as import"() {
        assert.equal(createRequire(import.meta.url)("distributed-key-counter").Client, Client);
    },

    async "closed and dropped clients free their descriptors"() {
        const before = descriptors();
        const use = async (client) => {
            await client.increment(unique());
            return client;
        };
        const closed = await Promise.all([new Client(), new Client()].map(use));
        assert(descriptors() > before);
        await Promise.all(closed.map((client) => client.close()));
        assert.equal(descriptors(), before);

        for (let round = 0; round < 5; round++) await use(new Client());
        for (let round = 0; round < 100 && descriptors() > before; round++) {
            await nextTurn();
            globalThis.gc();
        }
        assert.equal(descriptors(), before);
    },

    async "a call outlives its dropped client, and keeps the process alive"() {
        const { server, endpoints } = await silentServer();
        const call = new Client({ endpoints, timeoutMs: 300 }).get("a");
        server.on("connection", () => globalThis.gc());
        await assert.rejects(call, { name: "UnreachableError" });
    },

    async "workers end, exit and are terminated without leaking descriptors"() {
        const key = unique();
        await once(startWorker("count", key), "exit");
        const before = descriptors();
        const terminate = async () => {
            const worker = startWorker("busy", key);
            await once(worker, "message");
            await worker.terminate();
        };
        const end = async (part) => assert.deepEqual(await once(startWorker(part, key), "exit"), [0]);
        await Promise.all([terminate(), terminate(), end("count"), end("exit")]);
        assert.equal(descriptors(), before);
    },

    async "a worker takes its settings from its own environment"() {
        const key = unique();
        await once(
            startWorker("count", key, { DKC_ENDPOINTS: TLS.endpoints, DKC_CREDENTIALS: TLS.credentials }),
            "exit",
        );
        assert.deepEqual([await new Client(TLS).get(key), await new Client().get(key)], [1, null]);
    },

    async "the processes of a cluster have their own clients"() {
        const [client, key] = [new Client(), unique()];
        await client.increment(key);
        cluster.setupPrimary({ args: ["count", key] });
        const exits = await Promise.all([cluster.fork(), cluster.fork()].map((child) => once(child, "exit")));
        assert.deepEqual(exits.flat(), [0, null, 0, null]);
        assert.equal(await client.increment(key), 4);
    },

    async "DKC_TIMEOUT is the default timeout"() {
        process.env.DKC_TIMEOUT = "soon";
        assert.throws(() => new Client(), /DKC_TIMEOUT is "soon"/);
        process.env.DKC_TIMEOUT = "10ms";
        const { endpoints } = await silentServer();
        await assert.rejects(new Client({ endpoints }).get("a"), { name: "UnreachableError" });
    },
};

if (import.meta.main) {
    const [name, key] = process.argv.slice(2);
    await (isMainThread && cluster.isPrimary ? scenarios : parts)[name](key);
}
