// Runs the requests of many callers over one client of libdkc: tags, backpressure, cancellation and closing.
//
// Until it has its reply, a call is in libdkc, in the queue for a free slot, or paused so that others can pass.

import { addAbortListener } from "node:events";
import { addon, type Handle, type Reply } from "./addon.ts";
import { checkNames, flag, list, optionalDuration, quantity, text } from "./arguments.ts";
import { DkcError } from "./errors.ts";
import * as dkc from "./header.ts";
import type { Request } from "./request.ts";
import { Rows } from "./rows.ts";
import type { ClientOptions } from "./types.ts";

/** Beyond this many pending calls, new ones wait for the event loop's next turn, so that they share a system call. */
const GATHER_FROM_CALLS = 4;
/** The most replies, and the most queued calls, that are handled before the event loop gets a turn. */
const CALLS_PER_TURN_MAX = 256;
const PAUSE_MS_MIN = 20;
const PAUSE_MS_MAX = 1000;
/** Node.js would replace a longer delay with 1 ms. */
const TIMER_MS_MAX = 2 ** 31 - 1;

const CLOSED: Reply = { status: dkc.FAILED, text: "the client is closed" };
const NOT_SENT: Reply = {
    status: dkc.UNREACHABLE,
    text: "not sent: too many other requests were in flight until the timeout",
};
const ABORTED: Reply = { status: dkc.UNREACHABLE, isAborted: true };
const OPTIONS = ["endpoints", "credentials", "credentialsText", "token", "name", "timeoutMs", "requestsMax", "bigint"];

interface Call<N> {
    readonly tag: number;
    readonly request: Request;
    readonly resolve: (rows: Rows<N>) => void;
    /** Set while it is queued or paused. */
    timer: NodeJS.Timeout | undefined;
    /** Set from its first pause on, because its timeout runs during pauses. */
    deadlineMs: number | undefined;
    pauseMs: number;
    isAborted: boolean;
    abortListener: Disposable | undefined;
}

export type Send<N> = (request: Request) => Promise<Rows<N>>;

/** `N` is the type of counts. */
export class Driver<N> {
    readonly #isBigint: boolean;
    readonly #handle: Handle;
    readonly #timeoutUs: number;
    /** This field keeps the function alive for the addon. */
    readonly #onReadable = (): void => this.#drain();
    /** The pending calls by their tags. A `Map` would keep reallocating its table, which burdens the collector. */
    readonly #calls: (Call<N> | undefined)[] = [];
    readonly #freeTags: number[] = [];
    /** The calls that wait for a slot, the oldest first. */
    readonly #queue = new Set<Call<N>>();
    /** The running calls of `series`. */
    #series = 0;
    #closing: PromiseWithResolvers<void> | undefined;

    constructor(options: ClientOptions & { bigint?: boolean }) {
        checkNames(options, OPTIONS);
        this.#isBigint = flag("bigint", options.bigint);
        const { endpoints, credentials, credentialsText, token, name, timeoutMs, requestsMax } = options;
        const given = (option: string, value: unknown, otherwise = ""): string =>
            value === undefined ? otherwise : text(option, value);
        const joined = typeof endpoints === "object" ? [...list("endpoints", endpoints)].join(",") : endpoints;

        // libdkc reads these variables too, but it does not see a worker's own `process.env`.
        const { DKC_ENDPOINTS, DKC_CREDENTIALS } = process.env;
        const opened = addon.open(
            given("endpoints", joined, DKC_ENDPOINTS),
            given("name", name),
            given("credentials", credentials, credentialsText === undefined ? DKC_CREDENTIALS : ""),
            given("credentialsText", credentialsText),
            given("token", token),
            requestsMax === undefined ? 0 : quantity("requestsMax", requestsMax, 1),
            optionalDuration("timeoutMs", timeoutMs, 1e6),
            this.#onReadable,
        );
        if (!opened.handle) throw new (opened.status === dkc.USAGE ? RangeError : DkcError)(opened.text ?? "");
        this.#handle = opened.handle;
        this.#timeoutUs = opened.timeoutUs;
    }

    /** A failure is a reply too, so the promise is never rejected. */
    send(request: Request): Promise<Rows<N>> {
        return this.#closing ? Promise.resolve(new Rows(request, CLOSED, this.#isBigint)) : this.#send(request);
    }

