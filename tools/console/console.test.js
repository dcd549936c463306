// Tests of the console in headless Chromium, against real clusters. Screenshots go to the folder `screenshots`.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { connect } from "node:net";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Cluster, launchChromium, PATIENCE_MILLIS, variable } from "./harness.js";

/** @typedef {import("playwright-core").Page} Page */
/** @typedef {import("node:test").TestContext} TestContext */

const browser = await launchChromium();
after(() => browser.close());

/** @param {TestContext} t @param {string[]} flags */
async function startCluster(t, ...flags) {
    const cluster = new Cluster(flags);
    t.after(() => cluster.stop());
    await cluster.ready();
    return cluster;
}

/**
 * A new tab, and its faults so far: errors of the script, violations of the content security policy, and requests that
 * are no reads from this origin.
 * @param {TestContext} t @param {string} url
 */
async function newTab(t, url) {
    const page = await browser.newPage({ ignoreHTTPSErrors: true });
    t.after(() => page.close());
    page.setDefaultTimeout(PATIENCE_MILLIS);
    /** @type {string[]} */
    const faults = [];
    page.on("pageerror", (error) => faults.push(String(error)));
    page.on("console", (message) => {
        if (!message.text().startsWith("Failed to load resource")) faults.push(message.text());
    });
    page.on("request", (request) => {
        const isOwn = new URL(request.url()).origin === new URL(url).origin;
        if (!isOwn || request.method() !== "GET") faults.push(`${request.method()} ${request.url()}`);
    });
    return { page, faults };
}

/**
 * Waits until an element with this text is visible.
 * @param {Page} page @param {string} selector @param {string | RegExp} hasText
 */
const shows = (page, selector, hasText) => page.locator(selector, { hasText }).first().waitFor();

/**
 * Checks that the page fits a phone and a large screen, and saves how it looks.
 * @param {Page} page @param {string} name
 */
async function checkLayout(page, name) {
    /** @type {[number, "dark" | "light"][]} */
    const looks = [
        [400, "dark"],
        [1600, "light"],
    ];
    for (const [width, colorScheme] of looks) {
        await page.setViewportSize({ width, height: 900 });
        await page.emulateMedia({ colorScheme });
        const isWider = (/** @type {Element} */ element) => element.scrollWidth > element.clientWidth;
        for (const element of await page.locator("html, .card:visible, .scroll:visible").all()) {
            assert.ok(!(await element.evaluate(isWider)), `${name}: too wide for ${width} pixels: ${element}`);
        }
        await page.screenshot({ path: `screenshots/${name}-${width}-${colorScheme}.png`, fullPage: true });
    }
}

