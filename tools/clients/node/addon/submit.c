/* Turns JavaScript values into the structs of a request, and submits it.
 *
 * All kinds of requests take the same positional arguments, because those are much cheaper to read than properties.
 * An argument that a request does not need is `undefined`. */

#include "addon.h"

#include <stdlib.h>
#include <string.h>

enum {
    HANDLE, TAG, FLAGS, NAMESPACE, AT, MINIMUM, MAXIMUM, TTL_MS, LAST_SECONDS, TIMEOUT_US, ID_TTL_SECONDS,
    KEYS, AMOUNTS, IDS, ALSO, ALSO_PER_CALL, TEXT, NUMBERS, ARGUMENTS
};

enum { NUMBERS_MAX = 4, UTF8_CHARACTER_BYTES_MAX = 4 };

/* Memory for the arguments of one request, which libdkc copies. Each thread has its own. It is larger than any request
 * that libdkc accepts, and no input can make it grow. */
typedef struct {
    char bytes[2 * DKC_BATCH_BYTES_MAX];
    uint32_t key_ends[DKC_BATCH_KEYS_MAX], id_ends[DKC_BATCH_KEYS_MAX], also_ends[DKC_BATCH_KEYS_MAX];
    uint32_t also_per_call[DKC_BATCH_KEYS_MAX];
    int64_t amounts[DKC_BATCH_KEYS_MAX];
} scratch;

/* A failure is remembered, and checked once after all arguments were read. */
typedef struct {
    napi_env env;
    scratch *memory;
    size_t bytes_used;
    bool is_invalid, is_too_large;
} reader;

typedef struct {
    dkc_request request;
    dkc_batch batch;
    dkc_event_ids ids;
    dkc_also also;
    const char *text;
    int64_t numbers[NUMBERS_MAX];
} arguments;

static bool check(reader *in, napi_status status) {
    in->is_invalid |= status != napi_ok;
    return status == napi_ok;
}

static napi_valuetype type_of(reader *in, napi_value value) {
    napi_valuetype type = napi_undefined;
    check(in, napi_typeof(in->env, value, &type));
    return type;
}

static int64_t read_integer(reader *in, napi_value value) {
    int64_t number = 0;
    if (napi_get_value_int64(in->env, value, &number) == napi_ok) return number;
    bool is_lossless = false;
    check(in, napi_get_value_bigint_int64(in->env, value, &number, &is_lossless));
    in->is_invalid |= !is_lossless;
    return number;
}

/* The length of an array that may have up to `limit` elements. 0 for `undefined`, and after a failure. */
static uint32_t read_length(reader *in, napi_value array, uint32_t limit) {
    uint32_t length = 0;
    if (type_of(in, array) != napi_undefined) check(in, napi_get_array_length(in->env, array, &length));
    in->is_too_large |= length > limit;
    return length > limit ? 0 : length;
}

static napi_value element(reader *in, napi_value array, uint32_t index) {
    napi_value value = NULL;
    check(in, napi_get_element(in->env, array, index, &value));
    return value;
}

/* Appends a string or a Uint8Array to the bytes, and puts a NUL behind it. The next one overwrites that NUL. */
static void append(reader *in, napi_value value) {
    char *end = in->memory->bytes + in->bytes_used;
    size_t room = sizeof in->memory->bytes - in->bytes_used, bytes = 0;
    void *data = NULL;
    if (napi_get_value_string_utf8(in->env, value, end, room, &bytes) != napi_ok) {
        check(in, napi_get_buffer_info(in->env, value, &data, &bytes));
    }
    /* A string that does not fit is cut before a whole character. The margin also leaves room for the NUL. */
    if (bytes + UTF8_CHARACTER_BYTES_MAX >= room) {
        in->is_too_large = true;
        return;
    }
    if (data) memcpy(end, data, bytes);
    end[bytes] = '\0';
    in->bytes_used += bytes;
}

static const char *read_text(reader *in, napi_value value) {
    if (type_of(in, value) == napi_undefined) return NULL;
    const char *text = in->memory->bytes + in->bytes_used;
    append(in, value);
    if (!in->is_too_large) in->bytes_used++;
    return text;
}

