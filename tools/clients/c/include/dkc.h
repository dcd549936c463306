/* libdkc: the C client of DistributedKeyCounter. For C99 and later, and for C++.
 *
 *     cc app.c $(pkg-config --cflags --libs dkc)
 *
 * Requests. dkc_add() waits for its result. All other requests are submitted with a tag of your choice, and dkc_next()
 * returns their results: exactly one for each request that was accepted, at its timeout at the latest. Requests in flight
 * are applied and answered in any order. The client routes them to the leaders and retries them; a write is applied once.
 *
 * Progress. The library has no callbacks and installs no signal handlers. It never raises SIGPIPE. It works only during
 * calls, on the caller's thread; only the lookup of a host name has a short-lived thread. If requests are in flight and
 * the caller is late to call dkc_next(), their timeouts are extended. An idle client needs no calls.
 *
 * Threads. One thread at a time may call a client; it need not always be the same one. To share a client, hold a lock
 * during each call and while you read its result, call dkc_next(client, 0), and wait for dkc_fd() without the lock.
 * Clients are independent of each other. No function may be called from a signal handler.
 *
 * Memory. Arguments are copied before a call returns. A result, and all that it points to, is valid until the next call
 * on its client that takes a pointer without `const`. The caller frees only the client, with dkc_close().
 *
 * Fork. Parent and child can both go on using a client. At its first call the child drops the inherited connections,
 * without disturbing the parent, and then makes its own. Requests that were in flight belong to the parent: in the child,
 * they end with an error and without a request id. The child must call dkc_fd() again, and must not close the client's
 * descriptors itself. If another thread was inside a call during the fork, the child must neither use nor close that client.
 *
 * Internal errors. A bug in the library does not end the process. Writes in flight end with DKC_UNKNOWN, and the client
 * refuses all further requests with DKC_FAILED. Only a failed memory allocation aborts.
 *
 * Compatibility. Within libdkc.so.0, functions and constants are only added, and structs grow only at their end. Zero a
 * struct, and set `size` to its sizeof; zero is the default of every other field. A library that is older than the header
 * returns DKC_USAGE if a field or a flag that it does not know is set.
 */

#ifndef DKC_H
#define DKC_H

#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

/* The status of a call or a request. 0 to 5 are also the exit codes of `dkc`. */
enum {
    DKC_OK = 0,
    DKC_FAILED = 1,      /* An error of the system, the protocol or the library. Nothing was applied. */
    DKC_USAGE = 2,       /* An argument is invalid. Nothing was sent. */
    DKC_UNREACHABLE = 3, /* No reply in time, no trusted server, or cancelled. Nothing was applied. */
    DKC_REFUSED = 4,     /* Nothing was applied, and nothing will be. `code` says why. */
    DKC_UNKNOWN = 5,     /* A write may have been applied, or may still be. See dkc_resolve(). */
    DKC_FULL = 6,        /* Backpressure: the request was not accepted. Take a result with dkc_next(), and submit it again. */
    DKC_PARTIAL = 7      /* Some keys of a batch were applied, and the others were refused. `codes` says which. */
};

/* Why a request or a key was refused. These are the protocol's error codes; others may occur. See dkc_code_text(). */
enum {
    DKC_CODE_OK = 0,
    DKC_CODE_MALFORMED = 1,
    DKC_CODE_TOO_LARGE = 2,   /* A key is empty or too long, or a batch, `k` or a window is too large. */
    DKC_CODE_UNSUPPORTED = 3, /* The cluster is too old for the request. */
    DKC_CODE_OVERFLOW = 4,    /* The count would not fit into 64 bits. */
    DKC_CODE_OVERLOADED = 5,
    DKC_CODE_UNAVAILABLE = 6, /* The shard had no leader until the timeout. */
    DKC_CODE_MEMORY_FULL = 7,
    DKC_CODE_DISK_FULL = 8,
    DKC_CODE_OUT_OF_BOUNDS = 21, /* The count would leave the bounds of the request or of the namespace. */
    DKC_CODE_NO_KEY = 22,        /* The key did not exist. This is not a refusal. */
    DKC_CODE_NO_NAMESPACE = 23,
    DKC_CODE_NO_PERIOD = 24, /* The period is no longer retained, or has not begun. */
    DKC_CODE_FORBIDDEN = 25, /* The user lacks the right. */
    DKC_CODE_UNAUTHENTICATED = 26
};

