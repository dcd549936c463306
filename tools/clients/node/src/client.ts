// The client: its connections, and the calls that manage namespaces.

/// <reference lib="esnext.disposable" preserve="true" />

import type { Operation } from "./addon.ts";
import { COUNT_MAX, COUNT_MIN, checkNames, flag, quantity, text, time } from "./arguments.ts";
import { Driver } from "./driver.ts";
import * as dkc from "./header.ts";
import { Namespace } from "./namespace.ts";
import { Request, type Scope, takes } from "./request.ts";
import { dateOf, packed, type Rows, small } from "./rows.ts";
import type * as t from "./types.ts";

const DEFAULT: Scope = { namespace: undefined, at: 0, flags: 0 };
const CHANGE = takes("keep", "minimum", "maximum", "idTtlMs");
const CREATE = ["every", "zone", "everyMs", "metered", "oneShard", "existOk", ...CHANGE];
const UNITS = new Map<t.CalendarUnit, number>([
    ["day", dkc.DAY],
    ["week", dkc.WEEK],
    ["month", dkc.MONTH],
]);
const ROLES: Record<number, t.Settings["role"]> = {
    [dkc.ROLE_METERED]: "metered",
    [dkc.ROLE_LIMITS]: "limits",
    [dkc.ROLE_TOPUPS]: "topups",
};
const FATES: Record<number, t.Resolved["fate"]> = {
    [dkc.FATE_APPLIED]: "applied",
    [dkc.FATE_NOT_APPLIED]: "not applied",
    [dkc.FATE_PARTLY_APPLIED]: "partly applied",
};

/** The type of a client's counts. */
type Count<IsBigint extends boolean> = IsBigint extends true ? bigint : number;

function named(name: string): Scope {
    return { ...DEFAULT, namespace: text("the name of a namespace", name) };
}

function creation(scope: Scope, options: t.CreateOptions): Request {
    checkNames(options, CREATE);
    const { every, zone, everyMs } = options;
    const keep = options.keep === undefined ? undefined : quantity("keep", options.keep);
    if (every === undefined) {
        if (zone !== undefined) throw new TypeError("zone requires every");
        const seconds = everyMs === undefined ? 0 : quantity("everyMs", everyMs, 1000, 2 ** 31 * 1000) / 1000;
        if (!Number.isInteger(seconds)) throw new RangeError(`everyMs must be a multiple of 1000, not ${everyMs}`);
        return new Request("create_namespace", scope, options, CREATE).with([seconds, keep ?? (seconds ? 1 : 0)]);
    }

    const unit = UNITS.get(every);
    if (unit === undefined)
        throw new RangeError('every must be "day", "week" or "month"; for other periods, use everyMs');
    if (everyMs !== undefined) throw new TypeError("give every or everyMs, not both");
    const request = new Request("create_calendar_namespace", scope, options, CREATE);
    return request.with([unit, keep ?? dkc.DEFAULT_RETENTION], zone === undefined ? undefined : text("zone", zone));
}

function settings<N>(rows: Rows<N>, row: number): [string, t.Settings<N>] {
    const { reply } = rows;
    const every = UNITS.keys().find((name) => UNITS.get(name) === small(reply.units, row)) ?? null;
    const everyMs = small(reply.periodSeconds, row) * 1000 || null;
    const found = {
        every,
        zone: packed(reply.zones, reply.zoneEnds, row) || null,
        everyMs,
        keep: every || everyMs ? small(reply.periodsKept, row) : null,
        minimum: rows.bound(reply.minimums, row, COUNT_MIN),
        maximum: rows.bound(reply.maximums, row, COUNT_MAX),
        idTtlMs: small(reply.idTtlSeconds, row) * 1000 || null,
        closedThrough: dateOf(reply.closedThrough, row),
        reopened: dateOf(reply.reopened, row),
        role: ROLES[small(reply.roles, row)] ?? null,
        oneShard: small(reply.oneShard, row) !== 0,
    };
    return [packed(reply.keys, reply.ends, row), found];
}

/**
 * A client of a cluster. It connects at its first call. One is enough for a thread: concurrent calls share its
 * connections. While no call is pending, it does not keep the process alive.
 */
