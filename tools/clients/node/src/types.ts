// The types of arguments and results. `N` is the type of counts: `number`, or `bigint` for a client with that option.

/// <reference lib="esnext.temporal" preserve="true" />

/**
 * 1 to 1,024 bytes; an event id has 1 to 256. A string is encoded as UTF-8. Results always have strings: in a key that
 * is not UTF-8, each byte above 127 becomes the lone surrogate 0xDC00 + byte. Such a string is accepted as that key.
 */
export type Key = string | Uint8Array;

/** A safe integer, or a bigint that fits in 64 bits with its sign. */
export type Integer = number | bigint;

/** A number is in milliseconds, as from `Date.now()`. A date is in the zone of a calendar, and otherwise in UTC. */
export type Time = Date | number | Temporal.Instant | Temporal.ZonedDateTime | Temporal.PlainDate;

/** A period that begins at midnight in a time zone. A week begins on Monday. */
export type CalendarUnit = "day" | "week" | "month";

/** What became of an id: it has a hold, its event was counted or refused, or it was never seen or has expired. */
export type State = "held" | "counted" | "refused" | "unknown";

export interface ClientOptions {
    /** "HOST[:PORT]" of one or more servers. Default: $DKC_ENDPOINTS, those in the credentials, or 127.0.0.1:7400. */
    endpoints?: string | readonly string[] | undefined;
    /** The path of a credentials file, which the client follows. It then uses only TLS. Default: $DKC_CREDENTIALS. */
    credentials?: string | undefined;
    /** The content of such a file, or a CA's certificate in PEM, instead of the path. */
    credentialsText?: string | undefined;
    /** A user's token. It overrides the one in the credentials. Without credentials it is sent in plain text. */
    token?: string | undefined;
    /** The name that servers show for this client. */
    name?: string | undefined;
    /** How long each call retries. Default: $DKC_TIMEOUT of the main thread, or 15 seconds. */
    timeoutMs?: number | undefined;
    /**
     * The maximum number of requests in flight. Further calls wait in order for up to their timeout, and then get the
     * full timeout again. Default: 1,024, plus 16,384 for requests that are stalled on a lost shard or a quota.
     */
    requestsMax?: number | undefined;
}

export interface CallOptions {
    /** How long to retry. Default: the client's timeout. Each read of a report or a listing gets all of it. */
    timeoutMs?: number | undefined;
    /** Ends the call with an `AbortError`, unless its reply has already arrived. */
    signal?: AbortSignal | undefined;
}

export interface BoundsOptions extends CallOptions {
    /** The lowest allowed count; `null` for none. Default: the namespace's. */
    minimum?: Integer | null | undefined;
    /** The highest allowed count; `null` for none. Default: the namespace's. It cannot raise a metered limit. */
    maximum?: Integer | null | undefined;
}

export interface CountKeysOptions extends CallOptions {
    /** The lowest count that is included. */
    minimum?: Integer | undefined;
    /** The highest count that is included. */
    maximum?: Integer | undefined;
}

export interface TtlOptions extends CallOptions {
    /** The time after which the key is deleted. */
    ttlMs?: number | undefined;
}

export interface IdTtlOptions extends CallOptions {
    /** New event ids are kept for at least this long. Default: the namespace's id TTL, or 24 hours for a new one. */
    idTtlMs?: number | undefined;
}

export interface ReserveOptions extends IdTtlOptions, Pick<BoundsOptions, "maximum"> {
    /** The hold expires after this time, which is rounded up to seconds and is at most 24 hours. */
    ttlMs: number;
}

export interface ReadOptions extends CallOptions {
    /** Lets any replica reply, so counts may be stale. By default, reads are linearizable. */
    local?: boolean | undefined;
}

export interface TopOptions extends ReadOptions {
    /** Skips this many keys. */
    offset?: number | undefined;
    /** Ranks the exact sums over this many periods, as in `series`. */
    periods?: number | undefined;
}

export interface ListOptions extends CallOptions {
    /** Only keys that begin with this. */
    prefix?: Key | undefined;
    /** Only keys without a `/`, such as customers without their teams. */
    groups?: boolean | undefined;
}

export interface ThrottleOptions extends CallOptions {
    /** How many tokens the bucket gains in each `perMs`, at an even rate. */
    rate: number;
    /** Default: 1,000. */
    perMs?: number | undefined;
    /** The capacity of the bucket. */
    burst: number;
    /** The tokens to take. Default: 1. A cost of 0 only checks the bucket, and a negative cost is a refund. */
    cost?: number | undefined;
    /** Takes the tokens even if the bucket has too few. Later calls wait until that debt is paid. */
    force?: boolean | undefined;
}