/* The flags of dkc_request. */
enum {
    DKC_MINIMUM = 1,   /* `minimum` is set. */
    DKC_MAXIMUM = 2,   /* `maximum` is set. */
    DKC_SATURATE = 4,  /* dkc_increment(): cap a count at the request's bounds instead of refusing it. Not with a TTL. */
    DKC_NO_COUNTS = 8, /* dkc_increment(): `counts` is not needed, and may be NULL. This saves time and bytes. */
    DKC_LOCAL = 16     /* dkc_get(), dkc_top(): read from any replica. Counts may be stale; see `age_us`. */
};

/* What dkc_resolve() has found. It is final. */
enum {
    DKC_FATE_APPLIED = 1,        /* All of the request was applied, except for keys that were refused. */
    DKC_FATE_NOT_APPLIED = 2,    /* Nothing was applied, and nothing will be. */
    DKC_FATE_PARTLY_APPLIED = 3, /* Some shards have applied their keys; the others never will. */
    DKC_FATE_FORGOTTEN = 4       /* The client had received the reply, so servers have dropped the outcome. */
};

/* Limits. */
enum {
    DKC_KEY_BYTES_MAX = 1024,   /* A key has 1 to this many bytes, of any value. */
    DKC_BATCH_KEYS_MAX = 16384, /* Keys in a batch. */
    /* A batch always fits if its keys' bytes, plus DKC_KEY_OVERHEAD_BYTES for each key, are at most DKC_BATCH_BYTES_MAX.
     * With a TTL, and in dkc_set() and dkc_expire(), add DKC_TTL_KEY_OVERHEAD_BYTES for each key instead. */
    DKC_BATCH_BYTES_MAX = 1048320,
    DKC_KEY_OVERHEAD_BYTES = 12,
    DKC_TTL_KEY_OVERHEAD_BYTES = 256,
    DKC_TOP_KEYS_MAX = 10000 /* The largest `k`. */
};

/* A client of one cluster. */
typedef struct dkc_client dkc_client;

/* The options of a client. Strings end with a zero byte; an empty one is the same as NULL. */
typedef struct dkc_options {
    uint32_t size;
    /* Requests that are accepted and whose results were not taken, at most. Default: 1024. They may also have 64 MiB at most. */
    uint32_t requests_max;
    /* "HOST[:PORT],...". One server is enough. Default: $DKC_ENDPOINTS, those of the credentials, or 127.0.0.1:7400. */
    const char *endpoints;
    /* The name that servers show for this client. */
    const char *name;
    /* The path of a credentials file. With credentials, the client uses only TLS. Default: $DKC_CREDENTIALS, or none. */
    const char *credentials;
    /* The content of such a file, or a CA's certificate in PEM, instead of `credentials`. */
    const char *credentials_text;
    /* A user's token. It replaces that of the credentials. Without credentials, it is sent in plain text. */
    const char *token;
    /* The timeout of each request, with all its retries. Default: $DKC_TIMEOUT, or 15 s. */
    uint64_t timeout_us;
} dkc_options;

/* Keys, in columns. Key i is keys[ends[i - 1]] up to keys[ends[i]], exclusive; the first one begins at 0. A key may occur
 * several times; its increments are applied in order. */
typedef struct dkc_batch {
    uint32_t size;
    uint32_t count; /* At least 1. */
    const void *keys;
    const uint32_t *ends;
    /* dkc_increment(): the deltas; NULL adds 1 to each key. dkc_set(): the new counts. Otherwise ignored. */
    const int64_t *deltas;
} dkc_batch;

/* The options of a request; NULL means the defaults. A flag, a TTL or a window that a function does not take is DKC_USAGE. */
typedef struct dkc_request {
    uint32_t size;
    uint32_t flags;
    /* NULL or empty: the default namespace. The name is looked up at its first use. If the namespace is dropped, requests
     * are refused with DKC_CODE_NO_NAMESPACE; after such a result, the name is looked up again. */
    const char *namespace_name;
    /* In a namespace with periods: a Unix time, in seconds, within the period. 0: the current period. */
    uint64_t at;
    /* With DKC_MINIMUM or DKC_MAXIMUM: the bounds of each new count. They replace both bounds of the namespace. */
    int64_t minimum;
    int64_t maximum;
    /* dkc_increment(), dkc_set(), dkc_expire(): the time to live. 0: none. Namespaces with periods refuse a TTL. */
    uint64_t ttl_ms;
    /* dkc_top(): rank keys by their increase in this window, 30 days at most. 0: by their counts. */
    uint64_t last_seconds;
    /* 0: the client's timeout. */
    uint64_t timeout_us;
} dkc_request;

