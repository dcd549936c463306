// Reads a reply: the values of its rows, and its errors.

import { addon, type Column, type Operation, type Reply } from "./addon.ts";
import { COUNT_MAX, COUNT_MIN } from "./arguments.ts";
import * as errors from "./errors.ts";
import * as dkc from "./header.ts";
import { decode } from "./keys.ts";
import type { Request } from "./request.ts";
import type { Counted, Integer, Item, Lookup, Reserved, State } from "./types.ts";

const CODES: Record<number, errors.Code | "OK"> = dkc.CODES;
const OUTAGES = [dkc.CODE_OVERLOADED, dkc.CODE_UNAVAILABLE, dkc.CODE_WRONG_SHARD, dkc.CODE_SHUTTING_DOWN];
/** These make several writes, so they may be partly done after any failure. */
const STEPWISE: Operation[] = ["erase", "close_periods", "force_close_periods"];
const STATES: Record<number, State> = {
    [dkc.STATE_HELD]: "held",
    [dkc.STATE_COUNTED]: "counted",
    [dkc.STATE_REFUSED]: "refused",
};

/** The event loop gets a turn after this many rows of a reply. `await` alone runs only microtasks. */
export const ROWS_PER_TURN = 256;

/** Turns a row into a result. */
export type Read<N, T> = (rows: Rows<N>, row: number) => T;

function cell(column: Column, row: number): Integer {
    return (typeof column === "object" ? column[row] : column) ?? 0;
}

/** A value that is not a count, such as a code or a time. */
export function small(column: Column, row: number): number {
    return Number(cell(column, row));
}

/** A Unix time, where 0 means none. */
export function dateOf(column: Column, row: number): Date | null {
    return small(column, row) === 0 ? null : new Date(small(column, row) * 1000);
}

/** A key or a name. */
export function packed(bytes: Buffer | undefined, ends: Column, row: number): string {
    return bytes ? decode(bytes, row === 0 ? 0 : small(ends, row - 1), small(ends, row)) : "";
}

export class Rows<N> {
    readonly reply: Reply;
    readonly #request: Request;
    readonly #isBigint: boolean;

    constructor(request: Request, reply: Reply, isBigint: boolean) {
        this.reply = reply;
        this.#request = request;
        this.#isBigint = isBigint;
    }

    get length(): number {
        return this.reply.count ?? 0;
    }

    /** Throws if the request has failed. */
    checked(): this {
        if (this.reply.status) throw this.#failure();
        return this;
    }

    /** The result of a request with one row, or with none. */
    one<T>(read: Read<N, T>): T {
        return read(this.checked(), 0);
    }

    /** The rows of a report. */
    all<T>(read: Read<N, T>): T[] {
        return Array.from({ length: this.checked().length }, (_, row) => read(this, row));
    }

    /** The error of a batch, unless its rows have succeeded or failed individually. */
    batchError(): Error | undefined {
        const { status, isAborted } = this.reply;
        const isWhole = this.length === 0 || status === dkc.UNREACHABLE || (isAborted && status !== dkc.PARTIAL);
        return status && isWhole ? this.#failure() : undefined;
    }

    /** The result of a row of a batch. Throws if that row has failed. */
    row<T>(read: Read<N, T>, row: number): T {
        const code = small(this.reply.codes, row);
        if (code !== dkc.CODE_OK && code !== dkc.CODE_NO_KEY) throw this.#refusal(row, code, addon.codeText(code));
        return read(this, row);
    }

