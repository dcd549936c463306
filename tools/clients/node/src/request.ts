// The checked arguments of one request.

import { addon, type Handle, type Operation, type Reply } from "./addon.ts";
import { COUNT_MAX, COUNT_MIN, checkNames, describe, flag, integer, list, optionalDuration } from "./arguments.ts";
import * as dkc from "./header.ts";
import { encode } from "./keys.ts";
import type { CreateOptions, Identity, Integer, Key, ListOptions, ReadOptions, TtlOptions } from "./types.ts";

/** The counters that a request is for: a namespace, and a period with its flags. */
export interface Scope {
    readonly namespace?: string | undefined;
    readonly at: number;
    readonly flags: number;
}

/** The options that mean the same in every request that takes them. */
export type Options = CreateOptions & ListOptions & ReadOptions & TtlOptions;

/** The names of a method's options, including those that all methods have. */
export function takes(...names: string[]): readonly string[] {
    return [...names, "timeoutMs", "signal"];
}

/** A request is built, checked or sent without a pause. With the 16,384 keys that fit, that would take too long. */
const REQUEST_KEYS = 4096;
const LINKED_OVERHEAD_BYTES = dkc.EVENT_OVERHEAD_BYTES + 1;
/** The size of the largest valid row. */
const ROW_BYTES_MAX = (1 + dkc.ALSO_KEYS_MAX) * (dkc.KEY_BYTES_MAX + dkc.ID_BYTES_MAX + LINKED_OVERHEAD_BYTES);

export class Request {
    readonly operation: Operation;
    readonly signal: AbortSignal | undefined;
    /** 0 for the client's timeout. */
    readonly timeoutUs: number;
    ttlMs: number;
    lastSeconds = 0;
    flags: number;
    readonly keys: Key[] = [];
    ids: Key[] | undefined;
    /** The linked keys of all rows, one row after another. */
    also: Key[] | undefined;
    text: string | undefined;
    numbers: number[] | undefined;
    scope: Scope;
    readonly #minimum: Integer = 0;
    readonly #maximum: Integer = 0;
    readonly #idTtlSeconds: number;
    #amounts: Integer[] | undefined;
    #alsoPerRow: number[] | undefined;
    /** The index in `also` at which each row's keys begin. */
    #alsoStarts: number[] | undefined;
    #bytes = 0;

    constructor(operation: Operation, scope: Scope, options: Options, known: readonly string[]) {
        checkNames(options, known);
        const { signal, minimum, maximum } = options;
        if (signal !== undefined && !(signal instanceof AbortSignal)) {
            throw new TypeError(`signal must be an AbortSignal, not ${describe(signal)}`);
        }
        this.operation = operation;
        this.signal = signal;
        this.scope = scope;
        this.timeoutUs = optionalDuration("timeoutMs", options.timeoutMs, 1e6);
        this.ttlMs = optionalDuration("ttlMs", options.ttlMs, 1e3);
        this.#idTtlSeconds = optionalDuration("idTtlMs", options.idTtlMs, 1);

        this.flags = scope.flags | dkc.YIELD;
        if (flag("local", options.local)) this.flags |= dkc.LOCAL;
        if (flag("groups", options.groups)) this.flags |= dkc.GROUPS;
        if (flag("metered", options.metered)) this.flags |= dkc.METERED;
        if (flag("oneShard", options.oneShard)) this.flags |= dkc.ONE_SHARD;
        if (flag("existOk", options.existOk)) this.flags |= dkc.EXIST_OK;
        if (minimum !== undefined) {
            this.flags |= dkc.MINIMUM;
            this.#minimum = minimum === null ? COUNT_MIN : integer("minimum", minimum);
        }
        if (maximum !== undefined) {
            this.flags |= dkc.MAXIMUM;
            this.#maximum = maximum === null ? COUNT_MAX : integer("maximum", maximum);
        }
    }

    /** Adds a row. */
    key(key: Key, name = "the key"): this {
        this.keys.push(encode(name, key));
        return this;
    }

    /** Gives the last row its delta, amount or count. */
    amount(name: string, amount: Integer): this {
        this.#amounts ??= [];
        this.#amounts.push(integer(name, amount));
        return this;
    }

    /** Gives the last row its id and its linked keys. */
    identity({ id, also }: Identity): this {
        this.ids ??= [];
        this.ids.push(encode("id", id));
        if (also === undefined && this.also === undefined) return this;

        const row = this.keys.length - 1;
        this.also ??= [];
        this.#alsoStarts ??= Array(row).fill(0);
        this.#alsoPerRow ??= Array(row).fill(0);
        const start = this.also.length;
        for (const key of also === undefined ? [] : list("also", also)) this.also.push(encode("a key of also", key));
        this.#alsoStarts.push(start);
        this.#alsoPerRow.push(this.also.length - start);
        return this;
    }

    /** Call it after each row of a batch. Returns whether the request is full. */
    endRow(): boolean {
        const row = this.keys.length - 1;
        const id = this.ids?.[row];
        const plainOverhead = this.ttlMs ? dkc.TTL_KEY_OVERHEAD_BYTES : dkc.KEY_OVERHEAD_BYTES;
        const overhead = id === undefined ? plainOverhead : Buffer.byteLength(id) + LINKED_OVERHEAD_BYTES;
        for (let index = 0; index <= (this.#alsoPerRow?.[row] ?? 0); index++) {
            this.#bytes += Buffer.byteLength(this.keyOf(row, index) ?? "") + overhead;
        }
        const keys = this.keys.length + (this.also?.length ?? 0);
        return keys >= REQUEST_KEYS || this.#bytes + ROW_BYTES_MAX > dkc.BATCH_BYTES_MAX;
    }

    /** Sets the operation's other arguments. */
    with(numbers: number[], text?: string): this {
        this.numbers = numbers;
        this.text = text;
        return this;
    }

    /** A key of a row: 0 is its own, and 1 its first linked key. */
    keyOf(row: number, index: number): Key | undefined {
        return index === 0 ? this.keys[row] : this.also?.[(this.#alsoStarts?.[row] ?? 0) + index - 1];
    }

    /** Returns a reply only if libdkc does not accept the request. */
    submit(handle: Handle, tag: number, flags: number, timeoutUs: number): Reply | undefined {
        return addon[this.operation](
            handle,
            tag,
            this.flags | flags,
            this.scope.namespace,
            this.scope.at,
            this.#minimum,
            this.#maximum,
            this.ttlMs,
            this.lastSeconds,
            timeoutUs,
            this.#idTtlSeconds,
            this.keys,
            this.#amounts,
            this.ids,
            this.also,
            this.#alsoPerRow,
            this.text,
            this.numbers,
        );
    }
}
