// The script of the console. It polls four routes, and draws the page from their latest replies.
// Text reaches the page only as text nodes and attribute values, never as HTML.

/**
 * The replies, as `cluster.rs`, `users.rs`, `keys.rs`, `periods.rs` and `mod.rs` write them.
 * @typedef {"notice" | "warning" | "critical"} Severity
 * @typedef {{severity: Severity, text: string, remedy: string}} Finding
 * @typedef {{increments: number, reads: number, increment_p99: ?number, log_p99: ?number}} Load
 * @typedef {{number: number, address: string, zone: string, pending?: [replicas: number, bytes: number]}} NodeBase
 * @typedef {NodeBase & {state: "unreachable", error: string, last_seen_seconds: ?number}} UnreachableNode
 * @typedef {NodeBase & {state: "active" | "leaving" | "drained", version: string, uptime_seconds: number,
 *     memory: [used: number, limit: number], disk: [free: number, total: number], load: ?Load}} ReachableNode
 * @typedef {[id: number, leader: ?number, keys: number, voters: number[], learners: number[], missing: number[]]} Shard
 * @typedef {{pattern: string, size: string, node: number, store: number, memory: [used: number, limit: number],
 *     state: "" | "almost reached" | "reached"}} Quota
 * @typedef {{name: string, requests: number, keys: number, refusals: [reason: string, rate: number][]}} User
 * @typedef {{busiest: User[], omitted: number, is_measuring: boolean}} Users
 * @typedef {{node: number, uptime_micros: number, cluster_id: string, summary: string, findings: Finding[],
 *     findings_omitted: number, load: ?Load, splits_pending: number, is_balancing: boolean,
 *     nodes: (ReachableNode | UnreachableNode)[], shards: Shard[], electing: number[], quotas: Quota[],
 *     users: Users}} Cluster
 * @typedef {{monitor: boolean, read: boolean}} Permissions
 * @typedef {{id: number, name: string, has_periods?: true, is_one_shard?: true, zone?: string}} Namespace
 * @typedef {{key: string, count: string, error: string, limit?: ?string}} KeyRow
 * @typedef {{rows: KeyRow[], keys: ?number, sum: ?string, since: ?number, unlisted_max: ?string,
 *     age_micros: number}} KeyList
 * @typedef {[start: number, name: string, state: "open" | "closing" | "closed"]} Period
 * @typedef {{highest: KeyList | {error: string}, trending?: KeyList | {error: string}, periods?: Period[],
 *     period?: number}} Keys
 */

/**
 * @typedef {{code: number, text: string}} Failure An HTTP status code, or 0 if no reply came.
 * @typedef {{at: number, load: ?Load, tone: Severity | "good"}} Sample
 * @typedef {{tag: string, attributes: Record<string, string | number>, children: View[]} | string} View
 */

const POLL_MILLIS = 1000;
const RETRY_MILLIS = 200;
const SLOW_POLL_MILLIS = 5000;
const TIMEOUT_MILLIS = 8000;
/** A node learns of a new user within this time, unless it is cut off. */
const NEW_TOKEN_MILLIS = 3000;
/** The time span of a chart grows from the first to the second. */
const CHART_MILLIS = { min: 30_000, max: 300_000 };
/** Samples that are further apart are not joined by a line. */
const GAP_MILLIS = 8000;
/** With more shards, the squares have no numbers. */
const LABELLED_SHARDS_MAX = 32;
const MOVES_LISTED_MAX = 4;
/** Older keys are marked as out of date. */
const FRESH_MICROS = 5_000_000;
/** Colors of nodes. Red and amber are left for problems. */
const COLORS = ["#2f6fde", "#0d8a7b", "#8455d6", "#64748b", "#b04aa6", "#4c8a2f", "#1783a8", "#4a4fb0"];
const NO_PERIOD = "This period has expired, or has not begun.";
const TOKEN_ITEM = "dkc-token";
const TITLE = document.title;
/** Tells the node which views this tab has left. */
const TAB = Math.floor(Math.random() * 2 ** 32);

// Numbers

const WHOLE = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });
const THREE_DIGITS = new Intl.NumberFormat("en-US", { maximumSignificantDigits: 3 });

/** @param {number | bigint} count @param {string} noun */
function counted(count, noun) {
    return `${WHOLE.format(count)} ${noun}${Number(count) === 1 ? "" : "s"}`;
}

/** @param {number} value @param {number} step @param {string[]} units */
function scaled(value, step, units) {
    const power = Math.min(units.length - 1, Math.floor(Math.log(Math.max(value, 1) * 1.0005) / Math.log(step)));
    return `${THREE_DIGITS.format(value / step ** power)} ${units[power]}`;
}

/** @param {number} bytes */
const showBytes = (bytes) => scaled(bytes, 1024, ["B", "KiB", "MiB", "GiB", "TiB", "PiB"]);
/** @param {number} micros */
const showMicros = (micros) => scaled(micros, 1000, ["µs", "ms", "s"]);
/** @param {number} rate */
const showRate = (rate) => `${WHOLE.format(rate)} /s`;

/** @param {number} seconds */
function showSeconds(seconds) {
    if (seconds < 120) return `${Math.round(seconds)} s`;
    if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
    return seconds < 172_800 ? `${Math.round(seconds / 3600)} h` : `${Math.round(seconds / 86_400)} days`;
}

