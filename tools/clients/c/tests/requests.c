/* Each kind of request, its results, and invalid arguments. */

#include "harness.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { HOUR_MS = 3600000, OUT = DKC_CODE_OUT_OF_BOUNDS, NO_KEY = DKC_CODE_NO_KEY };

static dkc_client *client;

static void batches_count_in_order_and_are_read_and_deleted(void) {
    const dkc_result *result = CALL(DKC_OK, dkc_increment(client, keys("aba", NUMBERS(5, -2, 1)), NULL, 7));
    CHECK(result->tag == 7 && result->count == 3 && HAS(result->counts, int64_t, 5, -2, 6));
    CHECK(HAS(result->codes, uint8_t, 0, 0, 0) && result->keys == NULL && result->request_id == NULL);
    CHECK(CALL(DKC_OK, dkc_increment(client, keys("b", NULL), REQUEST(.flags = DKC_NO_COUNTS), 0))->counts == NULL);
    result = CALL(DKC_OK, dkc_get(client, keys("bca", NULL), NULL, 0));
    CHECK(HAS(result->counts, int64_t, -1, 0, 6) && HAS(result->codes, uint8_t, 0, NO_KEY, 0));
    CHECK(CALL(DKC_OK, dkc_get(client, keys("a", NULL), REQUEST(.flags = DKC_LOCAL), 0))->count == 1);
    result = CALL(DKC_OK, dkc_delete(client, keys("ac", NULL), NULL, 0));
    CHECK(HAS(result->counts, int64_t, 6, 0) && HAS(result->codes, uint8_t, 0, NO_KEY) && count_of(client, "a") == 0);
    CHECK(dkc_pending(client) == 0 && dkc_next(client, -1) == NULL);
}

static void each_key_of_a_batch_is_refused_by_itself(void) {
    const dkc_request *limit = REQUEST(.flags = DKC_MAXIMUM, .maximum = 10);
    const dkc_result *result = CALL(DKC_PARTIAL, dkc_increment(client, keys("aab", NUMBERS(8, 8, 1)), limit, 0));
    CHECK(HAS(result->counts, int64_t, 8, 8, 1) && HAS(result->codes, uint8_t, 0, OUT, 0) && result->refused == 1);
    CHECK(result->code == OUT && result->minimum == INT64_MIN && result->maximum == 10);
    result = CALL(DKC_REFUSED, dkc_increment(client, keys("a", NUMBERS(3)), limit, 0));
    CHECK(result->counts[0] == 8 && strcmp(result->text, "the count is 8, and may not go above 10") == 0);
    const dkc_request *window = REQUEST(.flags = DKC_MAXIMUM, .maximum = 10, .ttl_ms = 60000);
    result = CALL(DKC_REFUSED, dkc_increment(client, keys("a", NUMBERS(3)), window, 0));
    CHECK(result->ttls_ms[0] == 0 && strstr(result->text, "may not go above 10; the key has no TTL") != NULL);
    CALL(DKC_OK, dkc_expire(client, keys("a", NULL), REQUEST(.ttl_ms = 3600000), 0));
    result = CALL(DKC_REFUSED, dkc_increment(client, keys("a", NUMBERS(3)), window, 0));
    CHECK(result->ttls_ms[0] > 60000 && strcmp(result->text, "the count is 8, and may not go above 10") == 0);

    const dkc_request *cap = REQUEST(.flags = DKC_MINIMUM | DKC_MAXIMUM | DKC_SATURATE, .maximum = 10);
    result = CALL(DKC_OK, dkc_increment(client, keys("abc", NUMBERS(5, -5, 5)), cap, 0));
    CHECK(HAS(result->counts, int64_t, 10, 0, 5) && HAS(result->added, int64_t, 2, -1, 5));

    const dkc_batch *key = keys("a", NULL);
    CHECK(dkc_add(client, key->keys, key->ends[0], INT64_MAX, NULL) == DKC_REFUSED);
    CHECK(dkc_error(client)->code == DKC_CODE_OVERFLOW && strstr(dkc_code_text(DKC_CODE_OVERFLOW), "64-bit") != NULL);
    CHECK(dkc_code_text(63)[0] != 0 && dkc_code_text(UINT32_MAX)[0] != 0);
}

