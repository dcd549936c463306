/* Copies a dkc_result into a JavaScript object. Fields that are 0 and columns that are NULL are left out.
 *
 * A column becomes a typed array. Allocating one would be the largest cost of a small call, so a column with a single
 * row is just that value. Copying a page of many megabytes would block the event loop, so its arrays point into it. */

#include "addon.h"

#include <stdlib.h>
#include <string.h>

#define SAFE_INTEGER_MAX ((INT64_C(1) << 53) - 1)

/* Results with more bytes of keys are not copied. */
enum { COPIED_KEY_BYTES_MAX = 64 << 10 };

/* A result that was taken over. Each array that points into it is an owner, and so is `take_reply` while it runs. */
typedef struct {
    const dkc_result *result;
    int owners;
} kept_result;

typedef struct {
    napi_env env;
    napi_value object;
    kept_result *kept; /* NULL if columns are copied. */
} writer;

static void let_go(napi_env env, void *data, void *hint) {
    (void)env, (void)data;
    kept_result *kept = hint;
    if (--kept->owners > 0) return;
    dkc_free_result(kept->result);
    free(kept);
}

/* An ArrayBuffer with the bytes of a column. NULL after a failure. */
static napi_value buffer_of(writer out, const void *data, size_t bytes) {
    napi_value buffer = NULL;
    void *copy = NULL;
    if (out.kept) {
        /* Whether a failed call runs the finalizer depends on its cause, so a failure may leak, but never frees twice. */
        out.kept->owners++;
        napi_create_external_arraybuffer(out.env, (void *)data, bytes, let_go, out.kept, &buffer);
    } else if (napi_create_arraybuffer(out.env, bytes, &copy, &buffer) == napi_ok && bytes > 0) {
        memcpy(copy, data, bytes);
    }
    return buffer;
}

/* A number if that is exact, and otherwise a bigint. */
static void put_signed(writer out, const char *name, int64_t number) {
    napi_value value = NULL;
    bool is_safe = number >= -SAFE_INTEGER_MAX && number <= SAFE_INTEGER_MAX;
    (is_safe ? napi_create_int64 : napi_create_bigint_int64)(out.env, number, &value);
    napi_set_named_property(out.env, out.object, name, value);
}

static void put_unsigned(writer out, const char *name, uint64_t number) {
    if (number == 0) return;
    if (number <= INT64_MAX) {
        put_signed(out, name, (int64_t)number);
        return;
    }
    napi_value value = NULL;
    napi_create_bigint_uint64(out.env, number, &value);
    napi_set_named_property(out.env, out.object, name, value);
}

static void put_text(writer out, const char *name, const char *text) {
    if (!text || !*text) return;
    napi_value value = NULL;
    napi_create_string_utf8(out.env, text, NAPI_AUTO_LENGTH, &value);
    napi_set_named_property(out.env, out.object, name, value);
}

static void put_bytes(writer out, const char *name, const void *data, size_t bytes) {
    napi_value value = NULL;
    node_api_create_buffer_from_arraybuffer(out.env, buffer_of(out, data, bytes), 0, bytes, &value);
    napi_set_named_property(out.env, out.object, name, value);
}

static void put_array(writer out, const char *name, napi_typedarray_type type, const void *data, size_t count,
                      size_t size) {
    napi_value array = NULL;
    napi_create_typedarray(out.env, type, count, buffer_of(out, data, count * size), 0, &array);
    napi_set_named_property(out.env, out.object, name, array);
}

/* The compiler picks the type of the array and the writer of a single value, so neither can differ from dkc.h. */
#define ARRAY_TYPE(column)                                                                                  \
    _Generic(*(column), uint8_t: napi_uint8_array, int32_t: napi_int32_array, uint32_t: napi_uint32_array, \
             int64_t: napi_bigint64_array, uint64_t: napi_biguint64_array)
#define PUT_VALUE(column) _Generic(*(column), int32_t: put_signed, int64_t: put_signed, default: put_unsigned)
#define COLUMN(name, field)                                                                                     \
    do {                                                                                                        \
        if (result->field && count == 1) PUT_VALUE(result->field)(out, name, *result->field);                   \
        if (result->field && count > 1)                                                                         \
            put_array(out, name, ARRAY_TYPE(result->field), result->field, count, sizeof *result->field);       \
    } while (0)

static void put_columns(writer out, const dkc_result *result, size_t count) {
    COLUMN("counts", counts);
    COLUMN("codes", codes);
    COLUMN("ttlsMs", ttls_ms);
    COLUMN("added", added);
    COLUMN("ends", ends);
    COLUMN("errors", errors);
    COLUMN("starts", starts);
    COLUMN("periodSeconds", period_seconds);
    COLUMN("periodsKept", periods_kept);
    COLUMN("minimums", minimums);
    COLUMN("maximums", maximums);
    COLUMN("units", units);
    COLUMN("zoneEnds", zone_ends);
    COLUMN("utcOffsets", utc_offsets);
    COLUMN("duplicates", duplicates);
    COLUMN("waitsMs", waits_ms);
    COLUMN("held", held);
    COLUMN("states", states);
    COLUMN("closedThrough", closed_through);
    COLUMN("reopened", reopened);
    COLUMN("idTtlSeconds", id_ttl_seconds);
    COLUMN("ranks", ranks);
    COLUMN("limits", limits);
    COLUMN("keyIndexes", key_indexes);
    COLUMN("roles", roles);
    COLUMN("oneShard", one_shard);
    COLUMN("deadlines", deadlines);
    if (result->keys) put_bytes(out, "keys", result->keys, result->ends[count - 1]);
    if (result->zones) put_bytes(out, "zones", result->zones, result->zone_ends[count - 1]);
    if (result->handles) put_bytes(out, "handles", result->handles, count * DKC_HANDLE_BYTES);
}

static napi_value write_reply(writer out, const dkc_result *result) {
    napi_create_object(out.env, &out.object);
    put_unsigned(out, "tag", result->tag);
    put_unsigned(out, "count", result->count);
    if (result->count > 0) put_columns(out, result, result->count);
    put_unsigned(out, "fate", result->fate);
    put_unsigned(out, "refused", result->refused);
    put_unsigned(out, "rank", result->rank);
    put_unsigned(out, "since", result->since);
    put_text(out, "cursor", result->cursor);
    if (result->status == DKC_OK) return out.object;

    put_signed(out, "status", result->status);
    put_unsigned(out, "code", result->code);
    put_text(out, "text", result->text);
    put_text(out, "requestId", result->request_id);
    put_signed(out, "minimum", result->minimum);
    put_signed(out, "maximum", result->maximum);
    put_unsigned(out, "resetsAt", result->resets_at);
    return out.object;
}

napi_value reply_of(napi_env env, const dkc_result *result) {
    return write_reply((writer){.env = env}, result);
}

napi_value take_reply(napi_env env, dkc_client *client, const dkc_result *result) {
    bool is_large = result->keys && result->count > 0 && result->ends[result->count - 1] > COPIED_KEY_BYTES_MAX;
    kept_result *kept = is_large ? malloc(sizeof *kept) : NULL;
    if (!kept) return reply_of(env, result);
    *kept = (kept_result){.result = dkc_keep_result(client), .owners = 1};
    napi_value reply = write_reply((writer){.env = env, .kept = kept}, kept->result);
    let_go(env, NULL, kept);
    return reply;
}

napi_value failure_of(napi_env env, int32_t status, uint32_t code, const char *text) {
    return reply_of(env, &(dkc_result){.status = status, .code = code, .text = text});
}