/* The result of a request.
 *
 * A batch is not atomic: each key is applied or refused by itself. If there is a reply for each key, `count` is that of the
 * batch, and `status` is DKC_OK (no key was refused), DKC_PARTIAL, or DKC_REFUSED (all were). A refused key was not applied,
 * and will not be. Otherwise `count` is 0, the columns are NULL, and `status` is about all keys. */
typedef struct dkc_result {
    uint32_t size;
    int32_t status;
    uint64_t tag;
    /* A DKC_CODE_*: why the request, or its first refused key, was refused. With DKC_UNKNOWN: the last error, if any. */
    uint32_t code;
    /* The length of the columns. */
    uint32_t count;
    /* See each function. With DKC_CODE_OUT_OF_BOUNDS, the unchanged count. 0 with any other code but DKC_CODE_OK. */
    const int64_t *counts;
    /* A DKC_CODE_* for each key. Not NULL if `count` is above 0. */
    const uint8_t *codes;
    /* dkc_get(), and dkc_increment() with a TTL: the time until each key expires; 0 for never. NULL: 0 for all. */
    const uint64_t *ttls_ms;
    /* With DKC_SATURATE: what was added to each key. Otherwise NULL. */
    const int64_t *added;
    /* dkc_top(): the keys, as in dkc_batch. Otherwise NULL. */
    const uint8_t *keys;
    const uint32_t *ends;
    /* dkc_top() with a window: each key may have increased by this much more than `counts` says. Otherwise NULL. */
    const uint64_t *errors;
    /* With DKC_LOCAL: how stale the counts may be; UINT64_MAX if the replica cannot tell. */
    uint64_t age_us;
    /* Reads: the Unix time, in seconds, at which the period or the window begins. 0 if there is neither. */
    uint64_t since;
    /* With DKC_CODE_OUT_OF_BOUNDS in a namespace with periods: the Unix time, in seconds, at which the period ends. Or 0. */
    uint64_t resets_at;
    /* dkc_resolve(): a DKC_FATE_*. */
    uint32_t fate;
    /* How many keys were refused, if there is a reply for each key. dkc_resolve(): how many keys of the applied part would
     * have overflowed or left their bounds, or were missing in a deletion; it cannot tell that for a request with a TTL. */
    uint32_t refused;
    /* A message in UTF-8. Never NULL; empty with DKC_OK. */
    const char *text;
    /* With DKC_UNKNOWN: the id for dkc_resolve() or `dkc resolve`, if there is one. Otherwise NULL. Keep it secret. */
    const char *request_id;
    /* With DKC_CODE_OUT_OF_BOUNDS: the bounds of the request or the namespace. INT64_MIN and INT64_MAX mean none. */
    int64_t minimum;
    int64_t maximum;
} dkc_result;

/* The library's version: major * 1000000 + minor * 1000 + patch. */
uint32_t dkc_version(void);

/* A static message for a DKC_CODE_*. Never NULL. */
const char *dkc_code_text(uint32_t code);

/* Creates a client; NULL options mean the defaults. It does not connect: the first request does.
 * Returns DKC_OK, DKC_USAGE or DKC_FAILED. *client is set in each case: after an error, read dkc_error(), and close it. */
int32_t dkc_open(const dkc_options *options, dkc_client **client);

/* Frees a client and closes its descriptors, without waiting. Writes in flight may still be applied. NULL is ignored. */
void dkc_close(dkc_client *client);

/* The details of the last call that returned a status other than DKC_OK: `status`, `code`, `text` and `request_id`.
 * Never NULL. Results of dkc_next() have their own. */
const dkc_result *dkc_error(const dkc_client *client);

/* Adds to the count of a key in the default namespace, waits, and returns the status. Stores the new count, unless `count`
 * is NULL. Signals do not end the wait; the timeout does. Results of other requests are kept for dkc_next(). */
