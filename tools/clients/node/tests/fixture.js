// The clusters that `cargo xtask clients` starts, and the faults that it can inject.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { connect, createServer } from "node:net";
import { text } from "node:stream/consumers";
import { promisify } from "node:util";

export const run = promisify(execFile);
export const TLS = { endpoints: process.env.DKC_TEST_TLS_ENDPOINTS, credentials: process.env.DKC_TEST_TLS_CREDENTIALS };
export const HOUR_MS = 3_600_000;

/** A name for a key or a namespace that no other test uses. */
export function unique() {
    return `node-${randomBytes(6).toString("hex")}`;
}

/** Injects or ends a fault of the plain cluster. */
export async function control(command) {
    const [host, port] = process.env.DKC_TEST_CONTROL.split(":");
    const socket = connect(Number(port), host);
    socket.write(`${command} plain\n`);
    assert.equal(await text(socket), "ok\n");
}

/** Stops all nodes until the result is disposed of: they accept requests, and do not reply. */
export async function paused() {
    await control("pause");
    return { [Symbol.asyncDispose]: () => control("resume") };
}

/** A server that accepts connections, and never replies. It does not keep the process alive. */
export async function silentServer() {
    const server = createServer((socket) =>
        socket
            .on("error", () => {})
            .resume()
            .unref(),
    );
    await once(server.listen(0, "127.0.0.1").unref(), "listening");
    return { server, endpoints: `127.0.0.1:${server.address().port}` };
}

/** The error with which a call fails. */
export function failure(call) {
    return call.then(
        (result) => assert.fail(`the call has returned ${result}`),
        (error) => error,
    );
}