test("a cluster of three nodes", async (t) => {
    const cluster = await startCluster(t, "--nodes", "3", "--shards", "5");
    const { page, faults } = await newTab(t, cluster.url);
    await page.goto(cluster.url);

    await t.test("is healthy and empty at first", async () => {
        await shows(page, ".banner.good", "All 6 shards have a leader; 3 of 3 nodes are reachable.");
        await shows(page, "#highest", "No keys yet. Count one: dkc incr hello");
        await shows(page, "#trending", "No count has increased in this time.");
        await shows(page, "#increments p", /^0 \/s$/);
        assert.equal(await page.locator("#nodes tbody tr").count(), 3);
        assert.equal(await page.locator(".square").count(), 6);
        await checkLayout(page, "empty");
    });

    await t.test("reads the status about once per second", async () => {
        const read = async () => {
            const metrics = await (await fetch(new URL("/metrics", cluster.url))).text();
            const counts = metrics.matchAll(/^dkc_requests_total\{.*kind="status".*\} (\d+)$/gm);
            return [...counts].reduce((sum, [, count]) => sum + Number(count), 0);
        };
        // A slow machine only widens the limit.
        const [start, before] = [performance.now(), await read()];
        for (let poll = 0; poll < 4; poll++) await page.waitForResponse("**/console/cluster");
        const [requests, seconds] = [(await read()) - before, (performance.now() - start) / 1000];
        assert.ok(requests > 0 && requests <= 4 * (seconds + 1), `${requests} requests in ${seconds} s`);
    });

    await t.test("shows a steady load as a steady rate", async () => {
        const { hostname, port } = new URL(`tcp://${cluster.nodes[0]?.address}`);
        const socket = connect(Number(port), hostname);
        const ask = (/** @type {string} */ command) => {
            socket.write(`${command}\r\n`);
            return once(socket, "data");
        };
        let isDone = false;
        const count = async () => {
            // At most 20 increments per second. A slow machine only lowers the rate.
            while (!isDone) await ask("INCR steady").then(() => sleep(50));
            await ask("DEL steady");
        };
        const counting = count();
        try {
            /** @type {number[]} */
            const rates = [];
            while (rates.length < 5 || rates.slice(-5).includes(0)) {
                await page.waitForResponse("**/console/cluster");
                rates.push(Number((await page.textContent("#increments strong"))?.replaceAll(/\D/g, "")));
                assert.ok(Math.max(...rates) <= 40 && rates.length < PATIENCE_MILLIS / 1000, `it shows ${rates}`);
            }
        } finally {
            isDone = true;
            await counting.finally(() => socket.destroy());
        }
    });

    await t.test("shows keys as text, and counts exactly", async () => {
        const rows = [
            ["<img src=x onerror=alert(1)>", "9,223,372,036,854,775,807"],
            ["</script><b>`bold`</b>&amp;", "9,007,199,254,740,993"],
            ["invalid \\xff\\xc3", "5"],
            ["control \\x1b[2J\\x0a\\x00", "4"],
            ["bidirectional \\xe2\\x80\\xaetxt.exe", "3"],
            ["long".repeat(256), "2"],
            ["Größe \\\\ שלום", "-7"],
        ];
        for (const [key = "", count = ""] of rows)
            await cluster.dkc("incr", "--escaped", "--", key, count.replaceAll(",", ""));
        await shows(page, "#highest", "7 keys, sum 9,232,379,236,109,516,807");
        assert.deepEqual(await page.locator("#highest :is(.key, .count)").allTextContents(), rows.flat());
        await shows(page, "#trending li", "invalid \\xff\\xc3+5");
        assert.equal(await page.locator("#lists :is(img, b, script)").count(), 0);
        await checkLayout(page, "keys");
    });

    await t.test("tells keys apart that look the same, and keeps the order of right-to-left parts", async () => {
        const keys = ["admin", "ad\u200bmin", "admin ", "שלום:42", "مصر-2026-10-05"];
        for (const key of keys) await cluster.dkc("incr", key, "9");
        for (const shown of [/^admin$/, "ad\\xe2\\x80\\x8bmin", "admin\\x20"])
            await shows(page, "#highest .key", shown);
        for (const hasText of keys.slice(-2)) {
            await shows(page, "#highest .key", hasText);
            const lefts = await page
                .locator("#highest .key", { hasText })
                .evaluate((key) => [...key.querySelectorAll("bdi")].map((one) => one.getBoundingClientRect().x));
            assert.ok(lefts.length > 1);
            assert.deepEqual(
                lefts,
                lefts.toSorted((one, other) => one - other),
            );
        }
        await cluster.dkc("delete", ...keys);
    });

    await t.test("leaves a trending key room beside a long count and its bound", async () => {
        const row = { key: "page:checkout", count: "1234567890123456", error: "1234567890123" };
        const list = { rows: [row], keys: 1, sum: row.count, since: 0, unlisted_max: "0", is_stale: false };
        await page.route("**/console/keys?*", (route) => route.fulfill({ json: { highest: list, trending: list } }));
        await page.setViewportSize({ width: 390, height: 900 });
        await shows(page, "#trending .key", row.key);
        assert.equal((await page.locator("#trending .key").boundingBox())?.height, 20);
        await page.unroute("**/console/keys?*");
    });

    await t.test("keeps its time window across a reload", async () => {
        await page.selectOption("#window", "3600");
        await page.reload();
        assert.equal(await page.inputValue("#window"), "3600");
        await page.selectOption("#window", "300");
    });

    await t.test("shows rates and latencies while clients count", async () => {
        let isShown = false;
        const count = async () => {
            while (!isShown) await cluster.dkc("incr", "busy").then(() => cluster.dkc("get", "busy"));
        };
        const counting = count();
        try {
            for (const tile of ["#increments", "#reads", "#increment_p99", "#log_p99"])
                await shows(page, `${tile} footer`, /peak [1-9]/);
        } finally {
            isShown = true;
            await counting;
        }
    });

    await t.test("shows the namespace that is chosen", async () => {
        await cluster.dkc("namespace", "create", "<i>daily</i> #1", "--every", "366d");
        await cluster.dkc("-n", "<i>daily</i> #1", "incr", "today");
        await page.selectOption("#namespace", { label: "<i>daily</i> #1" });
        await shows(page, "#highest .key", "today");
        await page.reload();
        await shows(page, "#highest .key", "today");
        assert.ok((await page.locator("#trending").isHidden()) && (await page.locator("#window").isHidden()));
        await page.selectOption("#namespace", { label: "(default)" });
    });

    await t.test("does not present flat traffic as no traffic", async () => {
        // The file is large enough to overflow the sketches, even if a new minute begins during the count.
        const file = cluster.save("flat.txt", Array.from({ length: 50_000 }, (_, number) => number).join("\n"));
        await cluster.dkc("namespace", "create", "flat");
        await cluster.dkc("-n", "flat", "count", file);
        await page.selectOption("#namespace", { label: "flat" });
        await shows(page, "#trending", /No key stands out|other keys up to/);
        await cluster.dkc("-n", "flat", "incr", "star", "300");
        await shows(page, "#trending", /other keys up to \+\d.*star\+300/);
        await checkLayout(page, "flat");
        await page.selectOption("#namespace", { label: "(default)" });
    });

    await t.test("says what to do when one node is killed", async () => {
        cluster.kill(3);
        await shows(
            page,
            ".banner.warning",
            /All 6 shards have a leader; 2 of 3 nodes are reachable.*6 of 6 shards are under-replicated/,
        );
        await shows(page, ".findings li", /Node 3 is unreachable.*dkc-server invite --replaces 3/);
        await shows(page, "#nodes tbody tr:last-child", "Unreachable");
        await shows(page, ".legend", "6 under-replicated");
        await cluster.dkc("incr", "after the failover", "1000000");
        await shows(page, "#highest li", "after the failover1,000,000");
        await checkLayout(page, "one-killed");
    });

    await t.test("still loads and shows keys when two nodes are killed", async () => {
        cluster.kill(2);
        await shows(page, ".banner.critical", "6 of 6 shards have no leader; 1 of 3 nodes is reachable.");
        await page.reload();
        await shows(page, ".findings li", "Start the unreachable nodes");
        await shows(page, "#keys", /may be out of date.*after the failover/s);
        assert.equal(await page.locator(".square.leaderless").count(), 6);
        await checkLayout(page, "two-killed");
    });

    await t.test("does not pretend to be live when its own node is killed", async () => {
        cluster.kill(1);
        await shows(page, ".banner", /This node is not responding\. The data shown is from.*Every other node/);
        await page.locator("#cluster.stale").waitFor();
    });
    assert.deepEqual(faults, []);
});