int32_t dkc_add(dkc_client *client, const void *key, size_t key_bytes, int64_t delta, int64_t *count);

/* The functions from here to dkc_create_namespace() submit a request, send it if they can, and never wait. With DKC_OK
 * it is accepted, and will have a result. With any other status nothing was sent, there will be no result, and dkc_error()
 * has the details: DKC_FULL, DKC_USAGE, DKC_FAILED, or DKC_REFUSED with DKC_CODE_TOO_LARGE. */

/* Adds the deltas. `counts` has the new counts. With a TTL, a key gets it only if it has none. */
int32_t dkc_increment(dkc_client *client, const dkc_batch *batch, const dkc_request *request, uint64_t tag);

/* Reads counts, linearizably unless DKC_LOCAL is set. A key that does not exist has DKC_CODE_NO_KEY. */
int32_t dkc_get(dkc_client *client, const dkc_batch *batch, const dkc_request *request, uint64_t tag);

/* Deletes keys. `counts` has the counts before; a key that did not exist has DKC_CODE_NO_KEY. */
int32_t dkc_delete(dkc_client *client, const dkc_batch *batch, const dkc_request *request, uint64_t tag);

/* Sets counts, and replaces or removes their TTL. `counts` has the counts before; a new key has DKC_CODE_NO_KEY. */
int32_t dkc_set(dkc_client *client, const dkc_batch *batch, const dkc_request *request, uint64_t tag);

/* Replaces or removes the TTL of keys. `counts` has their counts; a key that does not exist has DKC_CODE_NO_KEY. */
int32_t dkc_expire(dkc_client *client, const dkc_batch *batch, const dkc_request *request, uint64_t tag);

/* Reads the `k` highest counts, highest first, into `keys`, `ends` and `counts`. */
int32_t dkc_top(dkc_client *client, uint32_t k, const dkc_request *request, uint64_t tag);

/* Finds the `fate` of a request that ended with DKC_UNKNOWN, and fences it: what was not applied yet never will be. Any
 * client of the cluster can do this. Of `request`, only the timeout is used. */
int32_t dkc_resolve(dkc_client *client, const char *request_id, const dkc_request *request, uint64_t tag);

/* Creates the namespace that `request` names, with the bounds of `request`. Its counts reset every `period_seconds`, or
 * never if that is 0; `periods_kept` finished periods can be read. It succeeds if the namespace exists with these settings. */
int32_t dkc_create_namespace(dkc_client *client, uint32_t period_seconds, uint32_t periods_kept,
                             const dkc_request *request, uint64_t tag);

/* Does the client's I/O, and returns the next result. Waits for `timeout_us` at most: 0 never waits, and a negative value
 * waits without a limit. Returns NULL if the time has passed, if a signal handler has run during the wait (also with
 * SA_RESTART), or at once if no request is pending. Requests go on in each case. */
const dkc_result *dkc_next(dkc_client *client, int64_t timeout_us);

/* The number of requests that were accepted and whose results were not taken yet. */
uint32_t dkc_pending(const dkc_client *client);

/* Ends the requests with this tag now, and returns how many were in flight. Each still has its one result, which is ready
 * for dkc_next(): DKC_UNKNOWN with a request id if a write was sent, DKC_UNREACHABLE if nothing can have been applied, or
 * what servers had replied so far. To abandon a request without its id, ignore its result instead: the client then
 * completes it, and servers need not keep its outcome. */
uint32_t dkc_cancel(dkc_client *client, uint64_t tag);

/* A hint for grouping keys into batches: keys with the same number are in the same shard. Such a batch costs servers
 * least, and waits for no other shard. Returns 0 until a request in the namespace has succeeded. Does no I/O. */
uint32_t dkc_shard_of(const dkc_client *client, const char *namespace_name, const void *key, size_t key_bytes);

/* A descriptor for poll, select or epoll, level-triggered or edge-triggered. When it is readable, call
 * dkc_next(client, 0) until that returns NULL; always do so before you wait again. It covers all sockets and timers, also
 * those of requests that another thread submits during the wait. It may be readable without a result.
 * Its value stays the same until dkc_close(), except in a forked child. Do not read or close it.
 * Returns -1 if it cannot be created; see dkc_error(). */
int dkc_fd(dkc_client *client);

#ifdef __cplusplus
}
#endif

#endif
