// Builds `dist`: the addon with libdkc linked into it, the JavaScript and its types. `npm pack` runs this.
//
// libdkc is compiled with cargo, unless $DKC_LIBRARY names a prefix that has `lib/libdkc.a`.

import { spawnSync } from "node:child_process";
import { copyFileSync, existsSync, globSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";

const REPOSITORY = resolve(import.meta.dirname, "../../..");

function fail(message: string): never {
    console.error(`error: ${message}`);
    process.exit(1);
}

function run(program: string, args: string[], remedy: string): void {
    const { error, status } = spawnSync(program, args, { stdio: "inherit" });
    if (status !== 0) fail(error ? `cannot run ${program}: ${remedy}` : `${program} ${args.join(" ")} failed`);
}

/** Compiles libdkc, and returns its prefix. */
function compileLibrary(): string {
    const prefix = `${REPOSITORY}/target/libdkc`;
    run("cargo", ["xtask", "libdkc", "--prefix", prefix], "install Rust (https://rustup.rs), or set DKC_LIBRARY");
    return prefix;
}

/** The constants of dkc.h as a module, with a table of the names of the error codes. */
function translateHeader(header: string): string {
    const constants = [...header.replace(/\/\*.*?\*\//gs, "").matchAll(/\bDKC_(\w+) = (\d+)/g)];
    const lines = constants.map(([, name, value]) => `export const ${name} = ${value};\n`);
    const codes = constants.flatMap(([, name, value]) =>
        name?.startsWith("CODE_") ? [`${value}: "${name.slice("CODE_".length)}"`] : [],
    );
    return `// Generated from dkc.h by build.ts.\n${lines.join("")}export const CODES = { ${codes} } as const;\n`;
}

process.chdir(import.meta.dirname);
const tsc = "node_modules/.bin/tsc";
if (!existsSync(tsc)) fail(`the build tools are missing: run \`npm ci\` in ${import.meta.dirname}`);
const nodeHeaders = resolve(process.execPath, "../../include/node");
if (!existsSync(`${nodeHeaders}/node_api.h`)) {
    fail(`${nodeHeaders} lacks the headers of Node.js: install its development package, or a build from nodejs.org`);
}
const library = process.env.DKC_LIBRARY ? resolve(process.env.DKC_LIBRARY) : compileLibrary();

rmSync("dist", { recursive: true, force: true });
writeFileSync("src/header.ts", translateHeader(readFileSync(`${library}/include/dkc.h`, "utf8")));
run(tsc, ["--project", "src"], "run `npm ci`");

const compile = ["-std=gnu11", "-O2", "-fPIC", "-fvisibility=hidden", ...(process.env.CFLAGS?.match(/\S+/g) ?? [])];
const inputs = [`-I${library}/include`, "-isystem", nodeHeaders, ...globSync("addon/*.c"), `${library}/lib/libdkc.a`];
// The thread of a host name lookup can outlive the worker that loaded the addon, so its code must stay mapped.
const link = ["-shared", "-Wl,-z,nodelete,--exclude-libs=ALL", "-lpthread", "-ldl", "-lm", "-o", "dist/dkc.node"];
run("cc", [...compile, ...inputs, ...link], "install a C compiler");

for (const license of globSync("LICENSE-*", { cwd: REPOSITORY })) {
    copyFileSync(`${REPOSITORY}/${license}`, `dist/${license}`);
}