/** A time of the last hours, or a date with its time. @param {number} millis */
function showTime(millis) {
    const date = new Date(millis);
    const day = date.toLocaleDateString("en-US", { month: "short", day: "numeric" });
    const time = date.toTimeString().slice(0, 8);
    return date.toDateString() === new Date().toDateString() ? time : `${day}, ${time}`;
}

/** @param {number} part @param {number} whole */
const percent = (part, whole) => `${(100 * Math.min(1, Math.max(0, part / (whole || 1)))).toFixed(1)}%`;

// Drawing

/**
 * Describes an element. Attributes that begin with `--` are CSS variables.
 * @param {string} tag @param {Record<string, string | number>} attributes @param {(View | false)[]} children
 * @returns {View}
 */
function h(tag, attributes, ...children) {
    return { tag, attributes, children: children.filter((child) => child !== false) };
}

/** @type {WeakMap<Element, Record<string, string | number>>} */
const drawnAttributes = new WeakMap();

/**
 * Makes the children of an element match these views. It changes only what differs, so selections and tooltips stay.
 * @param {Element} parent @param {(View | false)[]} views
 */
function draw(parent, ...views) {
    let next = parent.firstChild;
    for (const view of views) {
        if (view === false) continue;
        const name = typeof view === "string" ? "#text" : view.tag;
        const node = next?.nodeName.toLowerCase() === name ? next : parent.insertBefore(create(name), next);
        next = node.nextSibling;
        if (typeof view === "string") {
            if (node.nodeValue !== view) node.nodeValue = view;
        } else if (node instanceof HTMLElement || node instanceof SVGElement) {
            setAttributes(node, view.attributes);
            draw(node, ...view.children);
        }
    }
    while (next) {
        const unused = next;
        next = next.nextSibling;
        unused.remove();
    }
}

/** @param {string} name @returns {ChildNode} */
function create(name) {
    if (name === "#text") return document.createTextNode("");
    const isSvg = ["svg", "path", "rect", "circle"].includes(name);
    return isSvg ? document.createElementNS("http://www.w3.org/2000/svg", name) : document.createElement(name);
}

/** @param {HTMLElement | SVGElement} element @param {Record<string, string | number>} attributes */
function setAttributes(element, attributes) {
    const before = drawnAttributes.get(element) ?? {};
    for (const name of Object.keys({ ...before, ...attributes })) {
        const value = attributes[name];
        if (value === before[name]) continue;
        if (name.startsWith("--")) element.style.setProperty(name, String(value ?? ""));
        else if (value === undefined) element.removeAttribute(name);
        else element.setAttribute(name, String(value));
    }
    drawnAttributes.set(element, attributes);
}

/** @template {Element} T @param {string} id @param {new () => T} type */
function find(id, type) {
    const element = document.getElementById(id);
    if (element instanceof type) return element;
    throw new Error(`the page lacks #${id}`);
}

/** @param {string} id */
const part = (id) => find(id, HTMLElement);
/** Text in which commands stand in backticks. @param {string} text */
const prose = (text) => text.split("`").map((piece, index) => (index % 2 ? h("code", {}, piece) : piece));
/** @param {string} tag @param {string} title @param {string} note */
const heading = (tag, title, note) => h("div", { class: "heading" }, h(tag, {}, title), h("small", {}, note));
/** @param {string} text */
const empty = (text) => h("p", { class: "empty" }, ...prose(text));
/** @param {number} node */
const colorOf = (node) => COLORS[(node + COLORS.length - 1) % COLORS.length] ?? "";

/** @param {number} used @param {number} total @param {string} [tone] */
const meter = (used, total, tone = "") => h("div", { class: `meter ${tone}`, "--share": percent(used, total) });

// Polling

/** Requests a route again and again, and keeps its latest reply. @template T */
class Poller {
    /** @type {?T} */
    value = null;
    /** Why the latest request has failed. @type {?Failure} */
    failure = null;
    /** When `value` came. */
    at = 0;
    #abort = new AbortController();
    #isStarted = false;

    /** @param {number} pauseMillis @param {() => void} onReply */
    constructor(pauseMillis, onReply) {
        this.pauseMillis = pauseMillis;
        this.onReply = onReply;
    }

    /** Whether the user has to sign in for this route. */
    get isRefused() {
        return this.failure?.code === 401 || this.failure?.code === 403;
    }

    get isRunning() {
        return this.#isStarted && !this.isRefused;
    }

    stop() {
        this.#abort.abort();
        this.#isStarted = false;
        this.value = this.failure = null;
    }

    /** Polls until it is stopped or refused: each refusal is a line in the audit log. @param {string} route */
    async start(route) {
        this.stop();
        this.#abort = new AbortController();
        this.#isStarted = true;
        const { signal } = this.#abort;
        while (!signal.aborted && !this.isRefused) {
            const reply = await request(route);
            if (signal.aborted) return;
            this.failure = reply.code === 200 || reply.code === 202 ? null : reply;
            if (reply.code === 200) [this.value, this.at] = [JSON.parse(reply.text), Date.now()];
            if (this.isRefused || reply.code === 404) this.value = null;
            if (reply.code !== 202) this.onReply();
            const millis = reply.code === 202 ? RETRY_MILLIS : this.pauseMillis;
            await new Promise((resolve) => setTimeout(resolve, millis));
        }
    }
}

