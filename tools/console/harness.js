// Starts local clusters and Chromium. DKC_PROGRAMS names the folder with `dkc-server` and `dkc`.

import { execFile, spawn } from "node:child_process";
import { on, once } from "node:events";
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { delimiter, join } from "node:path";
import { createInterface } from "node:readline";
import { promisify } from "node:util";
import { chromium } from "playwright-core";

/** Only ends a test that hangs. */
export const PATIENCE_MILLIS = 120_000;

/** Some code of the server runs only with several stores, such as the handover of connections. */
const STORES = 2;
/** The end of a crashed node's log is shown, up to this many lines. */
const LOG_LINES_SHOWN = 40;

/** @param {string} name */
export function variable(name) {
    const value = process.env[name];
    if (!value) throw new Error(`${name} is not set; run \`cargo xtask console\``);
    return value;
}

/** The user's own settings must not reach the programs. */
const ENVIRONMENT = {
    ...Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("DKC_"))),
    DKC_TIMEOUT: String(PATIENCE_MILLIS / 1000),
};

/** @param {string} name */
const program = (name) => join(variable("DKC_PROGRAMS"), name);

/** A cluster of `dkc-server local`, on free ports of loopback. */
export class Cluster {
    /** The address of the first node's console. */
    url = "";
    /** @type {{address: string, pid: number}[]} */
    nodes = [];
    #folder = mkdtempSync(join(tmpdir(), "dkc-console-"));
    /** @type {string[]} */
    #login = [];
    #process;
    #lines;
    #closed;
    /** How the nodes have exited, by their numbers, unless the test has killed them. @type {Map<number, string>} */
    #exits = new Map();
    /** @type {Set<number>} */
    #killed = new Set();

    /** @param {string[]} flags */
    constructor(flags) {
        const local = ["local", "--listen", "127.0.0.1:0", "--wal-segment", "16MiB", "--data-dir", this.#folder];
        const stores = flags.includes("--stores") ? [] : ["--stores", String(STORES)];
        this.#process = spawn(program("dkc-server"), [...local, ...stores, ...flags], {
            env: ENVIRONMENT,
            stdio: ["ignore", "pipe", "inherit"],
        });
        this.#closed = once(this.#process, "close");
        this.#lines = createInterface(this.#process.stdout);
        this.#lines.on("line", (line) => {
            const [, number, how] = line.match(/^node (\d+) exited \((.*), see /) ?? [];
            const isKilled = this.#killed.has(Number(number)) && how?.includes("SIGKILL");
            if (how && !isKilled) this.#exits.set(Number(number), how);
        });
    }

    /** Waits until all nodes serve. */
    async ready() {
        await new Promise((resolve, reject) => {
            this.#lines.on("line", (line) => {
                const [first, second = "", address = "", , pid] = line.trim().split(/ +/);
                if (line.startsWith("  node ")) this.nodes.push({ address, pid: Number(pid) });
                if (first === "console") this.url = second;
                if (first === "ready") resolve(undefined);
            });
            this.#lines.on("close", () => reject(new Error("the cluster did not start")));
        });
    }

    /** Waits until a node has exited. */
    async nodeExits() {
        for await (const [line] of on(this.#lines, "line")) if (line.includes(" exited (")) return;
    }

    /** From now on, `dkc` runs as an admin. */
    async logIn() {
        const flags = ["credentials", "--data-dir", join(this.#folder, "node-1")];
        const { stdout } = await promisify(execFile)(program("dkc-server"), flags, { env: ENVIRONMENT });
        const file = join(this.#folder, "admin.pem");
        writeFileSync(file, stdout, { mode: 0o600 });
        this.#login = ["--credentials", file];
    }

    /** Runs `dkc`, and returns its output. @param {string[]} flags */
    async dkc(...flags) {
        const all = ["--endpoints", this.nodes[0]?.address ?? "", ...this.#login, ...flags];
        return (await promisify(execFile)(program("dkc"), all, { env: ENVIRONMENT })).stdout;
    }

    /** Writes a temporary file, and returns its path. @param {string} name @param {string} text */
    save(name, text) {
        const path = join(this.#folder, name);
        writeFileSync(path, text);
        return path;
    }

    /** Kills a node for good: without its data directory it is not restarted. @param {number} number */
    kill(number) {
        const node = this.nodes[number - 1];
        if (!node) throw new Error(`there is no node ${number}`);
        this.#killed.add(number);
        process.kill(node.pid, "SIGKILL");
        rmSync(join(this.#folder, `node-${number}`, "node.toml"));
    }

    /** The nodes end with the process that has started them. Fails if that or a node has crashed. */
    async stop() {
        const wasRunning = this.#process.kill("SIGKILL");
        const [code, signal] = await this.#closed;
        try {
            for (let number = 1; number <= this.nodes.length; number++) this.#checkNode(number);
            if (!wasRunning || signal !== "SIGKILL") throw new Error(`the cluster has crashed (${signal ?? code})`);
        } finally {
            rmSync(this.#folder, { recursive: true, force: true, maxRetries: 10 });
        }
    }

    /** A node that crashes is restarted, so the page may not show it. @param {number} number */
    #checkNode(number) {
        const log = readFileSync(join(this.#folder, `node-${number}.log`), "utf8").split("\n");
        const cause = log.find((line) => line.includes("panicked at ")) ?? this.#exits.get(number);
        const end = log.slice(-LOG_LINES_SHOWN).join("\n");
        if (cause) throw new Error(`node ${number} has crashed (${cause}); its log ends with:\n${end}`);
    }
}

/** Starts the browser that DKC_CHROMIUM names, or else `chromium`. */
export function launchChromium() {
    const found = (process.env.PATH ?? "").split(delimiter).map((folder) => join(folder, "chromium"));
    const executablePath = process.env.DKC_CHROMIUM ?? found.find((path) => existsSync(path));
    if (!executablePath) throw new Error("chromium is not installed; install it, or set DKC_CHROMIUM");
    return chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"], timeout: PATIENCE_MILLIS });
}
