// Sends the rows of a batch in as many requests as they need, one after another.

import { setImmediate as nextTurn } from "node:timers/promises";
import { list } from "./arguments.ts";
import type { Driver, Send } from "./driver.ts";
import { DkcError, PartialError, UnreachableError } from "./errors.ts";
import * as dkc from "./header.ts";
import { Request, takes } from "./request.ts";
import { type Read, ROWS_PER_TURN } from "./rows.ts";

/** How a method builds its requests, and reads their rows. */
export interface Batch<N, Row, T> {
    /** The name of the argument that has the rows. */
    name: string;
    create: () => Request;
    add: (request: Request, row: Row) => unknown;
    read: Read<N, T>;
}

/** Checks all rows before it sends the first. A small batch is sent without waiting for the event loop. */
export function batch<N, Row, T>(driver: Driver<N>, rows: Iterable<Row>, kind: Batch<N, Row, T>): Promise<T[]> {
    return driver.series(async (send) => {
        const full: Request[] = [];
        let last = kind.create();
        for (const row of list(kind.name, rows)) {
            kind.add(last, row);
            if (!last.endRow()) continue;
            await nextTurn();
            check(driver, last, full);
            await nextTurn();
            full.push(last);
            last = kind.create();
        }
        if (full.length > 0 && last.keys.length > 0) check(driver, last, full);
        const requests = last.keys.length > 0 ? [...full, last] : full;
        return await sendAll(send, requests, kind.read);
    });
}

function rowsOf(requests: Request[]): number {
    return requests.reduce((rows, request) => rows + request.keys.length, 0);
}

function check<N>(driver: Driver<N>, request: Request, earlier: Request[]): void {
    try {
        driver.check(request);
    } catch (error) {
        // libdkc counts positions within the request.
        if (earlier.length > 0) (error as Error).message += ` (positions count from row ${rowsOf(earlier)})`;
        throw error;
    }
}

/** The start of the current period, if several requests would otherwise each get their own. Otherwise 0. */
async function commonPeriod<N>(send: Send<N>, requests: Request[]): Promise<number> {
    const [{ scope, ids, signal, timeoutUs }] = requests as [Request];
    // With periods, an event must bring its own time.
    if (scope.namespace === undefined || scope.at !== 0 || ids) return 0;
    const options = { local: true, ...(signal && { signal }), ...(timeoutUs > 0 && { timeoutMs: timeoutUs / 1000 }) };
    const probe = await send(new Request("get", scope, options, takes("local")).key("?"));
    // A user may be allowed to write, but not to read.
    return probe.reply.code === dkc.CODE_FORBIDDEN ? 0 : (probe.checked().reply.since ?? 0);
}

/** Stops at a request that fails as a whole. */
async function sendAll<N, T>(send: Send<N>, requests: Request[], read: Read<N, T>): Promise<T[]> {
    const results: (T | undefined)[] = Array(rowsOf(requests));
    const errors = new Map<number, DkcError>();
    let period = requests.length > 1 ? await commonPeriod(send, requests) : 0;
    let [position, mayBeApplied] = [0, false];
    let notSent: DkcError | undefined;

    for (const request of requests) {
        const { scope } = request;
        if (period) request.scope = { ...scope, at: period };
        let rows = notSent ? undefined : await send(request);
        if (period && rows?.reply.status === dkc.REFUSED && rows.reply.code === dkc.CODE_NO_PERIOD) {
            // The period has ended and is not kept. The caller did not choose it, so the rest uses the current one.
            [period, request.scope] = [0, scope];
            rows = await send(request);
        }

        let failure = notSent;
        const error = rows?.batchError();
        if (error) {
            // A RangeError would promise that nothing was sent.
            failure = error instanceof DkcError ? error : new DkcError(error.message);
            if (requests.length === 1 || (position === 0 && !failure.mayBeApplied)) throw error;
            notSent = new UnreachableError("not sent: an earlier request of the batch failed");
        }
        mayBeApplied ||= failure ? failure.mayBeApplied : rows?.reply.status !== dkc.REFUSED;

        for (let row = 0; row < request.keys.length; row++, position++) {
            if (row % ROWS_PER_TURN === ROWS_PER_TURN - 1) await nextTurn();
            results[position] = undefined;
            try {
                if (failure) errors.set(position, failure);
                else results[position] = rows?.row(read, row);
            } catch (error) {
                errors.set(position, error as DkcError);
            }
        }
    }

    const [first] = errors.values();
    if (!first) return results as T[];
    const message = `${errors.size} of ${results.length} rows failed; the first: ${first.message}`;
    throw Object.assign(new PartialError(message), { mayBeApplied, results, errors });
}