/** @param {TestContext} t @param {string} nodes */
async function testNamespaces(t, nodes) {
    const cluster = await startCluster(t, "--nodes", nodes, "--shards", nodes);
    const { page, faults } = await newTab(t, cluster.url);
    const selected = (/** @type {string} */ id) => page.locator(`${id} option:checked`).textContent();
    const fill = async (/** @type {string} */ name, /** @type {string} */ key) => {
        await cluster.dkc("namespace", "create", name);
        await cluster.dkc("-n", name, "incr", key);
    };

    await t.test("shows the period that is chosen, and whether it is closed", async () => {
        await cluster.dkc("namespace", "create", "usage", "--every", "month", "--zone", "Asia/Tokyo", "--keep", "3");
        await page.goto(`${cluster.url}#usage`);
        await shows(page, "#highest", /Open.*No keys yet/);
        const [current = "", last = "", earlier = "", ...rest] = await page.locator("#period option").allTextContents();
        assert.match(current, /^\d{4}-\d\d \(current\)$/);
        assert.equal(rest.length, 1);
        await cluster.dkc("-n", "usage", "incr", "of this month");
        for (const [key, count] of Object.entries({ acme: "41200", globex: "18750", initech: "960" }))
            await cluster.dkc("-n", "usage", "--at", last, "incr", key, count);

        await page.selectOption("#period", { label: last });
        await shows(page, "#highest", new RegExp(`${last} \\(Asia/Tokyo\\) Open.*3 keys, sum 60,910.*acme41,200`));
        // A closing that fails, here because of a live hold, has not made the figures final.
        const hold = (/** @type {string[]} */ ...words) => cluster.dkc("-n", "usage", "--at", last, ...words);
        await hold("reserve", "acme", "5", "--id", "running", "--ttl", "1h");
        // On a slow machine, an attempt may end before the closing has begun.
        for (let attempts = 0; !/closing/.test(await cluster.dkc("namespace", "list")); attempts++) {
            assert.ok(attempts < 40, "the list does not show the closing");
            await assert.rejects(cluster.dkc("namespace", "close", "usage", "--through", last, "--timeout", "3s"));
        }
        await shows(page, "#highest .badge", "Closing");
        await hold("release", "acme", "--id", "running");
        await cluster.dkc("namespace", "close", "usage", "--through", last);
        await shows(page, "#highest .badge", "Closed");
        await page.reload();
        await shows(page, "#highest", /Closed.*acme/);
        assert.equal(await selected("#period"), `${last} (closed)`);
        await checkLayout(page, `closed-${nodes}`);

        await page.selectOption("#period", { label: `${earlier} (closed)` });
        await shows(page, "#highest", /Closed.*This period has no keys/);
        await cluster.dkc("namespace", "reopen", "usage", "--at", earlier);
        await shows(page, "#highest .badge", "Open");

        for (const at of [last, `${last}-15`, `${last}-15T10:00:00+01:00`]) {
            await page.goto(`${cluster.url}?at=${at}#usage`);
            await shows(page, "#highest", /Closed.*acme/);
            assert.equal(await selected("#period"), `${last} (closed)`);
        }
        await page.goto(`${cluster.url}?at=yesterday#usage`);
        await shows(page, "#highest", /of this month|acme/);
        for (const [at, reason] of Object.entries({ "2099-01": "has not begun", soon: "cannot be read: expected" })) {
            await page.goto(`${cluster.url}?at=${at}#usage`);
            await shows(page, "#highest", reason);
        }

        await page.goto(`${cluster.url}?at=1999-12#usage`);
        await shows(page, "#lists", "This period has expired");
        assert.equal(await selected("#period"), "–");

        await page.goto(`${cluster.url}?at=1#usage`);
        await shows(page, "#highest", "This period has expired");
        await page.selectOption("#period", { label: current });
        await shows(page, "#highest", /Open.*of this month/);
    });

    await t.test("suggests only commands that an empty namespace accepts", async () => {
        for (const [number, suffix] of ["", ":limits", ":topups"].entries()) {
            await cluster.dkc("namespace", "create", `new-${number}`, "--metered", "--every", "month");
            await page.goto(`${cluster.url}#new-${number}${suffix}`);
            await shows(page, "#highest code", `-n new-${number}${suffix} `);
            for (const command of await page.locator("#highest code").allTextContents())
                await cluster.dkc(...command.split(" ").slice(1));
            await shows(page, "#highest .key", "acme");
        }
        await cluster.dkc("namespace", "create", "debts", "--max", "0");
        await page.goto(`${cluster.url}#debts`);
        await shows(page, "#highest", "The maximum of this namespace refuses increments.");
    });

    await t.test("adds up only customers, and shows each key's limit beside its count", async () => {
        await cluster.dkc("namespace", "create", "tokens", "--metered", "--every", "month", "--max", "100");
        await cluster.dkc("-n", "tokens:limits", "set", "acme", "7000");
        for (const [key, count] of Object.entries({ acme: "3220", globex: "60" }))
            await cluster.dkc("-n", "tokens", "incr", key, count);
        const team = ["--also", "acme/team:red", "--id", "a"];
        await cluster.dkc("-n", "tokens", "incr", "acme", "900", ...team, "--at", new Date().toISOString());
        await page.goto(`${cluster.url}#tokens`);
        await shows(page, "#highest", /2 customers, sum 4,180acme4,120of 7,000globex60of 100$/);
        await shows(page, "#sub-keys", /acme\/team:red900$/);
        await cluster.dkc("-n", "tokens:limits", "set", "acme/team:red", "900");
        await cluster.dkc("-n", "tokens:limits", "set", "globex", "59");
        await shows(page, "#highest li.critical", "globexOver limit60of 59");
        await shows(page, "#sub-keys", /acme\/team:red900of 900$/);
        await checkLayout(page, `limits-${nodes}`);

        await cluster.dkc("namespace", "create", "credit", "--metered");
        await cluster.dkc("-n", "credit:topups", "incr", "acme", "500");
        await cluster.dkc("-n", "credit:limits", "set", "acme/team:*", "30");
        await cluster.dkc("-n", "credit", "incr", "acme", "20", ...team);
        await cluster.dkc("-n", "credit", "incr", "acme", "5");
        await page.goto(`${cluster.url}#credit`);
        await shows(page, "#lists", /acme25of 500.*acme\/team:red20of 30/);
    });

    await t.test("finds customers below many sub-keys, and says when its sum is of the highest only", async () => {
        const rows = (/** @type {string} */ prefix, /** @type {number} */ count) =>
            Array.from({ length: 1_100 }, (_, number) => `${prefix}${number},${count}\n`).join("");
        const load = (/** @type {string} */ text) =>
            cluster.dkc("-n", "seats", "import", cluster.save("seats.csv", text));
        await cluster.dkc("namespace", "create", "seats", "--metered");
        await load(`acme,5500\nglobex,3\n${rows("acme/user:", 5)}`);
        await page.goto(`${cluster.url}#seats`);
        await shows(page, "#highest small", /^2 customers, sum 5,503$/);
        await load(rows("shop-", 10));
        await shows(page, "#highest small", "the highest 1,000 customers, sum 15,490");
    });

    await t.test("shows a command in a note as code", async () => {
        await page.route("**/console/keys?*", (route) => route.fulfill({ status: 503, body: "run `dkc status`" }));
        await shows(page, "#keys-note code", /^dkc status$/);
        await page.unroute("**/console/keys?*");
        await page.locator("#keys-note").waitFor({ state: "hidden" });
    });

    await t.test("follows a link without escapes, and says when its namespace is missing", async () => {
        for (const name of ["shop:eu", "100% größer"]) await fill(name, `key of ${name}`);
        for (const hash of ["shop:eu", "100%25 größer", "shop%3Aeu"]) {
            await page.goto(`${cluster.url}#${hash}`);
            await shows(page, "#highest .key", `key of ${decodeURIComponent(hash)}`);
        }
        await cluster.dkc("namespace", "drop", "shop:eu");
        await shows(page, "#lists", "There is no namespace shop:eu");
        await page.goto(`${cluster.url}#%`);
        await shows(page, "#lists", "There is no namespace %,");
        assert.equal(await selected("#namespace"), "–");
        await checkLayout(page, `missing-${nodes}`);
        await page.selectOption("#namespace", { label: "(default)" });
        await shows(page, "#highest", "Count one: dkc incr hello");
    });

    await t.test("offers no two namespaces that look the same", async () => {
        const names = ["a b", "a  b", "(default)"];
        for (const name of names) await cluster.dkc("namespace", "create", name);
        await page.locator("#namespace option", { hasText: "\\x28default)" }).waitFor({ state: "attached" });
        const labels = await page.locator("#namespace option").allTextContents();
        assert.equal(new Set(labels.map((label) => label.replaceAll(/\s+/g, " "))).size, labels.length, `${labels}`);
    });

    await t.test("shows a long key whole, and lets it be selected", async () => {
        await cluster.dkc("incr", `${"/a/long/path".repeat(16)}?page=17`, "5");
        await cluster.dkc("incr", "/short", "2");
        await shows(page, "#highest .key", "/short");
        const key = page.locator("#highest .key").first();
        for (const width of [400, 1600]) {
            await page.setViewportSize({ width, height: 900 });
            await key.scrollIntoViewIfNeeded();
            const looks = await key.evaluate((element) => {
                const { left, top } = element.getBoundingClientRect();
                const isOnTop = document.elementFromPoint(left + 5, top + 5) === element;
                return { isOnTop, isCut: element.scrollWidth > element.clientWidth };
            });
            assert.deepEqual(looks, { isOnTop: true, isCut: false }, `${width} pixels`);
        }
        await checkLayout(page, `long-key-${nodes}`);
    });

    await t.test("refuses no view while a tab steps through many", async () => {
        const names = Array.from({ length: 12 }, (_, number) => `team-${number}`);
        for (const name of names) await fill(name, `key of ${name}.`);
        await page.locator("#namespace option", { hasText: "team-11" }).waitFor({ state: "attached" });
        /** @type {Promise<string>[]} */
        const errors = [];
        page.on("response", (response) => response.status() === 503 && errors.push(response.text().catch(String)));
        for (const name of names) {
            await page.selectOption("#namespace", { label: name });
            await shows(page, "#highest .key", `key of ${name}.`);
            for (const last of ["60", "3600", "300"]) await page.selectOption("#window", last);
        }
        await shows(page, "#highest .key", "key of team-11.");
        // On a busy machine, a read may also time out.
        const refused = (await Promise.all(errors)).filter((text) => text.includes("other views"));
        assert.deepEqual(refused, []);
    });
    assert.deepEqual(faults, []);
}