/* Packs an array of keys or ids, and returns its length. */
static uint32_t read_packed(reader *in, napi_value array, const void **first, uint32_t *ends) {
    size_t start = in->bytes_used;
    uint32_t count = read_length(in, array, DKC_BATCH_KEYS_MAX);
    *first = in->memory->bytes + start;
    for (uint32_t index = 0; index < count && !in->is_too_large; index++) {
        append(in, element(in, array, index));
        ends[index] = (uint32_t)(in->bytes_used - start);
    }
    return count;
}

/* Reads an array of up to `limit` integers, and returns its length. */
static uint32_t read_integers(reader *in, napi_value array, int64_t *numbers, uint32_t limit) {
    uint32_t count = read_length(in, array, limit);
    for (uint32_t index = 0; index < count; index++) numbers[index] = read_integer(in, element(in, array, index));
    return count;
}

/* Whether an optional column is present. libdkc then reads a value for each key, so the lengths must match. */
static bool has_column(reader *in, const arguments *out, uint32_t length) {
    in->is_invalid |= length != 0 && length != out->batch.count;
    return length != 0;
}

static void read_arguments(reader *in, const napi_value *values, arguments *out) {
    scratch *memory = in->memory;
    out->request = (dkc_request){
        .size = sizeof out->request,
        .flags = (uint32_t)read_integer(in, values[FLAGS]),
        .namespace_name = read_text(in, values[NAMESPACE]),
        .at = (uint64_t)read_integer(in, values[AT]),
        .minimum = read_integer(in, values[MINIMUM]),
        .maximum = read_integer(in, values[MAXIMUM]),
        .ttl_ms = (uint64_t)read_integer(in, values[TTL_MS]),
        .last_seconds = (uint64_t)read_integer(in, values[LAST_SECONDS]),
        .timeout_us = (uint64_t)read_integer(in, values[TIMEOUT_US]),
    };
    out->text = read_text(in, values[TEXT]);
    read_integers(in, values[NUMBERS], out->numbers, NUMBERS_MAX);

    out->batch = (dkc_batch){.size = sizeof out->batch, .ends = memory->key_ends};
    out->batch.count = read_packed(in, values[KEYS], &out->batch.keys, memory->key_ends);
    if (has_column(in, out, read_integers(in, values[AMOUNTS], memory->amounts, DKC_BATCH_KEYS_MAX))) {
        out->batch.deltas = memory->amounts;
    }

    /* The id TTL is that of the request's ids if it has any, and otherwise a setting of the namespace. */
    uint32_t id_ttl_seconds = (uint32_t)read_integer(in, values[ID_TTL_SECONDS]);
    out->ids = (dkc_event_ids){.size = sizeof out->ids, .ttl_seconds = id_ttl_seconds};
    if (has_column(in, out, read_packed(in, values[IDS], &out->ids.ids, memory->id_ends))) {
        out->ids.ends = memory->id_ends;
    } else {
        out->request.id_ttl_seconds = id_ttl_seconds;
    }

    uint32_t calls = read_length(in, values[ALSO_PER_CALL], DKC_BATCH_KEYS_MAX);
    if (!has_column(in, out, calls)) return;
    for (uint32_t call = 0; call < calls; call++) {
        memory->also_per_call[call] = (uint32_t)read_integer(in, element(in, values[ALSO_PER_CALL], call));
    }
    out->also = (dkc_also){.size = sizeof out->also, .ends = memory->also_ends, .per_call = memory->also_per_call};
    out->also.count = read_packed(in, values[ALSO], &out->also.keys, memory->also_ends);
    out->request.also = &out->also;
}

