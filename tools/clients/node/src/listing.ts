// Turns the pages of a listing into an async iterator.

import { setImmediate as nextTurn } from "node:timers/promises";
import type { Driver } from "./driver.ts";
import type { Request } from "./request.ts";
import { type Read, ROWS_PER_TURN } from "./rows.ts";

/** Holds one page at a time, and reads each row when it is needed. */
export async function* listing<N, T>(
    driver: Driver<N>,
    create: () => Request,
    read: Read<N, T>,
): AsyncGenerator<T, void, void> {
    const request = create();
    do {
        const page = (await driver.send(request)).checked();
        for (let row = 0; row < page.length; row++) {
            if (row % ROWS_PER_TURN === ROWS_PER_TURN - 1) await nextTurn();
            // The driver fails an aborted request without sending it.
            if (request.signal?.aborted) (await driver.send(request)).checked();
            yield read(page, row);
        }
        request.text = page.reply.cursor;
    } while (request.text !== undefined);
}