    /** Runs a call that may take several requests. If it has begun before `close`, that waits for it. */
    async series<T>(call: (send: Send<N>) => Promise<T>): Promise<T> {
        if (this.#closing) return await call((request) => this.send(request));
        this.#series++;
        try {
            return await call((request) => this.#send(request));
        } finally {
            this.#series--;
            this.#closeIfIdle();
        }
    }

    /** Throws if libdkc would refuse the arguments of a request. Sends nothing. */
    check(request: Request): void {
        const refusal = request.submit(this.#handle, 0, dkc.CHECK_ONLY, 0);
        if (refusal) new Rows(request, refusal, this.#isBigint).checked();
    }

    #send(request: Request): Promise<Rows<N>> {
        if (request.signal?.aborted) return Promise.resolve(new Rows(request, ABORTED, this.#isBigint));
        return new Promise((resolve) => {
            const call: Call<N> = {
                tag: this.#freeTags.pop() ?? this.#calls.length,
                request,
                resolve,
                timer: undefined,
                deadlineMs: undefined,
                pauseMs: PAUSE_MS_MIN,
                isAborted: false,
                abortListener: request.signal && addAbortListener(request.signal, () => this.#abort(call)),
            };
            this.#calls[call.tag] = call;
            this.#start(call);
        });
    }

    /** Refuses further calls, waits for the pending ones, and frees the client. */
    close(): Promise<void> {
        this.#closing ??= Promise.withResolvers();
        this.#closeIfIdle();
        return this.#closing.promise;
    }

    #pending(): number {
        return this.#calls.length - this.#freeTags.length;
    }

    #start(call: Call<N>): void {
        if (this.#queue.size === 0 && this.#submit(call)) return;
        this.#queue.add(call);
        call.timer = setTimeout(
            () => this.#finish(call, NOT_SENT),
            Math.min(this.#millisecondsLeft(call), TIMER_MS_MAX),
        );
    }

    /** Returns false if there is no free slot. */
    #submit(call: Call<N>): boolean {
        const { request, deadlineMs } = call;
        const timeoutUs = deadlineMs === undefined ? request.timeoutUs : Math.ceil(this.#millisecondsLeft(call) * 1000);
        const flags = this.#pending() > GATHER_FROM_CALLS ? dkc.MORE_PER_CONNECTION : 0;
        const refusal = request.submit(this.#handle, call.tag, flags, timeoutUs);
        if (refusal?.status === dkc.FULL) return false;

        this.#stopWaiting(call);
        if (refusal?.status === dkc.WOULD_WAIT) this.#pause(call);
        else if (refusal) this.#finish(call, refusal);
        return true;
    }

    /** Lets other calls pass. The last pause ends when libdkc no longer holds the call back. */
    #pause(call: Call<N>): void {
        const leftMs = this.#millisecondsLeft(call);
        call.deadlineMs ??= performance.now() + leftMs;
        const pauseMs = Math.max(1, Math.min(call.pauseMs, leftMs - dkc.LAST_CHANCE_US / 1000));
        call.timer = setTimeout(() => this.#start(call), pauseMs);
        call.pauseMs = Math.min(2 * call.pauseMs, PAUSE_MS_MAX);
    }

    #millisecondsLeft({ request, deadlineMs }: Call<N>): number {
        if (deadlineMs === undefined) return (request.timeoutUs || this.#timeoutUs) / 1000;
        return Math.max(1, deadlineMs - performance.now());
    }

    #stopWaiting(call: Call<N>): void {
        if (call.timer === undefined) return;
        clearTimeout(call.timer);
        call.timer = undefined;
        this.#queue.delete(call);
    }

    #abort(call: Call<N>): void {
        // A cancelled request still gets its reply, which says whether it may have been applied.
        if (call.timer === undefined) call.isAborted = addon.cancel(this.#handle, call.tag);
        else this.#finish(call, ABORTED);
    }

    #drain(): void {
        let replies = 0;
        for (; replies < CALLS_PER_TURN_MAX; replies++) {
            const reply = addon.next(this.#handle);
            if (!reply) break;
            const call = this.#calls[reply.tag ?? 0];
            if (call) this.#finish(call, call.isAborted ? { ...reply, isAborted: true } : reply);
        }

        // A slot may be free even without a reply, if libdkc has found that requests are stalled.
        let started = 0;
        for (const call of this.#queue) {
            if (!this.#submit(call) || ++started === CALLS_PER_TURN_MAX) break;
        }
        if (replies === CALLS_PER_TURN_MAX || started === CALLS_PER_TURN_MAX) setImmediate(this.#onReadable);
    }

    #finish(call: Call<N>, reply: Reply): void {
        this.#stopWaiting(call);
        this.#calls[call.tag] = undefined;
        this.#freeTags.push(call.tag);
        call.abortListener?.[Symbol.dispose]();
        call.resolve(new Rows(call.request, reply, this.#isBigint));
        this.#closeIfIdle();
    }

    #closeIfIdle(): void {
        if (!this.#closing || this.#pending() + this.#series > 0) return;
        addon.close(this.#handle);
        this.#closing.resolve();
    }
}