static void keys_get_a_ttl_and_lose_it(void) {
    const dkc_request *limit = REQUEST(.flags = DKC_MAXIMUM, .maximum = 2, .ttl_ms = HOUR_MS);
    const dkc_result *result = CALL(DKC_PARTIAL, dkc_increment(client, keys("aaab", NUMBERS(1, 1, 1, 3)), limit, 0));
    CHECK(HAS(result->counts, int64_t, 1, 2, 2, 0) && HAS(result->codes, uint8_t, 0, 0, OUT, OUT));
    CHECK(HAS(result->ttls_ms, uint64_t, HOUR_MS, HOUR_MS, HOUR_MS, 0) && result->maximum == 2);

    result = CALL(DKC_OK, dkc_set(client, keys("ab", NUMBERS(7, 9)), NULL, 0));
    CHECK(HAS(result->counts, int64_t, 2, 0) && HAS(result->codes, uint8_t, 0, NO_KEY));
    result = CALL(DKC_OK, dkc_expire(client, keys("bc", NULL), REQUEST(.ttl_ms = HOUR_MS), 0));
    CHECK(HAS(result->counts, int64_t, 9, 0) && HAS(result->codes, uint8_t, 0, NO_KEY));
    result = CALL(DKC_OK, dkc_get(client, keys("ab", NULL), NULL, 0));
    CHECK(HAS(result->counts, int64_t, 7, 9) && result->ttls_ms[0] == 0);
    /* The replica that replies may be behind the clock of the leader. */
    CHECK(result->ttls_ms[1] > 0 && result->ttls_ms[1] <= HOUR_MS + 60000);
}

static void a_namespace_has_its_own_counts_bounds_and_top(void) {
    const dkc_request *in = REQUEST(.namespace_name = test_name());
    CHECK(CALL(DKC_REFUSED, dkc_increment(client, keys("a", NULL), in, 0))->code == DKC_CODE_NO_NAMESPACE);
    const dkc_request *settings = REQUEST(.namespace_name = test_name(), .flags = DKC_MAXIMUM, .maximum = 9);
    CALL(DKC_OK, dkc_create_namespace(client, 0, 0, settings, 0));
    CALL(DKC_OK, dkc_create_namespace(client, 0, 0, settings, 0));
    CALL(DKC_REFUSED, dkc_create_namespace(client, 0, 0, in, 0));

    const dkc_result *result = CALL(DKC_PARTIAL, dkc_increment(client, keys("abcd", NUMBERS(1, 3, 2, 10)), in, 0));
    CHECK(result->codes[3] == OUT && result->maximum == 9 && count_of(client, "a") == 0);
    CHECK(CALL(DKC_REFUSED, dkc_set(client, keys("a", NUMBERS(10)), in, 0))->counts[0] == 1);
    result = CALL(DKC_OK, dkc_top(client, 2, in, 0));
    const dkc_batch *best = keys("bc", NULL);
    CHECK(result->count == 2 && HAS(result->counts, int64_t, 3, 2) && result->ends[1] == best->ends[1]);
    CHECK(memcmp(result->keys, best->keys, best->ends[1]) == 0 && result->errors == NULL);
    result = CALL(DKC_OK, dkc_top(client, 1, REQUEST(.last_seconds = 3600), 0));
    CHECK(result->count == 1 && result->errors != NULL && result->since > 0);

    uint32_t shards = 0;
    for (uint32_t key = 0; key < 200; key++) shards |= 1u << dkc_shard_of(client, test_name(), &key, sizeof key);
    CHECK(shards > 1 && dkc_shard_of(client, "missing", "a", 1) == 0);
}

static void a_dropped_namespace_is_looked_up_again(void) {
    const dkc_request *in = REQUEST(.namespace_name = test_name());
    dkc_client *other = open_client();
    CALL(DKC_OK, dkc_create_namespace(client, 0, 0, in, 0));
    CALL(DKC_OK, dkc_increment(client, keys("a", NULL), in, 0));
    char command[512];
    const char *tls = "--endpoints \"$DKC_TEST_TLS_ENDPOINTS\" --credentials \"$DKC_TEST_TLS_CREDENTIALS\"";
    snprintf(command, sizeof command, "\"$DKC_TEST_CLI\" %s namespace drop %s", is_secure ? tls : "", test_name());
    CHECK(system(command) == 0);
    EXPECT(DKC_OK, wait_for(other, dkc_create_namespace(other, 366 * 86400, 1, in, 0)));
    CHECK(CALL(DKC_OK, dkc_increment(client, keys("a", NULL), in, 0))->counts[0] == 1);

    const dkc_request *limit = REQUEST(.namespace_name = test_name(), .flags = DKC_MAXIMUM);
    const uint64_t resets_at = CALL(DKC_REFUSED, dkc_increment(client, keys("a", NULL), limit, 0))->resets_at;
    const dkc_request *then = REQUEST(.namespace_name = test_name(), .at = resets_at - 1);
    CHECK(CALL(DKC_OK, dkc_get(client, keys("a", NULL), then, 0))->since == resets_at - 366 * 86400);
    then = REQUEST(.namespace_name = test_name(), .at = 1);
    CHECK(CALL(DKC_REFUSED, dkc_get(client, keys("a", NULL), then, 0))->code == DKC_CODE_NO_PERIOD);
    dkc_close(other);
}

