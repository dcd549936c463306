// TLS, tokens, and following the credentials file.

import assert from "node:assert/strict";
import { mkdtempDisposable, readFile, rename, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { test } from "node:test";
import { Client } from "distributed-key-counter";
import { run, TLS, unique } from "./fixture.js";

async function user(...args) {
    const settings = [`--endpoints=${TLS.endpoints}`, `--credentials=${TLS.credentials}`];
    return (await run(process.env.DKC_TEST_CLI, [...settings, "user", ...args])).stdout;
}

test("the client takes a new token from its credentials file", async () => {
    await using folder = await mkdtempDisposable(`${tmpdir()}/dkc-node-`);
    const [credentials, first, key] = [`${folder.path}/web.pem`, unique(), unique()];
    await writeFile(credentials, await user("create", first, "--may", "count"));
    await using client = new Client({ endpoints: TLS.endpoints.split(","), credentials });
    assert.equal(await client.increment(key), 1);
    await assert.rejects(client.createNamespace(key), { name: "RefusedError", code: "FORBIDDEN" });

    await writeFile(`${credentials}.new`, await user("create", unique(), "--may", "count"));
    await rename(`${credentials}.new`, credentials);
    // Exit code 5: a slow node has not confirmed it yet.
    const isUnconfirmed = (error) => error.code === 5 || Promise.reject(error);
    while (await user("drop", first, "--if-exists").then(() => false, isUnconfirmed));
    assert.equal(await client.increment(key), 2);
});

test("credentials can be text, and a missing file never means plain text", async () => {
    const credentialsText = await readFile(TLS.credentials, "utf8");
    await using client = new Client({ endpoints: TLS.endpoints, credentialsText });
    assert.equal(await client.increment(unique()), 1);
    assert.throws(() => new Client({ credentials: `${TLS.credentials}.missing` }), {
        name: "DkcError",
        message: /missing/,
    });
});
