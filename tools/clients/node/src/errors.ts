// The errors of calls. Invalid arguments are a TypeError or a RangeError instead, and nothing is sent.

import type { CODES } from "./header.ts";

/** Why a request or a key was not applied. A code that only a newer server knows is `CODE_` and its number. */
export type Code = Exclude<(typeof CODES)[keyof typeof CODES], "OK"> | `CODE_${number}`;

/** The base class. It is thrown directly for a closed client, a system error or a bug in the library. */
export class DkcError extends Error {
    override name = "DkcError";
    /** If this is false, the call was not applied and never will be, so it is safe to repeat. */
    mayBeApplied = false;
    /** The reason that a server or the library gave, if any. */
    code: Code | undefined;
    readonly #requestId: string | undefined;

    constructor(message: string, options?: ErrorOptions & { requestId?: string | undefined }) {
        super(message, options);
        this.#requestId = options?.requestId;
    }

    /** The id for `Client.resolve`, if a write has an unknown outcome. It is a secret, so loggers do not see it. */
    get requestId(): string | undefined {
        return this.#requestId;
    }
}

/** No trusted server replied in time, or the cluster was unavailable. */
export class UnreachableError extends DkcError {
    override name = "UnreachableError";
}

/** A write was sent, but no reply arrived. Unless it has event ids, pass `requestId` to `resolve` before a retry. */
export class UnknownError extends DkcError {
    override name = "UnknownError";
}

/** The call's signal was aborted, and `cause` is its reason. A batch that was partly applied has a `PartialError`. */
export class AbortError extends DkcError {
    override name = "AbortError";
}

/** The request was refused for the reason in `code`. An outage is never a refusal. */
export class RefusedError extends DkcError {
    override name = "RefusedError";
    declare code: Code;
}

/** The period was closed with `closePeriods`, so its counts are final. */
export class PeriodClosedError extends RefusedError {
    override name = "PeriodClosedError";
}

/** The count would have left its bounds, or exceeded the key's limit. A value that no number can hold is a bigint. */
export class OutOfBoundsError<N = number> extends RefusedError {
    override name = "OutOfBoundsError";
    /** The key that the other fields describe. In a linked call, it is one that has no room. */
    declare key: string;
    /** The unchanged count. */
    declare count: N;
    /** The sum of the key's holds, which count against the limit. */
    declare held: N;
    declare minimum: N | null;
    /** The upper bound: the call's maximum, the namespace's, or a metered key's limit with its top-ups. */
    declare limit: N | null;
    /** The end of the period, in a namespace with periods. */
    declare resetsAt: Date | null;
    /** The time until the key expires, if it has a TTL and the increment had one too. */
    declare ttlMs: number | null;
    /** False for the duplicate of a refused event. The bounds are then unknown, and `key` is the call's first. */
    declare isNew: boolean;
}

/** Some or all rows of a batch have an error of their own. */
export class PartialError<T = unknown> extends DkcError {
    override name = "PartialError";
    /** The results by position, with `undefined` for each error. */
    declare results: (T | undefined)[];
    /** The errors by position. */
    declare errors: Map<number, DkcError>;
}

/** The request succeeded, but its result has a value that no number can hold. Use a client with `bigint: true`. */
export class UnsafeIntegerError extends DkcError {
    override name = "UnsafeIntegerError";
    override mayBeApplied = true;
    declare value: bigint;
}
