/* Runs requests.txt with the C client. tools/xtask/src/clients/table.rs describes the input. */

#include <dkc.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

enum { VERB, NAMESPACE, KEY, NUMBER, MIN, MAX, TTL, AT, EVERY, PERIODS, KEEP, OFFSET, ID_TTL, ID, ZONE, ALSO, METERED, GROUPS, ABOVE,
       ONE_SHARD, WORDS };

static const char *const UNITS[] = {[DKC_DAY] = "day", [DKC_WEEK] = "week", [DKC_MONTH] = "month"};
static const char *const STATES[] = {
    [DKC_STATE_UNKNOWN] = "unknown", [DKC_STATE_HELD] = "held", [DKC_STATE_COUNTED] = "counted", [DKC_STATE_REFUSED] = "refused"};
static char words[WORDS][256];

static int is(const char *verb) { return strcmp(words[VERB], verb) == 0; }
static int has(int word) { return strcmp(words[word], "-") != 0; }
static int64_t number(int word) { return strtoimax(words[word], NULL, 10); }

static int read_request(void) {
    for (int word = 0; word < WORDS; word++) {
        if (scanf("%255s", words[word]) != 1) return 0;
    }
    return 1;
}

/* Packs the keys between the commas. */
static const dkc_also *linked_keys(void) {
    static char keys[sizeof words[ALSO]];
    static uint32_t ends[sizeof keys];
    static dkc_also also;
    also = (dkc_also){.size = sizeof also, .keys = keys, .ends = ends};
    uint32_t end = 0;
    for (const char *key = strtok(words[ALSO], ","); key != NULL; key = strtok(NULL, ",")) {
        end += (uint32_t)sprintf(keys + end, "%s", key);
        ends[also.count++] = end;
    }
    return &also;
}

static int32_t submit(dkc_client *client, const char *cursor) {
    const uint32_t end = (uint32_t)strlen(words[KEY]);
    const int64_t delta = number(NUMBER);
    const dkc_batch batch = {sizeof batch, 1, words[KEY], &end, &delta};
    dkc_request request = {
        .size = sizeof request,
        .namespace_name = has(NAMESPACE) ? words[NAMESPACE] : NULL,
        .at = (uint64_t)number(AT),
        .minimum = number(MIN),
        .maximum = number(MAX),
        .ttl_ms = (uint64_t)number(TTL) * 1000,
        .also = has(ALSO) ? linked_keys() : NULL,
    };
    if (has(METERED)) request.flags |= DKC_METERED;
    if (has(ONE_SHARD)) request.flags |= DKC_ONE_SHARD;
    if (has(GROUPS)) request.flags |= DKC_GROUPS;
    if (has(MIN)) request.flags |= DKC_MINIMUM;
    if (has(MAX)) request.flags |= DKC_MAXIMUM;
    if (is("cap")) request.flags |= DKC_SATURATE;
    if (is("ensure")) request.flags |= DKC_EXIST_OK;
    if (is("create") || is("ensure")) {
        for (uint32_t unit = DKC_DAY; unit <= DKC_MONTH; unit++) {
            if (strcmp(words[EVERY], UNITS[unit]) != 0) continue;
            return dkc_create_calendar_namespace(client, unit, has(ZONE) ? words[ZONE] : NULL, 60, &request, 0);
        }
        return dkc_create_namespace(client, (uint32_t)number(EVERY), has(EVERY) ? 60 : 0, &request, 0);
    }
    if (has(ID)) {
        const uint32_t id_end = (uint32_t)strlen(words[ID]);
        const dkc_event_ids ids = {sizeof ids, (uint32_t)number(ID_TTL), words[ID], &id_end};
        if (is("reserve")) return dkc_reserve(client, &batch, &ids, &request, 0);
        if (is("settle")) return dkc_settle(client, &batch, &ids, &request, 0);
        if (is("correct")) return dkc_correct(client, &batch, &ids, &request, 0);
        if (is("release")) return dkc_release(client, &batch, &ids, &request, 0);
        if (is("lookup")) return dkc_lookup(client, &batch, &ids, &request, 0);
        return dkc_increment_once(client, &batch, &ids, &request, 0);
    }
    if (is("lookup") || is("allowed")) return dkc_lookup(client, &batch, NULL, &request, 0);
    if (is("holds")) return dkc_holds(client, words[KEY], end, &request, 0);
    if (is("erase")) return dkc_erase(client, words[KEY], end, &request, 0);
    if (is("usage")) return dkc_usage(client, NULL, 0, has(ABOVE) ? number(ABOVE) : -1, &request, 0);
    if (is("get") || is("expires")) return dkc_get(client, &batch, &request, 0);
    if (is("delete")) return dkc_delete(client, &batch, &request, 0);
    if (is("set")) return dkc_set(client, &batch, &request, 0);
    if (is("expire")) return dkc_expire(client, &batch, &request, 0);
    if (is("series")) return dkc_series(client, words[KEY], end, (uint32_t)number(PERIODS), &request, 0);
    if (is("top")) return dkc_top_of_periods(client, (uint32_t)delta, (uint32_t)number(PERIODS), &request, 0);
    if (is("rank")) return dkc_rank(client, words[KEY], end, &request, 0);
    if (is("keys")) return dkc_count_keys(client, &request, 0);
    if (is("range")) return dkc_range(client, (uint64_t)number(OFFSET), (uint32_t)delta, &request, 0);
    if (is("list")) return dkc_list(client, words[KEY], has(KEY) ? end : 0, cursor, &request, 0);
    if (is("settings")) return dkc_list_namespaces(client, &request, 0);
    if (is("change")) return dkc_set_namespace(client, has(KEEP) ? number(KEEP) : -1, &request, 0);
    if (is("close")) return dkc_close_periods(client, &request, 0);
    if (is("reopen")) return (has(AT) ? dkc_reopen_period : dkc_reopen_all_periods)(client, &request, 0);
    if (is("clear")) return dkc_clear_namespace(client, &request, 0);
    if (is("drop")) return dkc_drop_namespace(client, &request, 0);
    return dkc_increment(client, &batch, &request, 0);
}

