/* Metered namespaces. requests.txt has the rules for single calls. */

#include "harness.h"

#include <stddef.h>
#include <stdio.h>
#include <string.h>
#include <time.h>

#define BATCH(text, deltas, ...) (&(dkc_batch){sizeof(dkc_batch), LENGTH(__VA_ARGS__), text, ENDS(__VA_ARGS__), deltas})
#define ALSO(text, per_call, ...) (&(dkc_also){sizeof(dkc_also), LENGTH(__VA_ARGS__), text, ENDS(__VA_ARGS__), per_call})
#define ENDS(...) ((uint32_t[]){__VA_ARGS__})
#define LENGTH(...) (sizeof ENDS(__VA_ARGS__) / sizeof(uint32_t))
#define NOW(...) REQUEST(.namespace_name = test_name(), .at = now, __VA_ARGS__)

enum { HOUR_MS = 3600000, OUT = DKC_CODE_OUT_OF_BOUNDS };

static dkc_client *client;
static uint64_t now;

/* The limits are 100 for `a`, 10 for `a/x`, and 50 for other groups. */
static void create(void) {
    const dkc_request *request = REQUEST(.namespace_name = test_name(), .flags = DKC_METERED | DKC_MAXIMUM, .maximum = 50);
    CALL(DKC_OK, dkc_create_calendar_namespace(client, DKC_MONTH, NULL, 1, request, 0));
    char limits[64];
    snprintf(limits, sizeof limits, "%s:limits", test_name());
    CALL(DKC_OK, dkc_set(client, BATCH("a" "a/x", NUMBERS(100, 10), 1, 4), REQUEST(.namespace_name = limits), 0));
    now = (uint64_t)time(NULL);
}

static void the_list_of_namespaces_has_their_roles(void) {
    CALL(DKC_OK, dkc_create_namespace(client, 3600, 0, REQUEST(.namespace_name = test_name(), .flags = DKC_METERED), 0));
    CALL(DKC_REFUSED, dkc_create_namespace(client, 3600, 0, REQUEST(.namespace_name = test_name(), .flags = DKC_EXIST_OK), 0));

    const char *const suffixes[] = {[DKC_ROLE_METERED] = "", [DKC_ROLE_LIMITS] = ":limits", [DKC_ROLE_TOPUPS] = ":topups"};
    const dkc_result *result = CALL(DKC_OK, dkc_list_namespaces(client, NULL, 0));
    int found = 0;
    for (uint32_t row = 0, start = 0; row < result->count; start = result->ends[row++]) {
        if (result->roles[row] == DKC_ROLE_NONE) continue;
        char name[64];
        const size_t bytes = (size_t)snprintf(name, sizeof name, "%s%s", test_name(), suffixes[result->roles[row]]);
        found += result->ends[row] - start == bytes && memcmp(result->keys + start, name, bytes) == 0;
    }
    CHECK(found == 3);
}

static void each_call_of_a_batch_names_its_key_without_room(void) {
    create();
    /* The calls are a with a/y and a/x, b alone, and a with a/y. */
    const dkc_batch *batch = BATCH("aba", NUMBERS(11, 51, 7), 1, 2, 3);
    const dkc_also *also = ALSO("a/y" "a/x" "a/y", ENDS(2, 0, 1), 3, 6, 9);
    const dkc_result *result = CALL(DKC_PARTIAL, dkc_reserve(client, batch, IDS("123", 1, 2, 3), NOW(.also = also, .ttl_ms = HOUR_MS), 0));
    CHECK(result->count == 3 && result->refused == 2 && HAS(result->codes, uint8_t, OUT, OUT, 0) && result->maximum == 10);
    CHECK(HAS(result->key_indexes, uint8_t, 2, 0, 0) && HAS(result->limits, int64_t, 10, 50, INT64_MAX));
    CHECK(HAS(result->held, int64_t, 0, 0, 7) && strstr(result->text, "linked key 2 has no room") != NULL);

    result = CALL(DKC_PARTIAL, dkc_increment_once(client, batch, IDS("123", 1, 2, 3), NOW(.also = also), 0));
    CHECK(HAS(result->counts, int64_t, 0, 0, 7) && HAS(result->duplicates, uint8_t, 0, 0, 0));
    CHECK(HAS(result->key_indexes, uint8_t, 2, 0, 0) && HAS(result->limits, int64_t, 10, 50, INT64_MAX));
    result = CALL(DKC_OK, dkc_settle(client, batch, IDS("456", 1, 2, 3), NOW(.also = also), 0));
    CHECK(result->count == 3 && HAS(result->counts, int64_t, 18, 51, 25));
    result = CALL(DKC_OK, dkc_release(client, batch, IDS("456", 1, 2, 3), NOW(.also = also), 0));
    CHECK(result->count == 3 && result->codes[2] == DKC_CODE_NO_KEY);

    result = CALL(DKC_PARTIAL, dkc_increment(client, BATCH("cab", NUMBERS(1, 76, 1), 1, 2, 3), NOW(.flags = 0), 0));
    CHECK(result->limits[1] == 100 && result->limits[2] == 50 && result->maximum == 100 && result->key_indexes == NULL);
    result = CALL(DKC_OK, dkc_lookup(client, BATCH("a" "a/x" "a/y", NULL, 1, 4, 7), NULL, NOW(.flags = 0), 0));
    CHECK(HAS(result->counts, int64_t, 25, 11, 25) && HAS(result->limits, int64_t, 100, 10, INT64_MAX));
}