static void invalid_arguments_are_errors(void) {
    static const char long_key[DKC_KEY_BYTES_MAX + 1];
    CHECK(dkc_add(client, long_key, sizeof long_key, 1, NULL) == DKC_REFUSED);
    CHECK(dkc_add(client, NULL, 0, 1, NULL) == DKC_REFUSED && dkc_error(client)->code == DKC_CODE_TOO_LARGE);
    CALL(DKC_REFUSED, dkc_top(client, 0, REQUEST(.namespace_name = "missing"), 0));
    CALL(DKC_REFUSED, dkc_top(client, 1, REQUEST(.last_seconds = UINT64_MAX), 0));
    CALL(DKC_USAGE, dkc_get(client, NULL, NULL, 0));
    CALL(DKC_USAGE, dkc_get(client, &(dkc_batch){0, 1, "a", (uint32_t[]){1}, NULL}, NULL, 0));
    CALL(DKC_USAGE, dkc_get(client, &(dkc_batch){sizeof(dkc_batch), 2, "abc", (uint32_t[]){2, 1}, NULL}, NULL, 0));
    CALL(DKC_USAGE, dkc_get(client, &(dkc_batch){sizeof(dkc_batch), 1, NULL, (uint32_t[]){1}, NULL}, NULL, 0));
    CALL(DKC_USAGE, dkc_get(client, keys("a", NULL), REQUEST(.ttl_ms = 1), 0));
    CALL(DKC_USAGE, dkc_get(client, keys("a", NULL), REQUEST(.namespace_name = "\xff"), 0));
    CALL(DKC_USAGE, dkc_set(client, keys("a", NULL), NULL, 0));
    CALL(DKC_USAGE, dkc_increment(client, keys("a", NULL), REQUEST(.flags = 1u << 31), 0));
    CALL(DKC_USAGE, dkc_increment(client, keys("a", NULL), REQUEST(.flags = DKC_SATURATE, .ttl_ms = 1), 0));
    CALL(DKC_USAGE, dkc_increment(client, keys("a", NULL), REQUEST(.flags = DKC_MINIMUM | DKC_MAXIMUM, .minimum = 1), 0));
    CALL(DKC_USAGE, dkc_resolve(client, "1_2", NULL, 0));
    CALL(DKC_USAGE, dkc_create_namespace(client, 0, 0, NULL, 0));
    CHECK(dkc_pending(client) == 0 && count_of(client, "a") == 0);

    CHECK(dkc_add(NULL, "a", 1, 1, NULL) == DKC_USAGE && dkc_error(NULL)->status == DKC_USAGE);
    CHECK(dkc_next(NULL, 0) == NULL && dkc_fd(NULL) == -1 && dkc_open(NULL, NULL) == DKC_USAGE);
    dkc_close(NULL);
}

static void a_struct_of_a_later_version_works_unless_it_sets_a_new_field(void) {
    struct { dkc_request request; uint64_t added_later; } later = {{.size = sizeof later}, 0};
    CALL(DKC_OK, dkc_get(client, keys("a", NULL), &later.request, 0));
    later.added_later = 1;
    CALL(DKC_USAGE, dkc_get(client, keys("a", NULL), &later.request, 0));
}

static void a_client_that_cannot_be_opened_says_why(void) {
    dkc_options options = test_options();
    options.endpoints = "no port:x";
    dkc_client *unopened;
    CHECK(dkc_open(&options, &unopened) == DKC_USAGE && strstr(dkc_error(unopened)->text, "no port:x") != NULL);
    CHECK(dkc_add(unopened, "a", 1, 1, NULL) == DKC_FAILED);
    dkc_close(unopened);
}