/** @param {string} route @returns {Promise<{code: number, text: string}>} */
async function request(route) {
    const token = sessionStorage.getItem(TOKEN_ITEM);
    const headers = token ? { Authorization: `Bearer ${token}` } : undefined;
    try {
        const url = `${location.pathname.replace(/\/$/, "")}/${route}`;
        const response = await fetch(url, { headers, signal: AbortSignal.timeout(TIMEOUT_MILLIS) });
        return { code: response.status, text: (await response.text()).trim() };
    } catch {
        return { code: 0, text: "this node is not responding" };
    }
}

/** @type {Poller<Permissions>} */
const permissions = new Poller(POLL_MILLIS, onPermissions);
/** @type {Poller<Cluster>} */
const cluster = new Poller(POLL_MILLIS, onCluster);
/** @type {Poller<Namespace[]>} */
const namespaces = new Poller(SLOW_POLL_MILLIS, onNamespaces);
/** @type {Poller<Keys>} */
const keys = new Poller(POLL_MILLIS, drawKeys);

/** @type {Sample[]} */
let samples = [];
let sampledUptime = -1;
/** The most work that each move or split had left, for its progress bar. @type {Map<string, number>} */
let workPeaks = new Map();
/** @type {Namespace | undefined} */
let chosen;
/** The periods of that namespace, newest first. They stay while another one is being read. @type {Period[]} */
let periods = [];
/** Why the last token was dropped. */
let loginError = "";
/** Since when the node has been replying that it does not know the token. @type {?number} */
let unknownSince = null;
/** Whether the present user has been allowed to read at any time. */
let hasRead = false;

// Health

const VERDICTS = {
    good: { title: "Healthy", icon: "M7 12.5l3.5 3.5 6.5-7.5" },
    notice: { title: "No status", icon: "M12 11v6M12 7v.1" },
    warning: { title: "Needs attention", icon: "M12 7v6M12 17v.1" },
    critical: { title: "Unavailable", icon: "M8 8l8 8M16 8l-8 8" },
};

/** @param {Cluster} view @returns {Severity | "good"} */
function toneOf(view) {
    const worst = view.findings[0]?.severity;
    return worst === "critical" || worst === "warning" ? worst : "good";
}

/** @param {Severity | "good"} tone @param {string} summary @param {Finding[]} findings @param {string} title */
function banner(tone, summary, findings, title = VERDICTS[tone].title) {
    document.title = `${title} · ${TITLE}`;
    const item = (/** @type {Finding} */ { severity, text, remedy }) =>
        h("li", { class: severity }, ...prose(text), " ", h("span", {}, ...prose(remedy)));
    return h(
        "div",
        { class: `card banner ${tone}` },
        h(
            "svg",
            { viewBox: "0 0 24 24", "aria-hidden": "true" },
            h("circle", { cx: 12, cy: 12, r: 12 }),
            h("path", { d: VERDICTS[tone].icon }),
        ),
        h("p", { class: "verdict" }, h("strong", {}, title), " ", ...prose(summary)),
        findings.length > 0 && h("ul", { class: "findings" }, ...findings.map(item)),
    );
}

function health() {
    const view = cluster.value;
    const failure = permissions.value ? cluster.failure : permissions.failure;
    // Only a banner puts a status into the title.
    document.title = TITLE;
    if (failure?.code === 401 || cluster.isRefused || permissions.value?.monitor === false) return false;
    if (failure) {
        const age = view ? ` The data shown is from ${showTime(cluster.at)}.` : "";
        const advice = permissions.isRefused ? "" : " Every other node has a console, too.";
        return banner("notice", `${capitalized(failure.text)}.${age}${advice}`, []);
    }
    if (!view) return empty("Reading the status of all nodes…");
    const text = `${counted(view.findings_omitted, "more finding")}.`;
    /** @type {Finding[]} */
    const more = view.findings_omitted ? [{ severity: "notice", text, remedy: "`dkc status` lists them." }] : [];
    const isPartial = toneOf(view) === "critical" && view.shards.some(([, leader]) => leader !== null);
    const title = isPartial ? "Partly unavailable" : undefined;
    return banner(toneOf(view), `${view.summary}.`, [...view.findings, ...more], title);
}

/** @param {string} text */
const capitalized = (text) => text.charAt(0).toUpperCase() + text.slice(1);

// Load

/** @type {{title: string, field: keyof Load, show: (value: number) => string}[]} */
const MEASURES = [
    { title: "Increments", field: "increments", show: showRate },
    { title: "Reads", field: "reads", show: showRate },
    { title: "Increment p99", field: "increment_p99", show: showMicros },
    { title: "Log write p99", field: "log_p99", show: showMicros },
];

/** @param {typeof MEASURES[number]} measure @param {?Load} load */
function measured({ field, show }, load) {
    const value = load?.[field] ?? null;
    return value === null ? "–" : show(value);
}

/** A number with its chart. @param {typeof MEASURES[number]} measure @param {?Load} load */
function tile(measure, load) {
    const end = samples.at(-1)?.at ?? 0;
    const span = Math.max(CHART_MILLIS.min, end - (samples[0]?.at ?? 0));
    const peak = Math.max(0, ...samples.map((sample) => sample.load?.[measure.field] ?? 0));
    const [number = "", unit = ""] = measured(measure, load).split(" ");
    return h(
        "section",
        { class: "card tile", id: measure.field },
        h("h2", {}, measure.title),
        h("p", {}, h("strong", {}, number), " ", unit),
        chart(measure.field, (at) => 100 - (100 * (end - at)) / span, peak),
        h(
            "footer",
            { class: "muted" },
            h("span", {}, `${showSeconds(span / 1000)} ago`),
            h("span", {}, peak ? `peak ${measure.show(peak)}` : ""),
        ),
    );
}