    /** A count, in the client's type. */
    exact(column: Column, row: number): N {
        const value = this.#lossless(cell(column, row));
        if (this.#isBigint || typeof value === "number") return value as N;
        const message = `the request succeeded, but a number cannot hold ${value}; use a client with bigint: true`;
        throw Object.assign(new errors.UnsafeIntegerError(message), { value });
    }

    /** A bound or a limit, where `none` stands for a missing one. */
    bound(column: Column, row: number, none: bigint): N | null {
        return column === undefined || cell(column, row) === none ? null : this.exact(column, row);
    }

    #lossless(value: Integer): Integer {
        if (this.#isBigint) return BigInt(value);
        const converted = Number(value);
        return Number.isSafeInteger(converted) ? converted : value;
    }

    #failure(): Error {
        const { status, code, text = "", requestId, isAborted } = this.reply;
        const { signal, operation } = this.#request;
        if (status === dkc.USAGE) return new RangeError(text);

        const mayBeApplied = status === dkc.UNKNOWN || STEPWISE.includes(operation);
        let error: errors.DkcError;
        if (isAborted) {
            const outcome = mayBeApplied ? "it may have been applied" : "nothing was applied";
            error = new errors.AbortError(`the call was aborted; ${outcome}`, { cause: signal?.reason, requestId });
        } else if (status === dkc.UNKNOWN) {
            error = new errors.UnknownError(text, { requestId });
        } else if (code && (status === dkc.REFUSED || status === dkc.UNREACHABLE)) {
            error = this.#refusal(0, code, text);
        } else {
            error = status === dkc.UNREACHABLE ? new errors.UnreachableError(text) : new errors.DkcError(text);
        }
        return Object.assign(error, { mayBeApplied });
    }

    /** The error of a row that a server did not apply. */
    #refusal(row: number, code: number, text: string): errors.DkcError {
        let error: errors.DkcError;
        if (OUTAGES.includes(code)) error = new errors.UnreachableError(text);
        else if (code === dkc.CODE_OUT_OF_BOUNDS) error = this.#outOfBounds(row, text);
        else if (code === dkc.CODE_PERIOD_CLOSED) error = new errors.PeriodClosedError(text);
        else error = new errors.RefusedError(text);
        return Object.assign(error, { code: CODES[code] ?? `CODE_${code}` });
    }

    #outOfBounds(row: number, text: string): errors.DkcError {
        const { counts, held, limits, minimum, maximum, duplicates, keyIndexes, resetsAt, ttlsMs } = this.reply;
        const isNew = small(duplicates, row) === 0;
        const bound = (value: Integer, none: bigint): Integer | null =>
            isNew && value !== none ? this.#lossless(value) : null;
        return Object.assign(new errors.OutOfBoundsError(text), {
            key: decode(Buffer.from(this.#request.keyOf(row, small(keyIndexes, row)) ?? "")),
            count: this.#lossless(cell(counts, row)),
            held: this.#lossless(cell(held, row)),
            minimum: bound(cell(minimum, row), COUNT_MIN),
            limit: bound(cell(limits ?? maximum, row), COUNT_MAX),
            resetsAt: dateOf(resetsAt, row),
            ttlMs: small(ttlsMs, row) || null,
            isNew,
        });
    }
}

export function count<N>(rows: Rows<N>, row: number): N {
    return rows.exact(rows.reply.counts, row);
}

export function countIfExists<N>(rows: Rows<N>, row: number): N | null {
    return exists(rows, row) ? count(rows, row) : null;
}

export function exists<N>(rows: Rows<N>, row: number): boolean {
    return small(rows.reply.codes, row) !== dkc.CODE_NO_KEY;
}

export function counted<N>(rows: Rows<N>, row: number): Counted<N> {
    return { count: count(rows, row), isNew: small(rows.reply.duplicates, row) === 0 };
}

export function reserved<N>(rows: Rows<N>, row: number): Reserved<N> {
    const { held, states } = rows.reply;
    return { count: count(rows, row), held: rows.exact(held, row), state: STATES[small(states, row)] ?? "unknown" };
}

export function found<N>(rows: Rows<N>, row: number): Lookup<N> {
    return { ...reserved(rows, row), limit: rows.bound(rows.reply.limits, row, COUNT_MAX) };
}

export function rank<N>(rows: Rows<N>, row: number): number | null {
    return small(rows.reply.ranks, row) || null;
}

export function item<N>(rows: Rows<N>, row: number): Item<N> {
    return { key: packed(rows.reply.keys, rows.reply.ends, row), count: count(rows, row) };
}