export class Client<IsBigint extends boolean = false> extends Namespace<Count<IsBigint>> implements AsyncDisposable {
    readonly #driver: Driver<Count<IsBigint>>;

    /** With `bigint: true`, all counts in results are bigints. */
    constructor(options: t.ClientOptions & { bigint?: IsBigint } = {}) {
        const driver = new Driver<Count<IsBigint>>(options);
        super(driver, DEFAULT);
        this.#driver = driver;
    }

    /** Refuses further calls, waits for the pending ones, and closes the connections. */
    close(): Promise<void> {
        return this.#driver.close();
    }

    [Symbol.asyncDispose](): Promise<void> {
        return this.close();
    }

    /** Returns a namespace. Its first call checks that it exists. */
    namespace(name: string): Namespace<Count<IsBigint>> {
        return new Namespace(this.#driver, named(name));
    }

    /** Creates a namespace, and returns it. It also succeeds if the namespace exists with the same settings. */
    async createNamespace(name: string, options: t.CreateOptions = {}): Promise<Namespace<Count<IsBigint>>> {
        return (await this.#driver.send(creation(named(name), options))).one(() => this.namespace(name));
    }

    /** Returns the settings of each namespace by its name, without the default namespace. */
    async namespaces(options: t.CallOptions = {}): Promise<Map<string, t.Settings<Count<IsBigint>>>> {
        const request = new Request("list_namespaces", DEFAULT, options, takes());
        return new Map((await this.#driver.send(request)).all(settings));
    }

    /** Changes the given settings of a namespace, and keeps its counts. `null` removes a bound. */
    async setNamespace(name: string, options: t.ChangeOptions): Promise<void> {
        const request = new Request("set_namespace", named(name), options, CHANGE);
        request.with([options.keep === undefined ? -1 : quantity("keep", options.keep)]);
        (await this.#driver.send(request)).checked();
    }

    /**
     * Closes the period that contains `through`, which must have ended, and all earlier ones. It waits for their live
     * holds, or ends them with `force`. Once it succeeds, the counts are final. After an error, call it again.
     */
    async closePeriods(name: string, options: { through: t.Time; force?: boolean } & t.CallOptions): Promise<void> {
        checkNames(options, takes("through", "force"));
        const { through, force, ...others } = options;
        const operation = flag("force", force) ? "force_close_periods" : "close_periods";
        await this.#change(operation, { ...named(name), ...time(through) }, others);
    }

    /** Opens the closed period that contains `at` again. The next `closePeriods` that covers it closes it. */
    async reopenPeriod(name: string, options: { at: t.Time } & t.CallOptions): Promise<void> {
        checkNames(options, takes("at"));
        const { at, ...others } = options;
        await this.#change("reopen_period", { ...named(name), ...time(at) }, others);
    }

    /** Opens all closed periods of a namespace again. */
    async reopenAllPeriods(name: string, options: t.CallOptions = {}): Promise<void> {
        await this.#change("reopen_all_periods", named(name), options);
    }

    /** Deletes all keys of a namespace, in all periods. */
    async clearNamespace(name: string, options: t.CallOptions = {}): Promise<void> {
        await this.#change("clear_namespace", named(name), options);
    }

    /** Removes a namespace with all its keys. */
    async dropNamespace(name: string, options: t.CallOptions = {}): Promise<void> {
        await this.#change("drop_namespace", named(name), options);
    }

    /** Returns the outcome of a write from its error's `requestId`. Whatever has not been applied yet never will be. */
    async resolve(requestId: string, options: t.CallOptions = {}): Promise<t.Resolved> {
        const request = new Request("resolve", DEFAULT, options, takes()).with([], text("requestId", requestId));
        return (await this.#driver.send(request)).one(({ reply }) => ({
            fate: FATES[reply.fate ?? 0] ?? "forgotten",
            refused: reply.refused ?? 0,
        }));
    }

    async #change(operation: Operation, scope: Scope, options: t.CallOptions): Promise<void> {
        (await this.#driver.send(new Request(operation, scope, options, takes()))).checked();
    }
}
