// The functions of the addon. `addon/` implements them, and dkc.h documents what they do.

import { createRequire } from "node:module";
import type { Integer, Key } from "./types.ts";

/** A client of libdkc. */
export type Handle = { readonly isHandle: true };

/** The values of all rows, or the value of the only row. A missing column has only zeros. */
export type Column = ArrayLike<Integer> | Integer | undefined;

type ColumnName =
    | ("counts" | "codes" | "ttlsMs" | "added" | "ends" | "errors" | "starts" | "utcOffsets" | "duplicates" | "waitsMs")
    | ("held" | "states" | "ranks" | "limits" | "keyIndexes" | "deadlines" | "periodSeconds" | "periodsKept")
    | ("minimums" | "maximums" | "units" | "zoneEnds" | "closedThrough" | "reopened" | "idTtlSeconds" | "roles")
    | "oneShard";

/** A copy of a `dkc_result`. A missing field is 0, so a success has no `status`. The driver adds `isAborted`. */
export type Reply = Partial<
    Record<"tag" | "status" | "code" | "count" | "fate" | "refused" | "rank" | "resetsAt", number> &
        Record<"text" | "requestId" | "cursor", string> &
        Record<"isAborted", boolean> &
        Record<"minimum" | "maximum", Integer> &
        Record<"keys" | "zones" | "handles", Buffer> &
        Record<ColumnName, Column>
>;

/** A function of libdkc that submits a request, without its prefix `dkc_`. */
export type Operation =
    | ("increment" | "increment_once" | "reserve" | "settle" | "release" | "correct" | "lookup" | "holds" | "erase")
    | ("release_handle" | "usage" | "throttle" | "get" | "delete" | "set" | "expire" | "top" | "top_of_periods")
    | ("range" | "series" | "rank" | "ranks" | "around" | "list" | "resolve" | "list_namespaces" | "set_namespace")
    | ("create_namespace" | "create_calendar_namespace" | "close_periods" | "force_close_periods" | "reopen_period")
    | ("reopen_all_periods" | "clear_namespace" | "drop_namespace" | "count_keys");

/** Returns nothing if the request was accepted. `text` and `numbers` are the operation's other arguments, in order. */
type Submit = (
    handle: Handle,
    tag: number,
    flags: number,
    namespace: string | undefined,
    at: number,
    minimum: Integer,
    maximum: Integer,
    ttlMs: number,
    lastSeconds: number,
    timeoutUs: number,
    idTtlSeconds: number,
    keys: Key[],
    amounts: Integer[] | undefined,
    ids: Key[] | undefined,
    also: Key[] | undefined,
    alsoPerCall: number[] | undefined,
    text: string | undefined,
    numbers: number[] | undefined,
) => Reply | undefined;

interface Addon extends Record<Operation, Submit> {
    /** `onReadable` must call `next` until that returns nothing. An idle client holds only a weak reference to it. */
    open(
        endpoints: string,
        name: string,
        credentials: string,
        credentialsText: string,
        token: string,
        requestsMax: number,
        timeoutUs: number,
        onReadable: () => void,
    ): Reply & ({ handle: Handle; timeoutUs: number } | { handle?: undefined });
    next(handle: Handle): Reply | undefined;
    /** Returns false if the request had already ended. */
    cancel(handle: Handle, tag: number): boolean;
    close(handle: Handle): void;
    codeText(code: number): string;
}

export const addon: Addon = createRequire(import.meta.url)("./dkc.node");