/* Each function of libdkc that submits, with its arguments between the client and the request. */
#define BATCH &with->batch,
#define EVENTS &with->batch, &with->ids,
#define KEY with->batch.keys, with->batch.count > 0 ? with->batch.ends[0] : 0,
#define STRING with->text,
#define I64(index) with->numbers[index],
#define U64(index) (uint64_t)with->numbers[index],
#define U32(index) (uint32_t)with->numbers[index],
#define BUCKET &(dkc_bucket){sizeof(dkc_bucket), U32(0) U64(1) U64(2) U64(3)},
#define REQUESTS(X)                                    \
    X(increment, BATCH)                                \
    X(increment_once, EVENTS)                          \
    X(reserve, EVENTS)                                 \
    X(settle, EVENTS)                                  \
    X(release, EVENTS)                                 \
    X(correct, EVENTS)                                 \
    X(lookup, EVENTS)                                  \
    X(holds, KEY)                                      \
    X(release_handle, KEY STRING)                      \
    X(erase, KEY)                                      \
    X(usage_page, KEY I64(0) STRING)                   \
    X(throttle, BATCH BUCKET)                          \
    X(get, BATCH)                                      \
    X(delete, BATCH)                                   \
    X(set, BATCH)                                      \
    X(expire, BATCH)                                   \
    X(top, U32(0))                                     \
    X(top_of_periods, U32(0) U32(1))                   \
    X(range, U64(0) U32(1))                            \
    X(series, KEY U32(0))                              \
    X(rank, KEY)                                       \
    X(ranks, BATCH)                                    \
    X(around, KEY U32(0))                              \
    X(count_keys, )                                    \
    X(list, KEY STRING)                                \
    X(resolve, STRING)                                 \
    X(create_namespace, U32(0) U32(1))                 \
    X(create_calendar_namespace, U32(0) STRING U32(1)) \
    X(list_namespaces, )                               \
    X(set_namespace, I64(0))                           \
    X(close_periods, )                                 \
    X(force_close_periods, )                           \
    X(reopen_period, )                                 \
    X(reopen_all_periods, )                            \
    X(clear_namespace, )                               \
    X(drop_namespace, )

#define DEFINE(name, middle)                                                                \
    static int32_t submit_##name(dkc_client *client, const arguments *with, uint64_t tag) { \
        return dkc_##name(client, middle &with->request, tag);                              \
    }
REQUESTS(DEFINE)

typedef int32_t submitter(dkc_client *client, const arguments *with, uint64_t tag);

/* Returns `undefined` if the request was accepted, and otherwise a reply that says why not. */
static napi_value submit(napi_env env, napi_callback_info info) {
    napi_value values[ARGUMENTS] = {0};
    void *function = NULL, *memory = NULL;
    napi_get_cb_info(env, info, &(size_t){ARGUMENTS}, values, NULL, &function);
    napi_get_instance_data(env, &memory);
    if (!function || !memory) return failure_of(env, DKC_FAILED, 0, "the addon is not initialized");

    reader in = {.env = env, .memory = memory};
    arguments with = {0};
    uint64_t tag = (uint64_t)read_integer(&in, values[TAG]);
    read_arguments(&in, values, &with);
    if (in.is_too_large) {
        const char *text = "a key, an id, a name or a list of linked keys is far too long";
        return failure_of(env, DKC_REFUSED, DKC_CODE_TOO_LARGE, text);
    }
    if (in.is_invalid) return failure_of(env, DKC_FAILED, 0, "the addon cannot read the arguments; report this");

    handle *self = open_handle(env, values[HANDLE]);
    if (!self) return failure_of(env, DKC_FAILED, 0, "the client is closed");
    int32_t status = ((submitter *)function)(self->client, &with, tag);
    update_busy(self);
    return status == DKC_OK ? NULL : reply_of(env, dkc_error(self->client));
}

static void free_scratch(napi_env env, void *memory, void *hint) {
    (void)env, (void)hint;
    free(memory);
}

bool export_requests(napi_env env, napi_value exports) {
    scratch *memory = malloc(sizeof *memory);
    if (!memory || napi_set_instance_data(env, memory, free_scratch, NULL) != napi_ok) {
        free(memory);
        return false;
    }
#define DESCRIBE(name, middle) {.utf8name = #name, .method = submit, .data = (void *)submit_##name},
    const napi_property_descriptor functions[] = {REQUESTS(DESCRIBE)};
    return napi_define_properties(env, exports, sizeof functions / sizeof *functions, functions) == napi_ok;
}