/** @param {TestContext} t @param {string} nodes */
async function testLogins(t, nodes) {
    const cluster = await startCluster(t, "--nodes", nodes, "--shards", nodes, "--tls", "always");
    await cluster.logIn();
    for (const name of ["views", "salaries"]) {
        await cluster.dkc("namespace", "create", name);
        await cluster.dkc("-n", name, "incr", `key of ${name}`);
    }
    const monitor = await cluster.dkc("user", "create", "prometheus", "--may", "monitor");
    const reader = await cluster.dkc("user", "create", "web", "--may", "read", "--namespace", "views");
    const url = cluster.url.replace("http:", "https:");
    const { page, faults } = await newTab(t, url);
    const signIn = async (/** @type {string} */ credentials) => {
        await page.fill("#token", credentials);
        await page.click("#login button");
    };
    const has = async (/** @type {RegExp} */ text) => text.test((await page.locator("main").textContent()) ?? "");

    await t.test("shows no status without a login, and no keys without the read permission", async () => {
        await page.goto(url);
        await shows(page, "#login", "Viewing the status requires the monitor permission");
        await checkLayout(page, `sign-in-${nodes}`);
        await signIn(monitor);
        await shows(page, ".banner.good", /the node is reachable|3 of 3 nodes are reachable/);
        await shows(page, "#login", "This user does not have the read permission");
        await shows(page, "#user", "Signed in as prometheus");
        assert.ok(!(await has(/views|salaries/)));
    });

    await t.test("has no status in its title after a sign-out, or after its user was dropped", async () => {
        const ends = [() => page.click("#sign-out"), () => cluster.dkc("user", "drop", "watcher")];
        const watcher = await cluster.dkc("user", "create", "watcher", "--may", "monitor");
        for (const end of ends) {
            await page.evaluate(() => sessionStorage.clear());
            await page.reload();
            await signIn(watcher);
            await shows(page, ".banner.good", "Healthy");
            assert.equal(await page.title(), "Healthy · DistributedKeyCounter");
            await end();
            await shows(page, "#login", "Viewing the status requires");
            assert.deepEqual([await page.title(), await page.textContent("#user")], ["DistributedKeyCounter", ""]);
        }
    });

    await t.test("shows a reader only its namespaces, until it is dropped", async () => {
        /** @type {string[]} */
        const refused = [];
        page.on("response", (response) => response.status() === 403 && refused.push(response.url()));
        await signIn(reader);
        await shows(page, "#highest", "key of views");
        assert.ok(!(await has(/salaries|\(default\)|No status/)));
        assert.deepEqual([await page.title(), refused], ["DistributedKeyCounter", []]);

        await cluster.dkc("user", "set", "web", "--may", "monitor", "--all-namespaces", "--home", "");
        await shows(page, "#login", "This user does not have the read permission");
        assert.ok(!(await has(/key of views/)));
        await cluster.dkc("user", "set", "web", "--may", "read", "--namespace", "views");
        await shows(page, "#highest", "key of views");

        await cluster.dkc("user", "set", "web", "--may", "read", "--all-namespaces");
        await page.locator("#namespace option", { hasText: "(default)" }).waitFor({ state: "attached" });
        assert.equal(await page.locator("#namespace option:checked").textContent(), "views");

        await cluster.dkc("user", "drop", "web");
        await shows(page, "#login", "The token is wrong, or its user was dropped.");
        assert.ok(!(await has(/views/)));
        assert.equal(new URL(page.url()).hash, "");
    });

    await t.test("removes the keys of a revoked namespace at once, and its name at the sign-out", async () => {
        await signIn(await cluster.dkc("user", "create", "team", "--may", "read", "--namespace", "views"));
        await shows(page, "#highest", "key of views");
        // The list of namespaces stays as it was.
        const body = await (await page.waitForResponse("**/console/namespaces")).body();
        await page.route("**/console/namespaces", (route) => route.fulfill({ contentType: "application/json", body }));
        await cluster.dkc("user", "set", "team", "--may", "read", "--namespace", "salaries", "--home", "salaries");
        await page.locator("#highest", { hasText: "key of views" }).waitFor({ state: "detached" });
        await page.unroute("**/console/namespaces");

        await cluster.dkc("user", "set", "team", "--may", "monitor", "--all-namespaces", "--home", "");
        await shows(page, "#login", "This user does not have the read permission");
        await page.click("#sign-out");
        assert.equal(new URL(page.url()).hash, "");
    });

    await t.test("rejects the token of a user that never existed", async () => {
        await page.reload();
        await signIn(`dkc_9999_${"0".repeat(32)}`);
        await shows(page, "#login", "This node does not know the token.");
        assert.ok(await page.locator("#sign-out").isHidden());
    });

    await t.test("shows each memory quota, and what to do when one is reached", async () => {
        await signIn(monitor);
        await shows(page, ".banner.good", /the node is reachable|3 of 3 nodes are reachable/);
        assert.ok(await page.locator("#quotas").isHidden());
        const set = (/** @type {string[]} */ ...quotas) =>
            cluster.dkc("cluster", "set", ...quotas.map((quota) => `--memory-quota=${quota}`));
        await set("=25%", `<b>${"long".repeat(30)}*=1GiB`, "views=64B");
        await shows(page, "#quotas li.critical", /Reached.*views 64B on each node/);
        await shows(page, "#quotas li", "(default) 25% on each node");
        await shows(page, "#quotas li", "<b>long");
        const advice = /"views" is exhausted.*new keys and event ids are refused.*--memory-quota/;
        await shows(page, ".banner.warning", advice);
        await checkLayout(page, `quotas-${nodes}`);
        await page.click("#sign-out");
        await shows(page, "#login", "Viewing the status requires");
        assert.ok(!(await has(/views/)));
        await signIn(monitor);
        await shows(page, "#quotas li", "views");
        await set("=none", `<b>${"long".repeat(30)}*=none`, "views=none");
        await page.locator("#quotas").waitFor({ state: "hidden" });
    });

    await t.test("shows the busiest users, and why they are refused", async () => {
        await cluster.dkc("namespace", "create", "full", "--max", "0");
        let isShown = false;
        const refuse = async () => {
            while (!isShown) await assert.rejects(cluster.dkc("-n", "full", "incr", "key"));
        };
        const show = shows(page, "#users tbody tr", /operator.*at a bound/).finally(() => {
            isShown = true;
        });
        await Promise.all([refuse(), show]);
        await checkLayout(page, `users-${nodes}`);
    });

    await t.test("with the status of 100 nodes and 1,000 shards stays readable", async () => {
        const body = readFileSync(variable("DKC_CONSOLE_LARGE_VIEW"));
        await page.route("**/console/cluster", (route) => route.fulfill({ contentType: "application/json", body }));
        await shows(page, "#nodes tbody tr:first-child", /^42.*Unreachable/);
        await shows(page, "#shards", /10 without a leader.*20 under-replicated/);
        await shows(page, ".tasks", /24 splits left.*Node 100: 20 replicas to move, 80 GiB left/);
        await shows(page, "#users", /at least 84 more.*team-0/);
        assert.equal(await page.locator("#nodes tbody tr").count(), 100);
        assert.equal(await page.locator(".square").count(), 1001);
        await checkLayout(page, `large-${nodes}`);
        const [square, all] = [
            await page.locator(".square").last().boundingBox(),
            await page.locator("#cluster").boundingBox(),
        ];
        assert.ok(
            square && square.width >= 9 && all && all.height <= 900,
            "squares can be seen, and all fits one screen",
        );
    });
    assert.deepEqual(faults, []);
}

