// Checks that an argument reaches libdkc unchanged. Whether it makes sense is for libdkc to decide.

import { isDate } from "node:util/types";
import { AT_DATE, DEFAULT_RETENTION } from "./header.ts";
import type { Integer } from "./types.ts";

export const COUNT_MIN = -(2n ** 63n);
export const COUNT_MAX = 2n ** 63n - 1n;
/** Longer durations are cut to this, so that `Infinity` is allowed and seconds fit in 32 bits. */
const DURATION_MS_MAX = (2 ** 32 - 1) * 1000;

/** A wrong value, for a message. Only numbers are shown, because anything else may be a secret. */
export function describe(value: unknown): string {
    if (typeof value === "number" || value === undefined || value === null) return String(value);
    return typeof value === "object" ? "an object" : `a ${typeof value}`;
}

function number(name: string, value: unknown): number {
    if (typeof value !== "number") throw new TypeError(`${name} must be a number, not ${describe(value)}`);
    return value;
}

/** A count, a delta or a bound. */
export function integer(name: string, value: unknown): Integer {
    if (typeof value === "bigint") {
        if (value >= COUNT_MIN && value <= COUNT_MAX) return value;
        throw new RangeError(`${name} does not fit in a signed 64-bit integer`);
    }
    const given = number(name, value);
    if (Number.isSafeInteger(given)) return given;
    if (!Number.isInteger(given)) throw new RangeError(`${name} must be an integer, not ${given}`);
    throw new RangeError(`${name} is ${given}, which may have been rounded; pass a bigint`);
}

/** A number of keys, periods or tokens. The default limit fits every such argument of libdkc. */
export function quantity(name: string, value: unknown, least = 0, most: number = DEFAULT_RETENTION - 1): number {
    const given = number(name, value);
    if (Number.isInteger(given) && given >= least && given <= most) return given;
    throw new RangeError(`${name} must be an integer from ${least} to ${most}, not ${given}`);
}

/** Rounds milliseconds up to another unit. Refuses 0, which libdkc would take for its default. */
export function duration(name: string, value: unknown, unitsPerSecond: number): number {
    const milliseconds = number(name, value);
    if (!(milliseconds > 0)) throw new RangeError(`${name} must be positive, not ${milliseconds}`);
    return Math.max(1, Math.ceil((Math.min(milliseconds, DURATION_MS_MAX) * unitsPerSecond) / 1000));
}

/** The same, with 0 for a missing duration. */
export function optionalDuration(name: string, value: unknown, unitsPerSecond: number): number {
    return value === undefined ? 0 : duration(name, value, unitsPerSecond);
}

/** Refuses a string that libdkc would cut short, or take for its default. */
export function text(name: string, value: unknown): string {
    if (typeof value !== "string") throw new TypeError(`${name} must be a string, not ${describe(value)}`);
    if (value === "" || value.includes("\0")) throw new RangeError(`${name} must not be empty or contain a NUL`);
    return value;
}

/** An optional boolean. */
export function flag(name: string, value: unknown): boolean {
    if (value === undefined || typeof value === "boolean") return value === true;
    throw new TypeError(`${name} must be a boolean, not ${describe(value)}`);
}

/** Refuses a lone key, which is iterable too. */
export function list<T>(name: string, values: Iterable<T>): Iterable<T> {
    if (typeof values === "object" && values?.[Symbol.iterator] && !ArrayBuffer.isView(values)) return values;
    throw new TypeError(`${name} must be an array or another iterable, not ${describe(values)}`);
}

/** Refuses unknown options, because a misspelled bound would otherwise allow too much. */
export function checkNames(options: unknown, known: readonly string[]): void {
    if (typeof options !== "object" || options === null) {
        throw new TypeError(`the options must be an object, not ${describe(options)}; they are ${known.join(", ")}`);
    }
    for (const name in options) {
        if (!known.includes(name)) throw new TypeError(`there is no option ${name} here, only ${known.join(", ")}`);
    }
}

/** The `at` and the flags of a request for a `Time`. */
export function time(value: unknown): { at: number; flags: number } {
    let milliseconds: number;
    let flags = 0;
    if (typeof value === "number" || isDate(value)) {
        milliseconds = new Date(value).getTime();
    } else if (value instanceof Temporal.Instant || value instanceof Temporal.ZonedDateTime) {
        milliseconds = value.epochMilliseconds;
    } else if (value instanceof Temporal.PlainDate) {
        milliseconds = value.toZonedDateTime("UTC").epochMilliseconds;
        flags = AT_DATE;
    } else {
        throw new TypeError(
            `a time must be a Date, milliseconds, or a Temporal instant or date, not ${describe(value)}`,
        );
    }
    if (!(milliseconds >= 1000)) throw new RangeError("the time must be valid, and after 1970-01-01T00:00:00Z");
    return { at: Math.floor(milliseconds / 1000), flags };
}