/**
 * Draws the samples from zero to their peak. The times in which the cluster was not healthy are shaded.
 * @param {keyof Load} field @param {(at: number) => number} xOf @param {number} peak
 */
function chart(field, xOf, peak) {
    /** @type {[x: number, y: number][][]} */
    const runs = [];
    /** @type {{tone: string, from: number, to: number}[]} */
    const phases = [];
    samples.forEach(({ at, load, tone }, index) => {
        const [before, x, value] = [samples[index - 1], xOf(at), load?.[field] ?? null];
        const follows = before !== undefined && at - before.at <= GAP_MILLIS;
        const phase = phases.at(-1);
        if (follows && phase?.tone === tone) phase.to = x;
        else phases.push({ tone, from: follows ? xOf(before.at) : x, to: x });
        if (value === null) return;
        if (!follows || (before.load?.[field] ?? null) === null) runs.push([]);
        runs.at(-1)?.push([x, 100 - (90 * value) / (peak || 1)]);
    });
    const points = (/** @type {[number, number][]} */ run) =>
        run.map(([x, y]) => `${x.toFixed(2)},${y.toFixed(1)}`).join(" ");
    const troubled = phases.filter(({ tone }) => tone !== "good");
    return h(
        "svg",
        { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" },
        h("path", { class: "area", d: runs.map((run) => `M${run[0]?.[0]},100 ${points(run)}V100Z`).join("") }),
        h("path", { class: "curve", d: runs.map((run) => `M${points(run)}h0`).join("") }),
        ...troubled.map(({ tone, from, to }) => h("rect", { class: tone, x: from, width: to - from, height: 100 })),
    );
}

// Nodes

const STATE_TONES = { unreachable: "critical", leaving: "warning", drained: "warning", active: "good" };
/** The load of a node, without its reads. */
const NODE_MEASURES = MEASURES.filter(({ field }) => field !== "reads");
const NODE_COLUMNS = ["Leads", ...NODE_MEASURES.map(({ title }) => title), "Memory", "Disk"];
/** A fuller memory or disk gets a warning color. */
const FULL_SHARE = 0.9;

/** @param {Cluster} view */
function drawNodes(view) {
    /** @type {Map<?number, number>} */
    const led = new Map();
    for (const [, leader] of view.shards) led.set(leader, (led.get(leader) ?? 0) + 1);
    const states = Object.keys(STATE_TONES);
    // In a long list, the nodes with a problem come first.
    const urgency = (/** @type {Cluster["nodes"][number]} */ node) =>
        view.nodes.length > 9 ? states.indexOf(node.state) : 0;
    const rows = view.nodes
        .toSorted((a, b) => urgency(a) - urgency(b))
        .map((node) => nodeRow(node, led.get(node.number) ?? 0));
    const counts = states.map((state) => ({ state, count: view.nodes.filter((node) => node.state === state).length }));
    const note = counts.filter(({ count }) => count > 0).map(({ state, count }) => `${count} ${state}`);
    const titles = ["Node", "State", ...NODE_COLUMNS].map((title) => h("th", { scope: "col" }, title));
    const table = h("table", {}, h("thead", {}, h("tr", {}, ...titles)), h("tbody", {}, ...rows));
    draw(
        part("nodes"),
        heading("h2", "Nodes", note.reverse().join(", ")),
        h("div", { class: "scroll" }, table),
        h("div", { class: "tasks" }, ...tasks(view)),
    );
}

/** @param {Cluster["nodes"][number]} node @param {number} led */
function nodeRow(node, led) {
    const row = (/** @type {string[]} */ details, /** @type {string} */ time, /** @type {View[]} */ cells) => {
        const name = h(
            "div",
            { title: node.address },
            node.address,
            h("small", {}, details.filter(Boolean).join(" · ")),
        );
        const number = h("span", { class: "number", "--color": colorOf(node.number) }, String(node.number));
        const state = h("span", { class: `state ${STATE_TONES[node.state]}` }, capitalized(node.state));
        return h(
            "tr",
            {},
            h("td", {}, h("div", { class: "node" }, number, name)),
            h("td", {}, state, h("small", {}, time)),
            ...cells,
        );
    };
    const zone = node.zone && `zone ${node.zone}`;
    if (node.state === "unreachable") {
        const seen = node.last_seen_seconds === null ? "" : `last seen ${showSeconds(node.last_seen_seconds)} ago`;
        return row([zone], seen, [h("td", { class: "reason", colspan: NODE_COLUMNS.length }, node.error)]);
    }
    const [[used, limit], [free, size]] = [node.memory, node.disk];
    const cells = [
        counted(led, "shard"),
        ...NODE_MEASURES.map((measure) => measured(measure, node.load)),
        gauge(`${showBytes(used)} used`, used, limit),
        size > 0 ? gauge(`${showBytes(free)} free`, size - free, size) : "–",
    ];
    const labelled = cells.map((cell, column) => h("td", { "data-label": NODE_COLUMNS[column] ?? "" }, cell));
    return row([zone, `version ${node.version}`], `up ${showSeconds(node.uptime_seconds)}`, labelled);
}

/** @param {string} text @param {number} usedBytes @param {number} totalBytes */
function gauge(text, usedBytes, totalBytes) {
    const title = `${showBytes(usedBytes)} of ${showBytes(totalBytes)} are used`;
    return h(
        "div",
        { title },
        text,
        meter(usedBytes, totalBytes, usedBytes > FULL_SHARE * totalBytes ? "warning" : ""),
    );
}

/** Splits and moves. Their progress counts from the most work that this page has seen. @param {Cluster} view */
function tasks(view) {
    const before = workPeaks;
    workPeaks = new Map();
    const task = (/** @type {string} */ title, /** @type {string} */ text, /** @type {number} */ left) => {
        const peak = Math.max(left, before.get(title) ?? 0);
        workPeaks.set(title, peak);
        return h("div", { class: "task" }, h("strong", {}, title), " ", ...prose(text), meter(peak - left, peak));
    };
    const paused = view.is_balancing ? "" : "; paused until `dkc cluster set --balance on`";
    const splits =
        view.splits_pending > 0 &&
        task("Shards:", `${counted(view.splits_pending, "split")} left${paused}`, view.splits_pending);
    const moving = view.nodes.flatMap(({ number, pending }) =>
        pending ? [{ number, replicas: pending[0], bytes: pending[1] }] : [],
    );
    const moves = moving
        .sort((a, b) => b.bytes - a.bytes)
        .map(({ number, replicas, bytes }) =>
            task(`Node ${number}:`, `${counted(replicas, "replica")} to move, ${showBytes(bytes)} left`, bytes),
        );
    const more = moves.length - MOVES_LISTED_MAX;
    return [
        splits,
        ...moves.slice(0, MOVES_LISTED_MAX),
        more > 0 && h("p", { class: "task muted" }, `Replicas are also moving on ${counted(more, "other node")}.`),
    ];
}

// Shards

const SHARD_MARKS = {
    leaderless: "without a leader",
    "under-replicated": "under-replicated",
    electing: "electing a leader",
    moving: "with a new replica",
};

/** @param {Shard} shard @param {Cluster} view */
function markOf([id, leader, , , learners, missing], view) {
    if (leader === null) return view.electing.includes(id) ? "electing" : "leaderless";
    if (missing.length > 0) return "under-replicated";
    return learners.length > 0 ? "moving" : "";
}

/** @param {Shard} shard */
function describeShard([id, leader, keyCount, voters, learners, missing]) {
    const list = (/** @type {string} */ role, /** @type {number[]} */ nodes) =>
        nodes.length ? `\n${role}: node ${nodes.join(", ")}` : "";
    if (leader === null) return `Shard ${id} has no leader`;
    const content = id === 0 ? "the cluster map and the sessions" : counted(keyCount, "key");
    const others = list("Followers", voters) + list("Catching up", learners) + list("Missing", missing);
    return `Shard ${id}: ${content}${list("Leader", [leader])}${others}`;
}

/** @param {Cluster} view */
function drawShards(view) {
    const { shards } = view;
    const isDense = shards.length > LABELLED_SHARDS_MAX;
    const side = isDense ? Math.max(9, Math.min(20, Math.floor(340 / Math.sqrt(shards.length)))) : 36;
    const square = (/** @type {Shard} */ shard) => {
        const attributes = { class: `square ${markOf(shard, view)}`, title: describeShard(shard) };
        return h(
            "div",
            shard[1] === null ? attributes : { ...attributes, "--color": colorOf(shard[1]) },
            !isDense && String(shard[0]),
        );
    };
    const marks = Object.entries(SHARD_MARKS).map(([mark, text]) => {
        const count = shards.filter((shard) => markOf(shard, view) === mark).length;
        return count > 0 && h("span", { class: `mark ${mark}` }, `${WHOLE.format(count)} ${text}`);
    });
    const keyCount = shards.reduce((sum, shard) => sum + shard[2], 0);
    const isComplete = shards.every(([, leader]) => leader !== null);
    draw(
        part("shards"),
        heading("h2", "Shards", isComplete ? counted(keyCount, "key") : ""),
        h("div", { class: `squares ${isDense ? "dense" : ""}`, "--side": `${side}px` }, ...shards.map(square)),
        h("p", { class: "legend muted" }, ...marks, h("span", {}, "A shard has the color of the node that leads it.")),
    );
}

// Quotas

const QUOTA_TONES = { "": "", "almost reached": "warning", reached: "critical" };

/** @param {Quota} quota */
function quotaItem({ pattern, size, node, store, memory: [used, limit], state }) {
    const share = `${Math.floor((100 * used) / (limit || 1))} %`;
    return h(
        "li",
        { class: QUOTA_TONES[state] },
        h("span", { class: "state" }, state ? `${capitalized(state)}, ${share}` : share),
        h("strong", {}, h("bdi", {}, labelOf(pattern))),
        " ",
        h("small", {}, `${size} on each node`),
        meter(used, limit),
        h("small", {}, `${showBytes(used)} of ${showBytes(limit)} in store ${store} of node ${node}`),
    );
}

/** @param {Cluster} view */
function drawQuotas({ quotas }) {
    part("quotas").hidden = quotas.length === 0;
    draw(
        part("quotas"),
        heading("h2", "Memory quotas", "use in the fullest store"),
        h("ul", { class: "quotas" }, ...quotas.map(quotaItem)),
    );
}

// Users

const USER_COLUMNS = ["Requests", "Keys", "Refused keys"];
/** @type {Record<string, string>} */
const REASONS = {
    bound: "at a bound",
    bucket: "empty bucket",
    namespace: "no such namespace or period",
    memory: "memory or quota full",
    right: "no permission",
    overload: "overload",
    closed: "closed period",
};

/** A rare event must not be rounded to 0. @param {number} rate */
const showSmallRate = (rate) => (rate > 0 && rate < 1 ? "< 1 /s" : showRate(rate));

/** @param {User} user */
function userRow({ name, requests, keys, refusals }) {
    const refused = refusals.map(([reason, rate]) =>
        h("div", {}, h("small", {}, REASONS[reason] ?? reason), " ", h("strong", {}, showSmallRate(rate))),
    );
    const cells = [[showSmallRate(requests)], [showSmallRate(keys)], refused.length > 0 ? refused : ["–"]];
    return h(
        "tr",
        {},
        h("td", {}, name ? h("strong", {}, h("bdi", {}, name)) : "(no login)"),
        ...cells.map((cell, column) => h("td", { "data-label": USER_COLUMNS[column] ?? "" }, ...cell)),
    );
}

/** @param {Cluster} view */
function drawUsers({ users: { busiest, omitted, is_measuring } }) {
    const notes = [
        is_measuring ? "measuring" : "on all nodes",
        omitted > 0 && `at least ${WHOLE.format(omitted)} more`,
    ];
    const titles = ["User", ...USER_COLUMNS].map((title) => h("th", { scope: "col" }, title));
    const table = h("table", {}, h("thead", {}, h("tr", {}, ...titles)), h("tbody", {}, ...busiest.map(userRow)));
    draw(part("users"), heading("h2", "Busiest users", notes.filter(Boolean).join(", ")), busiest.length > 0 && table);
}

function onCluster() {
    const view = cluster.value;
    if (view && !cluster.failure && view.uptime_micros !== sampledUptime) {
        sampledUptime = view.uptime_micros;
        samples = samples.filter(({ at }) => cluster.at - at <= CHART_MILLIS.max);
        // The first view of a node has no rates yet.
        if (view.load || samples.length > 0) samples.push({ at: cluster.at, load: view.load, tone: toneOf(view) });
    }
    drawLogin();
    drawCluster();
}

function drawCluster() {
    const view = cluster.value;
    draw(part("health"), health());
    draw(part("origin"), view ? `Cluster ${view.cluster_id.slice(0, 8)}, as seen by node ${view.node}` : "");
    for (const id of ["cluster", "users"]) {
        part(id).hidden = !view;
        part(id).classList.toggle("stale", cluster.failure !== null);
    }
    if (!view) {
        // The next user of this tab must not find them.
        for (const id of ["load", "nodes", "shards", "quotas", "users"]) draw(part(id));
        return;
    }
    draw(part("load"), ...MEASURES.map((measure) => tile(measure, view.load)));
    drawNodes(view);
    drawShards(view);
    drawQuotas(view);
    drawUsers(view);
}

// Keys

const namespaceSelect = find("namespace", HTMLSelectElement);
const windowSelect = find("window", HTMLSelectElement);
const periodSelect = find("period", HTMLSelectElement);

// The address of the page names the namespace, the period and the window, so a link or a reload keeps them.

/** @param {Namespace} namespace */
const hashOf = ({ name }) => (name ? `#${encodeURIComponent(name)}` : "");

/** The name in the address. Whoever has typed it may have left out the escapes. */
function linkedName() {
    const text = location.hash.slice(1);
    try {
        return decodeURIComponent(text);
    } catch {
        return text;
    }
}

/** A time within the period in the address, in seconds, or the name of a period. Empty for the current period. */
const linkedPeriod = () => new URLSearchParams(location.search).get("at") ?? "";

/** The time of `linkedPeriod`. A name is known once the periods are listed. */
function linkedTime() {
    const text = linkedPeriod();
    return /^\d*$/.test(text) ? text : String(periods.find(([, name]) => name === text)?.[0] ?? "");
}

/** @param {string} hash @param {string} time */
function link(hash, time) {
    const query = new URLSearchParams(time ? { at: time } : {});
    if (!windowSelect.selectedOptions[0]?.defaultSelected) query.set("last", windowSelect.value);
    history.replaceState(null, "", `${location.pathname}${query.size ? `?${query}` : ""}${hash}`);
}

/** The default namespace has no name, but another one may be named like its label. @param {string} name */
const labelOf = (name) => (name === "(default)" ? "\\x28default)" : name || "(default)");

/** @param {Namespace} namespace */
const noteOf = (namespace) => (namespace.is_one_shard ? " (one shard)" : "");

function onNamespaces() {
    const all = namespaces.value ?? [];
    const name = linkedName();
    const wanted = name ? all.find((namespace) => namespace.name === name) : all[0];
    // Otherwise the view would jump when the user gains the default namespace.
    if (wanted?.name && !name) link(hashOf(wanted), linkedPeriod());
    draw(
        namespaceSelect,
        ...all.map((one) => h("option", { value: hashOf(one) }, labelOf(one.name) + noteOf(one))),
        !wanted && h("option", { value: "none", disabled: "" }, "–"),
    );
    namespaceSelect.value = wanted ? hashOf(wanted) : "none";
    const hasChanged = wanted?.id !== chosen?.id;
    chosen = wanted;
    if (hasChanged) {
        periods = [];
        restartKeys();
    } else drawKeys();
}

function restartKeys() {
    const at = linkedTime() && `&at=${encodeURIComponent(linkedTime())}`;
    if (chosen) void keys.start(`keys?namespace=${chosen.id}&last=${windowSelect.value}${at}&tab=${TAB}`);
    else keys.stop();
    drawKeys();
}

/** Offers the periods of the namespace, or else the time windows. */
function drawChoices() {
    part("period-label").hidden = !chosen?.has_periods;
    part("window-label").hidden = !chosen || chosen.has_periods === true;
    const start = linkedTime() ? String(keys.value?.period ?? linkedTime()) : linkedPeriod();
    const position = start ? periods.findIndex((period) => String(period[0]) === start) : 0;
    const option = (/** @type {Period} */ [start, name, state], /** @type {number} */ age) =>
        h(
            "option",
            { value: age ? start : "" },
            `${name}${age ? "" : " (current)"}${state === "open" ? "" : ` (${state})`}`,
        );
    const isListed = position >= 0 && periods.length > 0;
    draw(
        periodSelect,
        ...periods.map(option),
        // Without it, an address with a malformed time would be a dead end.
        periods.length === 0 && h("option", { value: "" }, "current"),
        !isListed && start !== "" && h("option", { value: "none", disabled: "" }, "–"),
    );
    const value = position === 0 ? "" : isListed ? start : "none";
    // Setting it would disturb an open list.
    if (periodSelect.value !== value) periodSelect.value = value;
}

/** Keeps the parts of a key in their order, even if some are written from right to left. @param {string} key */
function isolated(key) {
    const parts = key.split(/([!-/:-@[-`{-~]+)/);
    return /^[ -~]*$/.test(key) ? [key] : parts.map((text, index) => (index % 2 ? text : h("bdi", {}, text)));
}

/** @param {KeyList} list @param {string} sign */
function bars({ rows }, sign) {
    const highest = Number(rows[0]?.count);
    const row = (/** @type {KeyRow} */ { key, count, error, limit }) => {
        const bound = `${sign}${WHOLE.format(BigInt(count) + BigInt(error))}`;
        return h(
            "li",
            { "--share": percent(Number(count), Math.max(highest, 0)) },
            h("bdi", { class: "key", dir: "ltr" }, ...isolated(key)),
            h("span", { class: "count" }, `${sign}${WHOLE.format(BigInt(count))}`),
            typeof limit === "string" &&
                h("small", { title: "The limit, including top-ups." }, `of ${WHOLE.format(BigInt(limit))}`),
            error !== "0" && h("small", { title: "The increase is between these two numbers." }, `to ${bound}`),
        );
    };
    return h("ol", { class: "rows" }, ...rows.map(row));
}

/** The name of the period that is shown, and whether its counts can still change. @param {Keys} view */
function periodTitle({ period }) {
    const shown = periods.find(([start]) => start === period);
    if (!shown) return [];
    const [, name, state] = shown;
    const [label = "", color, title = ""] = {
        open: ["Open", "notice", "The counts can still change."],
        closing: ["Closing", "notice", "The counts can still change, until dkc namespace close succeeds."],
        closed: ["Closed", "good", "The counts are final."],
    }[state];
    const badge = h("span", { class: `badge ${color}`, title }, label);
    return [h("span", { class: "period" }, ` · ${name} (${chosen?.zone ?? "UTC"})`), " ", badge];
}

/** @param {Keys} view */
function highestKeys(view) {
    const list = view.highest;
    const title = h("h3", {}, "Highest counts", ...periodTitle(view));
    const head = (/** @type {string} */ note) => h("div", { class: "heading" }, title, h("small", {}, note));
    if ("error" in list) {
        const isRetained = periods.some(([start]) => start === view.period);
        return [head(""), empty(isRetained ? capitalized(list.error) : NO_PERIOD)];
    }
    const totals =
        list.keys === null || list.sum === null
            ? ""
            : `${counted(list.keys, "key")}, sum ${WHOLE.format(BigInt(list.sum))}`;
    if (list.rows.length > 0) return [head(totals), bars(list, "")];
    if (view.period !== periods[0]?.[0]) return [head(totals), empty("This period has no keys.")];
    const name = chosen?.name ?? "";
    const scope = name && ` -n ${/^\w[\w.:-]*$/.test(name) ? name : "NAMESPACE"}`;
    return [head(totals), empty(`No keys yet. Count one: \`dkc${scope} incr hello\``)];
}

/** @param {KeyList | {error: string}} list */
function trendingKeys(list) {
    if ("error" in list) return [heading("h3", "Trending", ""), empty(capitalized(list.error))];
    const since = `increase since ${showTime((list.since ?? 0) * 1000)}`;
    // The sketch forgets keys that rise evenly, so only a bound of 0 means that the list is complete.
    const bound = WHOLE.format(BigInt(list.unlisted_max ?? 0));
    if (list.rows.length > 0) {
        const others = bound === "0" ? "" : `; other keys up to +${bound}`;
        return [heading("h3", "Trending", since + others), bars(list, "+")];
    }
    const flat = `No key stands out. Each may have increased by up to ${bound}.`;
    return [heading("h3", "Trending", since), empty(bound === "0" ? "No count has increased in this time." : flat)];
}

function drawKeys() {
    drawLogin();
    const { value, failure } = keys;
    part("keys").hidden = !namespaces.value;
    part("keys").classList.toggle("stale", failure?.code === 0);
    const time = linkedTime();
    periods = value?.periods ?? periods;
    // The address names a period, whose time was unknown so far.
    if (linkedTime() !== time) return restartKeys();
    drawChoices();
    if (!namespaces.value) return draw(part("lists"));
    if (!chosen) {
        const name = h("bdi", {}, linkedName());
        const missing = h("p", { class: "empty" }, "There is no namespace ", name, ", or this user may not read it.");
        return draw(part("lists"), linkedName() ? missing : empty("This user cannot read any existing namespace."));
    }
    if (!value) return draw(part("lists"), empty(failure ? `No keys: ${failure.text}` : "Reading the keys…"));
    if (chosen.has_periods && linkedPeriod() && !linkedTime()) return draw(part("lists"), empty(NO_PERIOD));
    const isOld = "age_micros" in value.highest && value.highest.age_micros > FRESH_MICROS;
    const note = failure
        ? `These keys are from ${showTime(keys.at)}: ${failure.text}`
        : "A replica has no contact with its leader, so these counts may be out of date.";
    draw(
        part("lists"),
        h("div", { id: "highest", class: value.trending ? "" : "wide" }, ...highestKeys(value)),
        value.trending !== undefined && h("div", { id: "trending" }, ...trendingKeys(value.trending)),
        (failure !== null || isOld) && h("p", { class: "state warning" }, note),
    );
}

// Login

/** Whether a token would cross no network in plain text. */
const isPrivate = window.isSecureContext;

function drawLogin() {
    const rejection = [permissions, cluster, namespaces, keys].some((poller) => poller.failure?.code === 401);
    if (rejection && sessionStorage.getItem(TOKEN_ITEM))
        return setToken("", "The token is wrong, or its user was dropped.");
    // A node cannot tell the token of a new user from one of another cluster.
    const unknown = !permissions.value && permissions.failure?.text.includes("does not know the token");
    unknownSince = unknown ? (unknownSince ?? performance.now()) : null;
    if (unknownSince !== null && performance.now() > unknownSince + NEW_TOKEN_MILLIS)
        return setToken("", "This node does not know the token. It is from another cluster, or this node is cut off.");
    const isSignedIn = sessionStorage.getItem(TOKEN_ITEM) !== null;
    const needs =
        permissions.value?.monitor === false
            ? "Viewing the status requires the `monitor` permission, and viewing keys requires `read`."
            : "Viewing keys requires the `read` permission.";
    const denied = "This user does not have the `read` permission, so no keys are shown.";
    const secure = `https://${location.host}${location.pathname}`;
    part("sign-out").hidden = !isSignedIn;
    part("login").hidden = permissions.value?.read !== false;
    part("login-form").hidden = !isPrivate;
    draw(
        part("login-text"),
        h("p", {}, ...prose(isSignedIn ? denied : needs)),
        h(
            "p",
            {},
            ...prose("The token stays in this tab. To create one: `dkc user create NAME --may monitor --may read`"),
        ),
        !isPrivate &&
            h("p", {}, "This connection is not encrypted. Sign in at ", h("a", { href: secure }, secure), "."),
        loginError !== "" && h("p", { class: "critical", role: "alert" }, loginError),
    );
}

/** Starts again as another user. @param {string} token Empty to sign out. @param {string} [error] */
function setToken(token, error = "") {
    if (token) sessionStorage.setItem(TOKEN_ITEM, token);
    else sessionStorage.removeItem(TOKEN_ITEM);
    loginError = error;
    // The address may name a namespace of the previous user.
    if (hasRead) link("", "");
    hasRead = false;
    start();
}

/** Requests only what the user may see. */
function onPermissions() {
    const { monitor = false, read = false } = permissions.value ?? {};
    hasRead ||= read;
    if (!monitor) cluster.stop();
    else if (!cluster.isRunning) void cluster.start("cluster");
    if (!read) namespaces.stop();
    else if (!namespaces.isRunning) void namespaces.start("namespaces");
    if (read && chosen && !keys.isRunning) restartKeys();
    if (!read) onNamespaces();
    drawLogin();
    if (!cluster.value) drawCluster();
}

function start() {
    samples = [];
    void permissions.start("permissions");
    onPermissions();
}

part("login-form").addEventListener("submit", (event) => {
    event.preventDefault();
    const input = find("token", HTMLInputElement);
    // People may paste a whole credentials file.
    const token = /dkc_\d+_[0-9a-f]{32}|^[0-9a-f]{32}$/.exec(input.value.trim())?.[0];
    input.value = "";
    setToken(token ?? "", token ? "" : "That is not a token. A token begins with dkc_.");
});
part("sign-out").addEventListener("click", () => setToken(""));
namespaceSelect.addEventListener("change", () => {
    link(namespaceSelect.value, "");
    onNamespaces();
});
periodSelect.addEventListener("change", () => {
    link(chosen ? hashOf(chosen) : location.hash, periodSelect.value);
    restartKeys();
});
windowSelect.addEventListener("change", () => {
    link(location.hash, linkedPeriod());
    restartKeys();
});
const linkedWindow = new URLSearchParams(location.search).get("last");
for (const option of windowSelect.options) if (option.value === linkedWindow) option.selected = true;
window.addEventListener("hashchange", onNamespaces);
start();