static void too_many_requests_meet_backpressure(void) {
    dkc_options options = test_options();
    options.requests_max = 2;
    dkc_client *small = open_with(options);
    for (uint64_t tag = 0; tag < 3; tag++) {
        CHECK(dkc_increment(small, keys("a", NULL), NULL, tag) == (tag < 2 ? DKC_OK : DKC_FULL));
    }
    const dkc_batch *key = keys("b", NULL);
    int64_t count;
    CHECK(dkc_add(small, key->keys, key->ends[0], 4, &count) == DKC_OK && count == 4 && dkc_pending(small) == 2);
    EXPECT(DKC_OK, dkc_next(small, -1));
    CHECK(dkc_increment(small, keys("a", NULL), NULL, 2) == DKC_OK);
    while (dkc_pending(small) > 0) EXPECT(DKC_OK, dkc_next(small, -1));
    CHECK(count_of(small, "a") == 3);
    dkc_close(small);
}

static void credentials_can_be_text_and_a_wrong_token_is_refused(void) {
    char text[8192] = {0};
    FILE *file = fopen(variable("DKC_TEST_TLS_CREDENTIALS"), "r");
    CHECK(file != NULL && fread(text, 1, sizeof text - 1, file) > 0 && fclose(file) == 0);
    dkc_options options = test_options();
    options.endpoints = variable("DKC_TEST_TLS_ENDPOINTS");
    options.credentials = NULL;
    options.credentials_text = text;
    dkc_client *secure = open_with(options);
    CHECK(count_of(secure, "a") == 0);
    dkc_close(secure);

    options.token = "dkc_0_0123456789abcdef0123456789abcdef";
    secure = open_with(options);
    CHECK(dkc_add(secure, "a", 1, 1, NULL) == DKC_REFUSED && dkc_error(secure)->code == DKC_CODE_UNAUTHENTICATED);
    dkc_close(secure);
}

static void a_report_has_one_result_and_checks_its_arguments(void) {
    CHECK(dkc_list(client, NULL, 0, "1.2.x", NULL, 0) == DKC_USAGE);
    CHECK(dkc_rank(client, "a", SIZE_MAX, NULL, 0) == DKC_REFUSED);
    CHECK(dkc_range(client, 1, 0, NULL, 0) == DKC_REFUSED && dkc_range(client, 1, DKC_TOP_KEYS_MAX + 1, NULL, 0) == DKC_REFUSED);
    CHECK(dkc_around(client, "a", 1, 5000, NULL, 0) == DKC_REFUSED && dkc_ranks(client, NULL, NULL, 0) == DKC_USAGE);
    CHECK(dkc_series(client, "a", 1, 1, REQUEST(.flags = DKC_LOCAL), 0) == DKC_USAGE);
    CHECK(dkc_clear_namespace(client, NULL, 0) == DKC_USAGE);
    CHECK(dkc_clear_namespace(client, REQUEST(.namespace_name = "a", .at = 1), 0) == DKC_USAGE);
    CHECK(dkc_list(client, NULL, 0, NULL, NULL, 5) == DKC_OK && dkc_cancel(client, 5) == 1);
    CHECK(dkc_next(client, -1)->status == DKC_UNREACHABLE && dkc_pending(client) == 0);
}

static void each_event_of_a_batch_counts_once(void) {
    const dkc_request *limit = REQUEST(.flags = DKC_MAXIMUM, .maximum = 10);
    const dkc_batch *batch = keys("aabaaa", NUMBERS(8, 8, 1, 3, 3, 1));
    const dkc_result *result = CALL(DKC_PARTIAL, dkc_increment_once(client, batch, IDS("xxxyyx", 1, 2, 3, 4, 5, 6), limit, 0));
    CHECK(HAS(result->counts, int64_t, 8, 8, 1, 8, 8, 0) && HAS(result->duplicates, uint8_t, 0, 1, 0, 0, 1, 0));
    CHECK(HAS(result->codes, uint8_t, 0, 0, 0, OUT, OUT, DKC_CODE_OTHER_CONTENT));
    CHECK(result->refused == 3 && result->maximum == 10);

    CALL(DKC_USAGE, dkc_increment_once(client, keys("c", NULL), NULL, NULL, 0));
    CALL(DKC_USAGE, dkc_increment_once(client, keys("c", NULL), IDS(NULL, 1), NULL, 0));
    CALL(DKC_USAGE, dkc_increment_once(client, keys("cc", NULL), IDS("xy", 2, 1), NULL, 0));
    CALL(DKC_USAGE, dkc_increment_once(client, keys("c", NULL), IDS("x", 1), REQUEST(.ttl_ms = 1), 0));
    CALL(DKC_USAGE, dkc_increment_once(client, keys("c", NULL), IDS("x", 1), REQUEST(.flags = DKC_SATURATE), 0));
    CHECK(CALL(DKC_REFUSED, dkc_increment_once(client, keys("cc", NULL), IDS("x", 1, 1), NULL, 0))->code == DKC_CODE_TOO_LARGE);
    CHECK(count_of(client, "c") == 0);
}