// These tests mostly wait for the page's next poll, so both sizes run at once.
for (const [name, suite] of Object.entries({ "several namespaces": testNamespaces, logins: testLogins })) {
    test(name, { concurrency: true }, async (t) => {
        await Promise.all(["1", "3"].map((nodes) => t.test(`with --nodes ${nodes}`, (t) => suite(t, nodes))));
    });
}

test("without a majority, a reader keeps the limits and sees that they may be out of date", async (t) => {
    const cluster = await startCluster(t, "--nodes", "3", "--shards", "1", "--tls", "always");
    await cluster.logIn();
    await cluster.dkc("namespace", "create", "tokens", "--metered", "--every", "month", "--max", "700");
    await cluster.dkc("-n", "tokens", "incr", "acme", "412");
    const reader = await cluster.dkc("user", "create", "web", "--may", "read", "--namespace", "tokens");
    const { page, faults } = await newTab(t, cluster.url);
    await page.goto(cluster.url);
    await page.fill("#token", reader);
    await page.click("#login button");
    await shows(page, "#highest li", "acme412of 700");

    for (const node of [2, 3]) cluster.kill(node);
    /** @type {{rows?: {limit?: string}[], is_stale?: boolean}} */
    let list = {};
    while (!list.is_stale) {
        const reply = await page.waitForResponse((reply) => reply.url().includes("/keys?") && reply.status() === 200);
        list = (await reply.json()).highest;
        assert.equal(list.rows?.[0]?.limit, "700");
    }
    await shows(page, "#keys", /may be out of date.*acme412of 700/s);
    await checkLayout(page, "stale-limits");

    // A view that begins now has never known the limit.
    await page.goto(`${cluster.url}?at=today#tokens`);
    await shows(page, "#keys", /may be out of date.*acme412limit unknown/s);
    assert.deepEqual(faults, []);
});

test("a single server that is killed does not advise another node", async (t) => {
    const cluster = await startCluster(t, "--nodes", "1");
    const { page } = await newTab(t, cluster.url);
    await page.goto(cluster.url);
    await shows(page, ".banner.good", "Healthy");
    cluster.kill(1);
    await shows(page, ".banner", /not responding\. The data shown is from [^.]*\.$/);
});

test("a node that crashes fails the test", async () => {
    const cluster = new Cluster(["--nodes", "1"]);
    await cluster.ready();
    const exits = cluster.nodeExits();
    for (const node of cluster.nodes) process.kill(node.pid, "SIGABRT");
    await exits;
    await assert.rejects(cluster.stop(), /node 1 has crashed \(.*SIGABRT.*its log ends with:.*serving/s);
});