export interface ChangeOptions extends BoundsOptions, IdTtlOptions {
    /** The retention: how many past periods stay readable. A new namespace keeps 12 months, or 1 other period. */
    keep?: number | undefined;
}

export interface CreateOptions extends ChangeOptions {
    /** Counts reset at the start of each such period. By default they never do. */
    every?: CalendarUnit | undefined;
    /** The time zone of `every`, such as "Europe/Berlin". Default: UTC. */
    zone?: string | undefined;
    /** Counts reset after each period of this length, which must be a multiple of 1,000. */
    everyMs?: number | undefined;
    /**
     * Lets each key have its own limit, stored in the namespace "NAME:limits", and lets calls link keys. Without
     * periods, the top-ups in "NAME:topups" are prepaid credit. Unless `maximum` is given, a new metered namespace has
     * 0, so that an unknown customer can use nothing, and an existing one may have any.
     */
    metered?: boolean | undefined;
    /**
     * Keeps all keys in one shard, which makes ranks and ranges fast in any cluster. The namespace can then use only one
     * core, and one store's share of the memory. Without it, an existing namespace may be either. Excludes `metered`.
     */
    oneShard?: boolean | undefined;
    /** Accepts an existing namespace with different bounds, retention, id TTL or zone, which stay unchanged. */
    existOk?: boolean | undefined;
}

/** What identifies an event or a hold, together with its key and its period. */
export interface Identity {
    /** The event id. */
    id: Key;
    /**
     * In a metered namespace: up to 8 more keys of the same group. The call applies to all of its keys, or to none.
     * A key with a `/` rises only together with its group's key, and a settle must repeat all keys of its reserve.
     */
    also?: readonly Key[] | undefined;
}

export interface Counted<N = number> {
    /** The current count. */
    count: N;
    /** False for a duplicate, which changed nothing. */
    isNew: boolean;
}

export interface Reserved<N = number> {
    count: N;
    /** The sum of the key's holds. */
    held: N;
    state: State;
}

export interface Lookup<N = number> extends Reserved<N> {
    /** In the current period of a metered namespace: the key's limit, including its top-ups. */
    limit: N | null;
}

export interface Item<N = number> {
    key: string;
    count: N;
}

export interface Usage<N = number> extends Item<N>, Pick<Lookup<N>, "held" | "limit"> {}

export interface ListedHold<N = number> {
    /** Pass it to `release` to end the hold. */
    handle: string;
    amount: N;
    /** The hold lasts at least until then, unless it is settled or released. */
    deadline: Date;
}

export interface Decision {
    /** Whether the tokens were taken. Otherwise nothing has changed. */
    allowed: boolean;
    /** The tokens that are left, rounded down. */
    remaining: number;
    /** The time until the tokens are available: 0 if they were taken, and `Infinity` for a cost above the burst. */
    retryAfterMs: number;
    /** The time until the bucket is full. */
    resetAfterMs: number;
}

export interface Period<N = number> {
    start: Date;
    /** How far the zone of a calendar is ahead of UTC at `start`. */
    utcOffsetMs: number;
    count: N;
}

/** A key whose count grew by at least `increase`, and by at most `increase + error`. */
export interface Trend<N = number> {
    key: string;
    increase: N;
    error: N;
}

/** The settings of a namespace, as in `CreateOptions`. Those that it does not have are `null`. */
export interface Settings<N = number> {
    every: CalendarUnit | null;
    zone: string | null;
    everyMs: number | null;
    keep: number | null;
    minimum: N | null;
    maximum: N | null;
    /** `null` for the default of 24 hours. */
    idTtlMs: number | null;
    /** The start of the last closed period. */
    closedThrough: Date | null;
    /** The start of the period that `reopenPeriod` has opened again. */
    reopened: Date | null;
    role: "metered" | "limits" | "topups" | null;
    oneShard: boolean;
}

export interface Resolved {
    /** It is final. "forgotten" means that the client had received the reply, so servers have dropped the outcome. */
    fate: "applied" | "not applied" | "partly applied" | "forgotten";
    /** How many keys of the applied part were nevertheless unchanged. Servers cannot tell for a request with a TTL. */
    refused: number;
}
