// The calls on counters. Each builds a request, and names the function that reads its reply.

import type { Operation } from "./addon.ts";
import { COUNT_MAX, checkNames, duration, flag, list, quantity, text, time } from "./arguments.ts";
import { batch } from "./batch.ts";
import type { Driver } from "./driver.ts";
import { HANDLE_BYTES, SATURATE } from "./header.ts";
import { listing } from "./listing.ts";
import { type Options, Request, type Scope, takes } from "./request.ts";
import { count, counted, countIfExists, exists, found, item, packed, rank, reserved, small } from "./rows.ts";
import type * as t from "./types.ts";

const { MAX_SAFE_INTEGER } = Number;
const PLAIN = takes();
const READ = takes("local");
const TTL = takes("ttlMs");
const CAPPED = takes("minimum", "maximum");
const INCREMENT = takes("minimum", "maximum", "ttlMs");
const EVENTS = takes("minimum", "maximum", "idTtlMs");
const RESERVES = takes("ttlMs", "maximum", "idTtlMs");
const SETTLES = takes("idTtlMs");
const IDENTIFIED = takes("id", "also");
const EVENT = ["id", "also", ...EVENTS];
const RESERVE = ["id", "also", ...RESERVES];
const SETTLE = ["id", "also", ...SETTLES];
const THROTTLE = takes("rate", "perMs", "burst", "cost", "force");

type Amount = t.Identity & { key: t.Key; amount: t.Integer };
type Question = { key: t.Key; id?: t.Key | undefined };

function addKey(request: Request, key: t.Key): void {
    request.key(key);
}

function addDelta(request: Request, pair: readonly [t.Key, t.Integer]): void {
    list("each element of deltas", pair);
    request.key(pair[0]).amount("delta", pair[1]);
}

function addEvent(request: Request, event: t.Identity & { key: t.Key; delta: t.Integer }): void {
    request.key(event.key).amount("delta", event.delta).identity(event);
}

function addRelease(request: Request, hold: t.Identity & { key: t.Key }): void {
    request.key(hold.key).identity(hold);
}

function addAmount(request: Request, row: Amount): void {
    request.key(row.key).amount("amount", row.amount).identity(row);
}

function addQuestion(request: Request, { key, id }: Question): Request {
    // libdkc takes an empty id for none.
    if (id?.length === 0) throw new RangeError("id must not be empty");
    return request.key(key).identity({ id: id === undefined ? "" : id });
}

/**
 * A set of counters. Get one from `Client.namespace`; the client itself is the default namespace.
 *
 * Each call retries until its timeout, and a write is applied once however often it is retried. A call with event ids
 * is also safe to repeat after any error.
 *
 * A batch is not atomic: its results are in the order of its rows, and if rows fail, it throws a `PartialError`. Beyond
 * 4,096 keys or about 1 MiB, it is sent in several requests, each with the full timeout. Such a batch is read over
 * several turns of the event loop, so do not change its rows until the call has ended.
 */
export class Namespace<N extends t.Integer = number> {
    readonly #driver: Driver<N>;
    readonly #scope: Scope;

    /** @internal */
    constructor(driver: Driver<N>, scope: Scope) {
        this.#driver = driver;
        this.#scope = scope;
    }

    /** The counters of the period that contains this time. With periods, every call with an event id needs one. */
    at(when: t.Time): Namespace<N> {
        return new Namespace(this.#driver, { namespace: this.#scope.namespace, ...time(when) });
    }

    /** Adds to a count, and returns the new count. `ttlMs` is set only on a key that has no TTL. */
    async increment(key: t.Key, delta: t.Integer = 1, options: t.BoundsOptions & t.TtlOptions = {}): Promise<N> {
        const request = this.#request("increment", options, INCREMENT).key(key).amount("delta", delta);
        return (await this.#driver.send(request)).one(count);
    }

    /** Adds as much of `delta` as the bounds allow. Returns the new count, and what was added. */
    async incrementCapped(
        key: t.Key,
        delta: t.Integer = 1,
        options: t.BoundsOptions = {},
    ): Promise<{ count: N; added: N }> {
        const request = this.#request("increment", options, CAPPED).key(key).amount("delta", delta);
        request.flags |= SATURATE;
        return (await this.#driver.send(request)).one((rows) => ({
            count: count(rows, 0),
            added: rows.exact(rows.reply.added, 0),
        }));
    }

