// Processes, workers and the garbage collector.

import assert from "node:assert/strict";
import { test } from "node:test";
import { run } from "./fixture.js";
import { scenarios } from "./scenarios.js";

for (const name of Object.keys(scenarios)) {
    test(name, async ({ signal }) => {
        const args = ["--expose-gc", `${import.meta.dirname}/scenarios.js`, name];
        assert.deepEqual({ ...(await run(process.execPath, args, { signal })) }, { stdout: "", stderr: "" });
    });
}