static void each_hold_of_a_batch_has_its_own_outcome(void) {
    enum { HELD = DKC_STATE_HELD, COUNTED = DKC_STATE_COUNTED, REFUSED = DKC_STATE_REFUSED, UNKNOWN = DKC_STATE_UNKNOWN };
    const dkc_request *limit = REQUEST(.flags = DKC_MAXIMUM, .maximum = 10, .ttl_ms = HOUR_MS);
    const dkc_result *result = CALL(DKC_PARTIAL, dkc_reserve(client, keys("aaab", NUMBERS(6, 6, 5, 2)), IDS("xxyx", 1, 2, 3, 4), limit, 0));
    CHECK(HAS(result->codes, uint8_t, 0, 0, OUT, 0) && HAS(result->states, uint8_t, HELD, HELD, REFUSED, HELD));
    CHECK(HAS(result->held, int64_t, 6, 6, 6, 2) && result->maximum == 10 && strstr(result->text, "held") != NULL);
    result = CALL(DKC_REFUSED, dkc_increment(client, keys("a", NUMBERS(5)), REQUEST(.flags = DKC_MAXIMUM, .maximum = 10), 0));
    CHECK(HAS(result->held, int64_t, 6) && result->states == NULL && strstr(result->text, "held") != NULL);

    result = CALL(DKC_OK, dkc_settle(client, keys("aa", NUMBERS(11, 11)), IDS("xx", 1, 2), NULL, 0));
    CHECK(HAS(result->counts, int64_t, 11, 11) && HAS(result->duplicates, uint8_t, 0, 1));
    result = CALL(DKC_OK, dkc_lookup(client, keys("abb", NULL), IDS("xx", 1, 2, 2), NULL, 0));
    CHECK(HAS(result->counts, int64_t, 11, 0, 0) && HAS(result->held, int64_t, 0, 2, 2));
    CHECK(HAS(result->states, uint8_t, COUNTED, HELD, UNKNOWN));
    result = CALL(DKC_OK, dkc_release(client, keys("abb", NULL), IDS("xxx", 1, 2, 3), NULL, 0));
    CHECK(HAS(result->codes, uint8_t, NO_KEY, 0, NO_KEY));
    CHECK(CALL(DKC_OK, dkc_lookup(client, keys("b", NULL), NULL, NULL, 0))->held[0] == 0);
}

static void invalid_holds_and_closings_change_nothing(void) {
    const dkc_request *hour = REQUEST(.ttl_ms = HOUR_MS);
    CALL(DKC_USAGE, dkc_reserve(client, keys("a", NULL), IDS("x", 1), NULL, 0));
    CALL(DKC_USAGE, dkc_reserve(client, keys("a", NULL), NULL, hour, 0));
    CALL(DKC_USAGE, dkc_reserve(client, keys("aa", NUMBERS(1, 0)), IDS("xy", 1, 2), hour, 0));
    CALL(DKC_USAGE, dkc_reserve(client, keys("a", NULL), IDS("x", 1), REQUEST(.flags = DKC_MINIMUM, .ttl_ms = 1), 0));
    CALL(DKC_REFUSED, dkc_reserve(client, keys("a", NULL), IDS("x", 1), REQUEST(.ttl_ms = 24 * HOUR_MS + 1), 0));
    CALL(DKC_USAGE, dkc_settle(client, keys("a", NULL), IDS("x", 1), REQUEST(.flags = DKC_MAXIMUM), 0));
    CALL(DKC_USAGE, dkc_release(client, keys("a", NULL), IDS("x", 1), hour, 0));
    CALL(DKC_USAGE, dkc_lookup(client, keys("a", NULL), NULL, REQUEST(.flags = DKC_LOCAL), 0));
    const dkc_result *result = CALL(DKC_OK, dkc_lookup(client, keys("a", NULL), IDS("x", 1), NULL, 0));
    CHECK(result->counts[0] == 0 && result->held[0] == 0 && result->states[0] == DKC_STATE_UNKNOWN);

    /* A forgotten time must not reopen all periods. */
    CALL(DKC_USAGE, dkc_reopen_period(client, REQUEST(.namespace_name = "a"), 0));
    CALL(DKC_USAGE, dkc_reopen_all_periods(client, REQUEST(.namespace_name = "a", .at = 1), 0));
    CALL(DKC_USAGE, dkc_close_periods(client, REQUEST(.namespace_name = "a"), 0));
    CALL(DKC_USAGE, dkc_close_periods(client, REQUEST(.at = 1), 0));
}