static void print_row(const dkc_result *result, uint32_t row) {
    char key[DKC_KEY_BYTES_MAX + 1] = "";
    if (result->keys != NULL) {
        const uint32_t start = row > 0 ? result->ends[row - 1] : 0;
        memcpy(key, result->keys + start, result->ends[row] - start);
    }
    if (is("usage")) {
        printf(" %s=%" PRId64 "+%" PRId64 "/", key, result->counts[row], result->held[row]);
        if (result->limits[row] != INT64_MAX) printf("%" PRId64, result->limits[row]);
    } else if (!is("settings")) {
        printf("%s%s%" PRId64 " ", key, result->keys == NULL ? "" : "=", result->counts[row]);
    } else if (strcmp(key, words[NAMESPACE]) == 0) {
        printf("%" PRId64 " %" PRId64 " ", result->minimums[row], result->maximums[row]);
        if (result->units[row] == 0) {
            printf("%" PRIu32, result->period_seconds[row]);
        } else {
            const uint32_t start = row > 0 ? result->zone_ends[row - 1] : 0;
            printf("%s in %.*s", UNITS[result->units[row]], (int)(result->zone_ends[row] - start), result->zones + start);
        }
        printf(" %" PRIu32, result->periods_kept[row]);
    }
}

static void print_result(const dkc_result *result) {
    if (result->duplicates != NULL && result->duplicates[0]) printf("duplicate ");
    if (is("incr") && result->code == DKC_CODE_OUT_OF_BOUNDS) {
        printf("limit %" PRId64 "\n", result->counts[0]);
    } else if (is("allowed") && result->status == DKC_OK) {
        if (result->limits == NULL || result->limits[0] == INT64_MAX) puts("none");
        else printf("%" PRId64 "\n", result->limits[0]);
    } else if (result->states != NULL && (result->status == DKC_OK || result->code == DKC_CODE_OUT_OF_BOUNDS)) {
        const char *state = result->status == DKC_OK ? STATES[result->states[0]] : "limit";
        printf("%s %" PRId64 " %" PRId64 "\n", state, result->counts[0], result->held[0]);
    } else if (result->code == DKC_CODE_PERIOD_CLOSED) {
        puts("closed");
    } else if (result->status != DKC_OK) {
        puts(result->status == DKC_USAGE ? "invalid" : result->status == DKC_REFUSED ? "refused" : result->text);
    } else if (is("series") || is("top") || is("range") || is("list") || is("settings") || is("holds") || is("usage")) {
        for (uint32_t row = 0; row < result->count; row++) print_row(result, row);
        if (result->cursor == NULL) puts("");
    } else if (is("rank")) {
        printf("%" PRIu64 "\n", result->rank);
    } else if (is("release")) {
        puts(result->codes[0] == DKC_CODE_OK ? "yes" : "no");
    } else if (is("expires")) {
        puts(result->ttls_ms != NULL && result->ttls_ms[0] > 0 ? "yes" : "no");
    } else if (result->count == 0 || is("set") || is("expire") || is("erase")) {
        puts("ok");
    } else {
        printf("%" PRId64 "\n", result->counts[0]);
    }
    fflush(stdout);
}

int main(void) {
    dkc_client *client;
    const int32_t status = dkc_open(NULL, &client);
    while (status == DKC_OK && read_request()) {
        const char *cursor = NULL;
        do {
            const dkc_result *result = submit(client, cursor) == DKC_OK ? dkc_next(client, -1) : dkc_error(client);
            print_result(result);
            cursor = result->cursor;
        } while (cursor != NULL);
    }
    dkc_close(client);
    return status;
}