static void a_call_that_omits_a_key_is_refused_with_its_code_and_advice(void) {
    create();
    const dkc_batch *batch = BATCH("b" "a/x", NUMBERS(1, 1), 1, 4);
    const dkc_result *result = CALL(DKC_PARTIAL, dkc_increment(client, batch, NOW(.flags = 0), 0));
    CHECK(HAS(result->codes, uint8_t, 0, DKC_CODE_OMITS_GROUP) && strstr(result->text, "link both keys") != NULL);
    result = CALL(DKC_PARTIAL, dkc_increment(client, batch, NOW(.flags = DKC_SATURATE), 0));
    CHECK(result->code == DKC_CODE_OMITS_GROUP && HAS(result->added, int64_t, 1, 0));
    CHECK(CALL(DKC_PARTIAL, dkc_set(client, batch, NOW(.flags = 0), 0))->code == DKC_CODE_OMITS_GROUP);

    dkc_hold hold = {sizeof hold, 0, test_name(), now, ALSO("a/x", NULL, 3), "a", 1, "1", 1};
    CALL(DKC_OK, dkc_reserve_hold(client, &hold, 9, REQUEST(.ttl_ms = HOUR_MS), 0));
    hold.also = NULL;
    result = CALL(DKC_REFUSED, dkc_settle_hold(client, &hold, 3, NULL, 0));
    CHECK(result->code == DKC_CODE_OMITS_HELD_KEY && strstr(result->text, "repeat all keys") != NULL);
    CHECK(CALL(DKC_REFUSED, dkc_release_hold(client, &hold, NULL, 0))->code == DKC_CODE_OMITS_HELD_KEY);
}

static void a_hold_is_settled_or_released_by_its_struct_or_its_handle(void) {
    create();
    const dkc_request *hour = REQUEST(.ttl_ms = HOUR_MS);
    dkc_hold hold = {sizeof hold, 0, test_name(), now, ALSO("a/x", NULL, 3), "a", 1, "1", 1};
    CHECK(CALL(DKC_OK, dkc_reserve_hold(client, &hold, 9, hour, 0))->states[0] == DKC_STATE_HELD);
    CHECK(CALL(DKC_OK, dkc_release_hold(client, &hold, NULL, 0))->codes[0] == DKC_CODE_OK);
    CHECK(CALL(DKC_OK, dkc_reserve_hold(client, &hold, 8, hour, 0))->held[0] == 8);
    CHECK(CALL(DKC_OK, dkc_settle_hold(client, &hold, 3, NULL, 0))->counts[0] == 3);
    CHECK(CALL(DKC_OK, dkc_reserve_hold(client, &hold, 8, hour, 0))->states[0] == DKC_STATE_COUNTED);

    hold.id = "2";
    CALL(DKC_OK, dkc_reserve_hold(client, &hold, 2, hour, 0));
    hold.id = "3";
    CALL(DKC_OK, dkc_reserve_hold(client, &hold, 5, hour, 0));
    const dkc_result *result = CALL(DKC_OK, dkc_holds(client, "a/x", 3, NOW(.flags = 0), 0));
    CHECK(result->count == 2 && result->counts[0] + result->counts[1] == 7 && result->deadlines[1] >= now + 3599);
    const int64_t kept = result->counts[0];
    char handle[DKC_HANDLE_BYTES];
    memcpy(handle, result->handles + DKC_HANDLE_BYTES, sizeof handle);
    CHECK(CALL(DKC_OK, dkc_release_handle(client, "a/x", 3, handle, NOW(.flags = 0), 0))->codes[0] == DKC_CODE_OK);
    CHECK(CALL(DKC_OK, dkc_release_handle(client, "a/x", 3, handle, NOW(.flags = 0), 0))->codes[0] == DKC_CODE_NO_KEY);
    result = CALL(DKC_OK, dkc_lookup(client, BATCH("a" "a/x", NULL, 1, 4), NULL, NOW(.flags = 0), 0));
    CHECK(HAS(result->counts, int64_t, 3, 3) && HAS(result->held, int64_t, kept, kept));

    /* Two counts and two limits. */
    CHECK(CALL(DKC_OK, dkc_erase(client, "a", 1, REQUEST(.namespace_name = test_name()), 0))->counts[0] == 4);
    CHECK(CALL(DKC_OK, dkc_holds(client, "a", 1, NOW(.flags = 0), 0))->count == 0);
}

