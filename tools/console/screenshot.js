// Makes the screenshot for the README: a real cluster counts the page views of an imaginary shop.
// Usage: screenshot.js FILE. On a slow machine, lower the load with DKC_VIEWS_PER_SECOND.

import { execFileSync } from "node:child_process";
import { statSync } from "node:fs";
import { connect } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { Cluster, launchChromium } from "./harness.js";

/** Long enough that the trends of the last minute differ from the totals. */
const SECONDS = 150;
const VIEWS_PER_SECOND = Number(process.env.DKC_VIEWS_PER_SECOND ?? 20_000);
const TICK_MILLIS = 10;
const FILE_BYTES_MAX = 150_000;
const POPULAR = ["/", "/search", "/cart", "/shoes", "/jackets", "/checkout", "/login", "/backpacks", "/tents", "/help"];
/** They become popular in the second half. */
const RISING = ["/sale/winter", "/blog/ten-huts-above-the-clouds", "/sale/gift-cards"];

/** A path whose rank follows Zipf's law. @param {number} progress From 0 to 1. */
function randomPath(progress) {
    if (Math.random() < 0.7 * (progress - 0.55)) return RISING[Math.floor(RISING.length * Math.random() ** 2)];
    const rank = Math.floor(200_000 ** Math.random());
    return POPULAR[rank - 1] ?? `/product/${rank}`;
}

/** Sends Redis commands to a node. Returns when the time is over. @param {string} address @param {number} share */
async function browse(address, share) {
    const { hostname, port } = new URL(`tcp://${address}`);
    const socket = connect(Number(port), hostname).setNoDelay().resume();
    const start = performance.now();
    for (let [last, now] = [0, 0]; now < SECONDS; [last, now] = [now, (performance.now() - start) / 1000]) {
        const progress = now / SECONDS;
        const rate = share * VIEWS_PER_SECOND * (0.7 + 0.4 * progress ** 3 + 0.08 * Math.sin(now / 5));
        const commands = (/** @type {string} */ command, /** @type {number} */ factor) =>
            Array.from(
                { length: Math.round(factor * rate * (now - last) + Math.random() - 0.5) },
                () => `${command} ${randomPath(progress)}\r\n`,
            );
        socket.write([...commands("ZINCRBY page-views 1", 1), ...commands("ZSCORE page-views", 0.3)].join(""));
        await sleep(TICK_MILLIS);
    }
    return socket;
}

const [path = ""] = process.argv.slice(2);
const browser = await launchChromium();
// One store per node, as `dkc-server local` has by default.
const cluster = new Cluster(["--nodes", "3", "--stores", "1", "--shards", "23"]);
try {
    await cluster.ready();
    await cluster.dkc("namespace", "create", "page-views");
    const page = await browser.newPage({ viewport: { width: 1400, height: 800 }, reducedMotion: "reduce" });
    const browsing = Promise.all(cluster.nodes.map(({ address }, index) => browse(address, 0.38 - 0.05 * index)));
    await sleep(5000);
    await page.goto(`${cluster.url}#page-views`);
    await page.selectOption("#window", "60");
    await sleep((SECONDS - 10) * 1000);
    await page.locator(".banner.good").waitFor();
    await page.screenshot({ path, fullPage: true });
    for (const socket of await browsing) socket.destroy();
} finally {
    await browser.close();
    await cluster.stop();
}
// With 256 colors the file is less than half as large.
execFileSync("pngquant", ["--force", "--nofs", "--strip", "--output", path, path]);
const { size } = statSync(path);
if (size > FILE_BYTES_MAX) throw new Error(`${path} has ${size} bytes; at most ${FILE_BYTES_MAX} are allowed`);
console.log(`${path}: ${size} bytes`);
