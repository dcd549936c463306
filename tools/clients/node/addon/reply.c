/* Copies a dkc_result into a JavaScript object. Fields that are 0 and columns that are NULL are left out.
 *
 * A column becomes a typed array, which takes one memcpy however long it is. Allocating one would be the largest cost
 * of a small call, so a column with a single row is just that value. */

#include "addon.h"

#include <string.h>

#define SAFE_INTEGER_MAX ((INT64_C(1) << 53) - 1)

typedef struct {
    napi_env env;
    napi_value object;
} writer;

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
    napi_create_buffer_copy(out.env, bytes, data, NULL, &value);
    napi_set_named_property(out.env, out.object, name, value);
}

static void put_array(writer out, const char *name, napi_typedarray_type type, const void *data, size_t count,
                      size_t size) {
    napi_value buffer = NULL, array = NULL;
    void *copy = NULL;
    if (napi_create_arraybuffer(out.env, count * size, &copy, &buffer) != napi_ok) return;
    memcpy(copy, data, count * size);
    napi_create_typedarray(out.env, type, count, buffer, 0, &array);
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

napi_value reply_of(napi_env env, const dkc_result *result) {
    writer out = {.env = env};
    napi_create_object(env, &out.object);
    put_unsigned(out, "tag", result->tag);
    put_unsigned(out, "count", result->count);
    if (result->count > 0) put_columns(out, result, result->count);
    put_unsigned(out, "fate", result->fate);
    put_unsigned(out, "refused", result->refused);
    put_unsigned(out, "rank", result->rank);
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

napi_value failure_of(napi_env env, int32_t status, uint32_t code, const char *text) {
    return reply_of(env, &(dkc_result){.status = status, .code = code, .text = text});
}