static void each_key_of_a_batch_has_its_own_bucket(void) {
    const uint64_t day = 86400000;
    dkc_bucket bucket = {.size = sizeof bucket, .rate = 1, .period_ms = day, .burst = 5};
    CALL(DKC_OK, dkc_increment(client, keys("c", NULL), NULL, 0));
    const dkc_result *result = CALL(DKC_PARTIAL, dkc_throttle(client, keys("aaaabc", NUMBERS(4, 3, 6, -1, 0, 1)), &bucket, NULL, 0));
    CHECK(HAS(result->counts, int64_t, 1, 1, 1, 2, 5, 0) && HAS(result->codes, uint8_t, 0, 0, 0, 0, 0, DKC_CODE_REFUSED));
    CHECK(HAS(result->waits_ms, uint64_t, 0, 2 * day, UINT64_MAX, 0, 0, UINT64_MAX));
    CHECK(HAS(result->ttls_ms, uint64_t, 4 * day, 4 * day, 4 * day, 3 * day, 0, 0));
    CHECK(strstr(result->text, "not a token bucket") != NULL);

    bucket.force = 1;
    result = CALL(DKC_OK, dkc_throttle(client, keys("b", NUMBERS(9)), &bucket, NULL, 0));
    CHECK(result->waits_ms[0] == 0 && result->counts[0] == 0 && result->ttls_ms[0] == 9 * day);

    CALL(DKC_USAGE, dkc_throttle(client, keys("d", NULL), NULL, NULL, 0));
    CALL(DKC_USAGE, dkc_throttle(client, keys("d", NULL), &bucket, REQUEST(.ttl_ms = 1), 0));
    bucket.burst = UINT64_MAX;
    CALL(DKC_USAGE, dkc_throttle(client, keys("d", NULL), &bucket, NULL, 0));
    CHECK(count_of(client, "c") == 1 && count_of(client, "d") == 0);
}

static void a_date_is_local_to_the_zone_of_a_calendar(void) {
    const dkc_request *in = REQUEST(.namespace_name = test_name());
    CALL(DKC_USAGE, dkc_create_calendar_namespace(client, 0, NULL, 5, in, 0));
    CALL(DKC_OK, dkc_create_calendar_namespace(client, DKC_DAY, "Pacific/Honolulu", 5, in, 0));
    const dkc_result *result = CALL(DKC_OK, dkc_series(client, "a", 1, 2, in, 0));
    const uint64_t yesterday = result->starts[0];
    CHECK(yesterday % 86400 == 36000 && HAS(result->utc_offsets, int32_t, -36000, -36000));
    in = REQUEST(.namespace_name = test_name(), .flags = DKC_AT_DATE, .at = yesterday - 36000);
    CHECK(CALL(DKC_OK, dkc_get(client, keys("a", NULL), in, 0))->since == yesterday);
    CALL(DKC_REFUSED, dkc_get(client, keys("a", NULL), REQUEST(.namespace_name = test_name(), .flags = DKC_AT_DATE, .at = UINT64_MAX), 0));
}

void test_requests(void) {
    client = open_client();
    CHECK(dkc_version() >= 1000);
    RUN(batches_count_in_order_and_are_read_and_deleted);
    RUN(each_key_of_a_batch_is_refused_by_itself);
    RUN(keys_get_a_ttl_and_lose_it);
    RUN(a_namespace_has_its_own_counts_bounds_and_top);
    RUN(a_dropped_namespace_is_looked_up_again);
    RUN(each_event_of_a_batch_counts_once);
    RUN(each_hold_of_a_batch_has_its_own_outcome);
    RUN(invalid_holds_and_closings_change_nothing);
    RUN(each_key_of_a_batch_has_its_own_bucket);
    RUN(a_date_is_local_to_the_zone_of_a_calendar);
    RUN(invalid_arguments_are_errors);
    RUN(a_report_has_one_result_and_checks_its_arguments);
    RUN(a_struct_of_a_later_version_works_unless_it_sets_a_new_field);
    RUN(a_client_that_cannot_be_opened_says_why);
    RUN(too_many_requests_meet_backpressure);
    RUN(credentials_can_be_text_and_a_wrong_token_is_refused);
    dkc_close(client);
}