    /** `increment` for pairs of a key and a delta, such as a `Map` or the result of `Object.entries`. */
    async incrementMany(
        deltas: Iterable<readonly [t.Key, t.Integer]>,
        options: t.BoundsOptions & t.TtlOptions = {},
    ): Promise<N[]> {
        const create = (): Request => this.#request("increment", options, INCREMENT);
        return await batch(this.#driver, deltas, { name: "deltas", create, add: addDelta, read: count });
    }

    /** Adds to a count once for this id, even if other processes send it too. A refusal is remembered as well. */
    async incrementOnce(
        key: t.Key,
        delta: t.Integer,
        options: t.Identity & t.BoundsOptions & t.IdTtlOptions,
    ): Promise<t.Counted<N>> {
        const request = this.#request("increment_once", options, EVENT).key(key).amount("delta", delta);
        return (await this.#driver.send(request.identity(options))).one(counted);
    }

    /** `incrementOnce` for a batch of events of one period. */
    async incrementEvents(
        events: Iterable<t.Identity & { key: t.Key; delta: t.Integer }>,
        options: t.BoundsOptions & t.IdTtlOptions = {},
    ): Promise<t.Counted<N>[]> {
        const create = (): Request => this.#request("increment_once", options, EVENTS);
        return await batch(this.#driver, events, { name: "events", create, add: addEvent, read: counted });
    }

    /**
     * Holds an estimate against the key's limit, and returns an object that settles or releases it. Returns `null` if
     * the id's event has already been counted or refused: skip the work then. Throws an `OutOfBoundsError` if the
     * amount does not fit. Repeating the call renews the hold, even from another process, so a hold is not a lock.
     */
    async hold(key: t.Key, amount: t.Integer, options: t.Identity & t.ReserveOptions): Promise<Hold<N> | null> {
        const request = this.#request("reserve", options, RESERVE).key(key).amount("amount", amount).identity(options);
        // These are the request's copies, which the caller cannot change.
        const call = { key: request.keys[0] ?? key, id: request.ids?.[0] ?? options.id, also: request.also };
        const { idTtlMs } = options;
        const result = (await this.#driver.send(request)).one(reserved);
        return result.state === "held" ? new Hold(this, call, idTtlMs, result) : null;
    }

    /** Like `hold`, for work that another process settles. Do the work only if `state` is "held". */
    async reserve(key: t.Key, amount: t.Integer, options: t.Identity & t.ReserveOptions): Promise<t.Reserved<N>> {
        const request = this.#request("reserve", options, RESERVE).key(key).amount("amount", amount);
        return (await this.#driver.send(request.identity(options))).one(reserved);
    }

    /** `reserve` for a batch. If some rows fail, the others keep their holds. */
    async reserveMany(holds: Iterable<Amount>, options: t.ReserveOptions): Promise<t.Reserved<N>[]> {
        const create = (): Request => this.#request("reserve", options, RESERVES);
        return await batch(this.#driver, holds, { name: "holds", create, add: addAmount, read: reserved });
    }

    /** Ends the hold of an id, and counts the true amount once and in full, even if the hold is gone. */
    async settle(key: t.Key, amount: t.Integer, options: t.Identity & t.IdTtlOptions): Promise<t.Counted<N>> {
        const request = this.#request("settle", options, SETTLE).key(key).amount("amount", amount);
        return (await this.#driver.send(request.identity(options))).one(counted);
    }

    /** `settle` for a batch. */
    async settleMany(holds: Iterable<Amount>, options: t.IdTtlOptions = {}): Promise<t.Counted<N>[]> {
        const create = (): Request => this.#request("settle", options, SETTLES);
        return await batch(this.#driver, holds, { name: "holds", create, add: addAmount, read: counted });
    }

    /** Ends a hold without counting, and returns whether there was one. A `handle` comes from `holds`. */
    async release(key: t.Key, options: (t.Identity | { handle: string }) & t.CallOptions): Promise<boolean> {
        if (typeof options === "object" && options !== null && "handle" in options) {
            const request = this.#request("release_handle", options, takes("handle")).key(key);
            return (await this.#driver.send(request.with([], text("handle", options.handle)))).one(exists);
        }
        const request = this.#request("release", options, IDENTIFIED).key(key).identity(options);
        return (await this.#driver.send(request)).one(exists);
    }

    /** `release` for a batch. */
    async releaseMany(holds: Iterable<t.Identity & { key: t.Key }>, options: t.CallOptions = {}): Promise<boolean[]> {
        const create = (): Request => this.#request("release", options, PLAIN);
        return await batch(this.#driver, holds, { name: "holds", create, add: addRelease, read: exists });
    }

    /** Returns a key's count, holds and limit, and what became of an event id. A missing key counts 0. */
    async lookup(key: t.Key, options: Omit<Question, "key"> & t.CallOptions = {}): Promise<t.Lookup<N>> {
        const request = this.#request("lookup", options, takes("id"));
        return (await this.#driver.send(addQuestion(request, { key, id: options.id }))).one(found);
    }

    /** `lookup` for a batch. */
    async lookupMany(keys: Iterable<Question>, options: t.CallOptions = {}): Promise<t.Lookup<N>[]> {
        const create = (): Request => this.#request("lookup", options, PLAIN);
        return await batch(this.#driver, keys, { name: "keys", create, add: addQuestion, read: found });
    }

    /** Returns the live holds of a key. */
    async holds(key: t.Key, options: t.CallOptions = {}): Promise<t.ListedHold<N>[]> {
        const request = this.#request("holds", options, PLAIN).key(key);
        return (await this.#driver.send(request)).all((rows, row) => ({
            handle: rows.reply.handles?.toString("latin1", row * HANDLE_BYTES, (row + 1) * HANDLE_BYTES - 1) ?? "",
            amount: count(rows, row),
            deadline: new Date(small(rows.reply.deadlines, row) * 1000),
        }));
    }

    /**
     * Lists the keys of a metered namespace that have a count, a stored limit or a top-up, in no particular order. With
     * `above`, it lists only keys whose count and holds reach that percentage of their limit. A key that gains or loses
     * one of the three during the listing may be missed or repeated.
     */
    usage(options: t.ListOptions & { above?: number | undefined } = {}): AsyncGenerator<t.Usage<N>, void, void> {
        const create = (): Request => {
            const request = this.#listRequest("usage_page", options, takes("prefix", "groups", "above"));
            return request.with([options.above === undefined ? -1 : quantity("above", options.above)]);
        };
        return listing(this.#driver, create, (rows, row) => ({
            ...item(rows, row),
            held: rows.exact(rows.reply.held, row),
            limit: rows.bound(rows.reply.limits, row, COUNT_MAX),
        }));
    }

    /** Adds any amount once per id, whatever the limits are, and even in a closed period. It needs `bill`. */
    async correct(key: t.Key, amount: t.Integer, options: t.Identity & t.CallOptions): Promise<t.Counted<N>> {
        const request = this.#request("correct", options, IDENTIFIED).key(key).amount("amount", amount);
        return (await this.#driver.send(request.identity(options))).one(counted);
    }

    /**
     * Removes a key and those below `KEY/` from all periods, with their holds, limits and top-ups. Returns how many
     * counts, limits and top-ups it has removed. After an error it may be partly done: call it again. It needs `bill`.
     */
    async erase(key: t.Key, options: t.CallOptions = {}): Promise<number> {
        const request = this.#request("erase", options, PLAIN).key(key);
        return (await this.#driver.send(request)).one(({ reply }) => small(reply.counts, 0));
    }

    /** Takes tokens from a token bucket, if it has enough. Check `allowed`: too few tokens are not an error. */
    async throttle(key: t.Key, options: t.ThrottleOptions): Promise<t.Decision> {
        const request = this.#request("throttle", options, THROTTLE).key(key);
        const { rate, perMs = 1000, burst, cost = 1, force } = options;
        request
            .amount("cost", cost)
            .with([
                Number(flag("force", force)),
                quantity("rate", rate, 1, MAX_SAFE_INTEGER),
                quantity("perMs", perMs, 1, MAX_SAFE_INTEGER),
                quantity("burst", burst, 1, MAX_SAFE_INTEGER),
            ]);
        return (await this.#driver.send(request)).one(({ reply }) => {
            const waitMs = small(reply.waitsMs, 0);
            return {
                allowed: waitMs === 0,
                remaining: small(reply.counts, 0),
                retryAfterMs: waitMs > MAX_SAFE_INTEGER ? Infinity : waitMs,
                resetAfterMs: small(reply.ttlsMs, 0),
            };
        });
    }

    /** Returns a count, or `null` if the key does not exist. */
    async get(key: t.Key, options: t.ReadOptions = {}): Promise<N | null> {
        const request = this.#request("get", options, READ).key(key);
        return (await this.#driver.send(request)).one(countIfExists);
    }

    /** `get` for a batch. */
    async getMany(keys: Iterable<t.Key>, options: t.ReadOptions = {}): Promise<(N | null)[]> {
        const create = (): Request => this.#request("get", options, READ);
        return await batch(this.#driver, keys, { name: "keys", create, add: addKey, read: countIfExists });
    }

    /** Returns the `k` keys with the highest counts, highest first. `k` can be up to 10,000. */
    async top(k = 10, options: t.TopOptions = {}): Promise<t.Item<N>[]> {
        checkNames(options, takes("offset", "periods", "local"));
        const { offset = 0, periods, ...others } = options;
        if (Number(offset !== 0) + Number(periods !== undefined) + Number(others.local === true) > 1) {
            throw new TypeError("top takes only one of offset, periods and local");
        }
        const numbers = [quantity("k", k)];
        if (offset !== 0) numbers.unshift(quantity("offset", offset, 0, MAX_SAFE_INTEGER));
        if (periods !== undefined) numbers.push(quantity("periods", periods));
        const operation = offset !== 0 ? "range" : periods !== undefined ? "top_of_periods" : "top";
        const request = this.#request(operation, others, READ).with(numbers);
        return (await this.#driver.send(request)).all(item);
    }

    /** Returns up to `k` keys with the largest increase in a window of up to 30 days. The list is approximate. */
    async trending(k: number, options: { lastMs: number } & t.CallOptions): Promise<t.Trend<N>[]> {
        const request = this.#request("top", options, takes("lastMs")).with([quantity("k", k)]);
        request.lastSeconds = duration("lastMs", options.lastMs, 1);
        return (await this.#driver.send(request)).all((rows, row) => ({
            key: packed(rows.reply.keys, rows.reply.ends, row),
            increase: count(rows, row),
            error: rows.exact(rows.reply.errors, row),
        }));
    }

    /** Returns a key's count in each period, oldest first. The last period is the current one, or that of `at`. */
    async series(key: t.Key, options: { periods: number } & t.CallOptions): Promise<t.Period<N>[]> {
        const request = this.#request("series", options, takes("periods")).key(key);
        request.with([quantity("periods", options.periods)]);
        return (await this.#driver.send(request)).all((rows, row) => ({
            start: new Date(small(rows.reply.starts, row) * 1000),
            utcOffsetMs: small(rows.reply.utcOffsets, row) * 1000,
            count: count(rows, row),
        }));
    }

    /** Returns the position of a key in `top`, from 1, or `null` if the key does not exist. */
    async rank(key: t.Key, options: t.CallOptions = {}): Promise<number | null> {
        const request = this.#request("rank", options, PLAIN).key(key);
        return (await this.#driver.send(request)).one(({ reply }) => reply.rank ?? null);
    }

    /** `rank` for a batch. */
    async ranks(keys: Iterable<t.Key>, options: t.CallOptions = {}): Promise<(number | null)[]> {
        const create = (): Request => this.#request("ranks", options, PLAIN);
        return await batch(this.#driver, keys, { name: "keys", create, add: addKey, read: rank });
    }

    /** Returns a key and up to `n` keys on either side of it in `top`, or nothing if the key does not exist. */
    async around(key: t.Key, n: number, options: t.CallOptions = {}): Promise<(t.Item<N> & { rank: number })[]> {
        const request = this.#request("around", options, PLAIN)
            .key(key)
            .with([quantity("n", n)]);
        return (await this.#driver.send(request)).all((rows, row) => ({
            rank: small(rows.reply.ranks, row),
            ...item(rows, row),
        }));
    }

    /** Returns how many keys have a count from `minimum` to `maximum`. A bound that is not given is open. */
    async countKeys(options: t.CountKeysOptions = {}): Promise<number> {
        const request = this.#request("count_keys", options, takes("minimum", "maximum"));
        return (await this.#driver.send(request)).one(({ reply }) => small(reply.counts, 0));
    }

    /** Lists the keys of one period, each once and in no particular order. After the code "SCAN_LOST", start again. */
    items(options: t.ListOptions = {}): AsyncGenerator<t.Item<N>, void, void> {
        return listing(this.#driver, () => this.#listRequest("list", options, takes("prefix", "groups")), item);
    }

    /** Sets a count, and replaces or removes its TTL. Returns the previous count, or `null` for a new key. */
    async set(key: t.Key, value: t.Integer, options: t.TtlOptions = {}): Promise<N | null> {
        const request = this.#request("set", options, TTL).key(key).amount("value", value);
        return (await this.#driver.send(request)).one(countIfExists);
    }

    /** Replaces the TTL of a key; `null` removes it. Returns whether the key exists. */
    async expire(key: t.Key, ttlMs: number | null, options: t.CallOptions = {}): Promise<boolean> {
        const request = this.#request("expire", options, PLAIN).key(key);
        request.ttlMs = ttlMs === null ? 0 : duration("ttlMs", ttlMs, 1e3);
        return (await this.#driver.send(request)).one(exists);
    }

    /** Returns the milliseconds until a key expires: `Infinity` if it has no TTL, and `null` if it does not exist. */
    async ttl(key: t.Key, options: t.CallOptions = {}): Promise<number | null> {
        const request = this.#request("get", options, PLAIN).key(key);
        return (await this.#driver.send(request)).one((rows) =>
            exists(rows, 0) ? small(rows.reply.ttlsMs, 0) || Infinity : null,
        );
    }

    /** Deletes a key. Returns its last count, or `null` if it did not exist. */
    async delete(key: t.Key, options: t.CallOptions = {}): Promise<N | null> {
        const request = this.#request("delete", options, PLAIN).key(key);
        return (await this.#driver.send(request)).one(countIfExists);
    }

    /** `delete` for a batch. */
    async deleteMany(keys: Iterable<t.Key>, options: t.CallOptions = {}): Promise<(N | null)[]> {
        const create = (): Request => this.#request("delete", options, PLAIN);
        return await batch(this.#driver, keys, { name: "keys", create, add: addKey, read: countIfExists });
    }

    #request(operation: Operation, options: Options, known: readonly string[]): Request {
        return new Request(operation, this.#scope, options, known);
    }

    #listRequest(operation: Operation, options: t.ListOptions, known: readonly string[]): Request {
        return this.#request(operation, options, known).key(
            options.prefix === undefined ? "" : options.prefix,
            "prefix",
        );
    }
}

/** A granted hold. It remembers its keys, its id and its period. If it is dropped, it expires with its TTL. */
export class Hold<N extends t.Integer = number> {
    /** The key's count when the hold was granted. */
    readonly count: N;
    /** The sum of the key's holds at that time, including this one. */
    readonly held: N;
    readonly #period: Namespace<N>;
    readonly #call: t.Identity & { key: t.Key };
    readonly #idTtlMs: number | undefined;

    /** @internal */
    constructor(
        period: Namespace<N>,
        call: t.Identity & { key: t.Key },
        idTtlMs: number | undefined,
        reserved: t.Reserved<N>,
    ) {
        this.count = reserved.count;
        this.held = reserved.held;
        this.#period = period;
        this.#call = call;
        this.#idTtlMs = idTtlMs;
    }

    /** Ends the hold, and counts the true amount once on all its keys, even if it is above the estimate. */
    async settle(amount: t.Integer, options: t.CallOptions = {}): Promise<t.Counted<N>> {
        checkNames(options, PLAIN);
        const { key, id, also } = this.#call;
        return await this.#period.settle(key, amount, { id, also, idTtlMs: this.#idTtlMs, ...options });
    }

    /** Ends the hold on all its keys without counting. Returns whether it was still there. */
    async release(options: t.CallOptions = {}): Promise<boolean> {
        checkNames(options, PLAIN);
        const { key, id, also } = this.#call;
        return await this.#period.release(key, { id, also, ...options });
    }
}
