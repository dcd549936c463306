// Starts local clusters and Chromium. DKC_PROGRAMS names the folder with `dkc-server` and `dkc`.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { delimiter, join } from "node:path";
import { createInterface } from "node:readline";
import { promisify } from "node:util";
import { chromium } from "playwright-core";

/** Only ends a test that hangs. */
export const PATIENCE_MILLIS = 120_000;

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

    /** @param {string[]} flags */
    constructor(flags) {
        const local = ["local", "--listen", "127.0.0.1:0", "--wal-segment", "16MiB", "--data-dir", this.#folder];
        this.#process = spawn(program("dkc-server"), [...local, ...flags], {
            env: ENVIRONMENT,
            stdio: ["ignore", "pipe", "inherit"],
        });
    }

    /** Waits until all nodes serve. */
    async ready() {
        for await (const line of createInterface(this.#process.stdout)) {
            const [first, second = "", address = "", , pid] = line.trim().split(/ +/);
            if (first === "node") this.nodes.push({ address, pid: Number(pid) });
            if (first === "console") this.url = second;
            if (first === "ready") return;
        }
        throw new Error("the cluster did not start");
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
        process.kill(node.pid, "SIGKILL");
        rmSync(join(this.#folder, `node-${number}`, "node.toml"));
    }

    /** The nodes end with the process that has started them. */
    async stop() {
        if (this.#process.kill("SIGKILL")) await once(this.#process, "exit");
        rmSync(this.#folder, { recursive: true, force: true, maxRetries: 10 });
    }
}

/** Starts the browser that DKC_CHROMIUM names, or else `chromium`. */
export function launchChromium() {
    const found = (process.env.PATH ?? "").split(delimiter).map((folder) => join(folder, "chromium"));
    const executablePath = process.env.DKC_CHROMIUM ?? found.find((path) => existsSync(path));
    if (!executablePath) throw new Error("chromium is not installed; install it, or set DKC_CHROMIUM");
    return chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"], timeout: PATIENCE_MILLIS });
}