static void invalid_metering_arguments_change_nothing(void) {
    create();
    const dkc_batch *one = BATCH("a", NUMBERS(1), 1), *two = BATCH("aa", NUMBERS(1, 1), 1, 2);
    const dkc_event_ids *ids = IDS("12", 1, 2);
    const dkc_also *invalid[] = {
        ALSO("a/x", NULL, 3),           ALSO("a/x", ENDS(1, 1), 3),    ALSO("a/x", ENDS(0, 0), 3),
        ALSO("a/x", ENDS(UINT32_MAX, 2), 3), ALSO(NULL, ENDS(0, 1), 3), ALSO("b/x", ENDS(0, 1), 3),
        ALSO("a/xa/y", ENDS(1, 1), 6, 3), &(dkc_also){.size = 4},
    };
    for (size_t i = 0; i < sizeof invalid / sizeof *invalid; i++) {
        CALL(DKC_USAGE, dkc_increment_once(client, two, ids, NOW(.also = invalid[i]), 0));
    }
    CALL(DKC_USAGE, dkc_increment(client, one, NOW(.also = ALSO("a/x", NULL, 3)), 0));
    CALL(DKC_USAGE, dkc_increment(client, one, NOW(.flags = DKC_GROUPS), 0));
    CALL(DKC_USAGE, dkc_correct(client, two, ids, NOW(.flags = 0), 0));
    CALL(DKC_USAGE, dkc_correct(client, BATCH("a", NULL, 1), ids, NOW(.flags = 0), 0));
    CALL(DKC_USAGE, dkc_erase(client, "a", 1, NOW(.flags = 0), 0));
    CALL(DKC_REFUSED, dkc_erase(client, NULL, 0, REQUEST(.namespace_name = test_name()), 0));
    CALL(DKC_USAGE, dkc_usage(client, NULL, 0, -2, NOW(.flags = 0), 0));
    CALL(DKC_USAGE, dkc_release_handle(client, "a", 1, NULL, NOW(.flags = 0), 0));
    CALL(DKC_USAGE, dkc_release_handle(client, "a", 1, "3fa91c07be5", NOW(.flags = 0), 0));

    dkc_hold hold = {sizeof hold, 0, test_name(), now, NULL, "a", 1, "1", 1};
    CALL(DKC_USAGE, dkc_settle_hold(client, &hold, 1, NOW(.flags = 0), 0));
    CALL(DKC_REFUSED, dkc_settle_hold(client, NULL, 1, NULL, 0));
    hold.id_bytes = SIZE_MAX;
    CALL(DKC_REFUSED, dkc_settle_hold(client, &hold, 1, NULL, 0));

    const dkc_result *result = CALL(DKC_OK, dkc_usage(client, NULL, 0, -1, NOW(.flags = 0), 0));
    CHECK(result->count == 2 && HAS(result->counts, int64_t, 0, 0) && HAS(result->limits, int64_t, 100, 10));
}

/* Its request ends before `also`, so the bytes there mean nothing. */
static void a_program_with_the_previous_header_obeys_limits(void) {
    create();
    dkc_request request = *NOW(.also = (const dkc_also *)1);
    request.size = offsetof(dkc_request, id_ttl_seconds);
    const dkc_result *result = CALL(DKC_REFUSED, dkc_increment_once(client, BATCH("a", NUMBERS(101), 1), IDS("1", 1), &request, 0));
    CHECK(result->code == OUT && result->maximum == 100);
}

void test_metering(void) {
    client = open_client();
    RUN(the_list_of_namespaces_has_their_roles);
    RUN(each_call_of_a_batch_names_its_key_without_room);
    RUN(a_call_that_omits_a_key_is_refused_with_its_code_and_advice);
    RUN(a_hold_is_settled_or_released_by_its_struct_or_its_handle);
    RUN(invalid_metering_arguments_change_nothing);
    RUN(a_program_with_the_previous_header_obeys_limits);
    dkc_close(client);
}
