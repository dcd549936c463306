/* Leaders that are killed, and a cluster that does not reply. */

#include "harness.h"

#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

enum { IN_FLIGHT = 256, KEYS = 26, REQUEST_ID_BYTES = 128 };

static const char LETTERS[] = "abcdefghijklmnopqrstuvwxyz";

/* Sends the increments `from` up to `to`, one key after the other. Each new count must be returned once. */
static void count_range(dkc_client *client, int set, long from, long to, bool *seen, long rounds) {
    bool is_draining = true;
    for (long submitted = from, counted = from; counted < to; counted++) {
        for (; submitted < to && submitted < counted + IN_FLIGHT; submitted++) {
            const char letter[] = {LETTERS[submitted % KEYS], 0};
            const uint32_t more = submitted % 1000 < 500 ? DKC_MORE : DKC_MORE_PER_CONNECTION;
            const dkc_request *request = REQUEST(.flags = submitted % 100 < 90 ? more : 0);
            CHECK(dkc_increment(client, keys(letter, NULL), request, (uint64_t)(submitted % KEYS)) == DKC_OK);
        }
        const dkc_result *result = EXPECT(DKC_OK, next_event(client, set, &is_draining));
        CHECK(result->counts[0] >= 1 && result->counts[0] <= rounds);
        bool *was_seen = &seen[(result->counts[0] - 1) * KEYS + (long)result->tag];
        CHECK(!*was_seen);
        *was_seen = true;
    }
}

static void increments_count_once_while_leaders_are_killed(void) {
    dkc_client *client = open_client();
    const long total = atol(variable("DKC_TEST_INCREMENTS")), rounds = total / KEYS + 1;
    bool *seen = calloc((size_t)(rounds * KEYS), sizeof *seen);
    const int set = watch(client);
    /* Each command is carried out while increments are in flight. */
    const char *commands[] = {"kill-leader", "restart", "kill-leader", "restart"};
    for (long part = 0; part < 4; part++) {
        const int connection = begin_control(commands[part]);
        count_range(client, set, total * part / 4, total * (part + 1) / 4, seen, rounds);
        end_control(connection);
    }
    const dkc_result *result = CALL(DKC_OK, dkc_get(client, keys(LETTERS, NULL), NULL, 0));
    int64_t sum = 0;
    for (uint32_t i = 0; i < result->count; i++) sum += result->counts[i];
    printf("%ld increments, sum %lld\n", total, (long long)sum);
    CHECK(sum == total);
    free(seen);
    close(set);
    dkc_close(client);
}

/* Uses all shards, so that the client connects to all leaders. */
static void count_all(dkc_client *client, int64_t expected) {
    for (int i = 0; i < KEYS; i++) {
        const dkc_batch *key = keys((char[]){LETTERS[i], 0}, NULL);
        int64_t count;
        if (dkc_add(client, key->keys, key->ends[0], 1, &count) != DKC_OK) EXPECT(DKC_OK, dkc_error(client));
        CHECK(count == expected);
    }
}

static void an_idle_client_finds_broken_connections_without_an_error(void) {
    dkc_client *undriven = open_client(), *watched = open_client();
    struct pollfd file = {.fd = dkc_fd(watched), .events = POLLIN};
    count_all(undriven, 1);
    count_all(watched, 2);
    control("kill-leader");
    control("restart");
    /* A descriptor that stays readable would make an idle event loop spin. */
    for (int turns = 0; poll(&file, 1, 0) == 1; turns++) CHECK(turns < 100 && dkc_next(watched, 0) == NULL);
    count_all(undriven, 3);
    count_all(watched, 4);
    dkc_close(undriven);
    dkc_close(watched);
}

static void a_write_without_a_reply_is_unknown_until_it_is_resolved(void) {
    dkc_client *client = open_client();
    const int set = watch(client);
    count_all(client, 1);
    control("pause");
    const dkc_request hurried = {.size = sizeof hurried, .timeout_us = 200000};
    CHECK(dkc_increment(client, keys("a", NULL), NULL, 0) == DKC_OK);
    CHECK(dkc_increment(client, keys("b", NULL), &hurried, 1) == DKC_OK);
    CHECK(dkc_get(client, keys("c", NULL), NULL, 2) == DKC_OK);
    CHECK(dkc_cancel(client, 0) == 1 && dkc_cancel(client, 0) == 0 && dkc_cancel(client, 2) == 1);
    char ids[2][REQUEST_ID_BYTES];
    bool is_draining = false;
    for (int i = 0; i < 3; i++) {
        const dkc_result *result = next_event(client, set, &is_draining);
        EXPECT(result->tag == 2 ? DKC_UNREACHABLE : DKC_UNKNOWN, result);
        if (result->tag < 2) snprintf(ids[result->tag], REQUEST_ID_BYTES, "%s", result->request_id);
    }
    control("resume");
    dkc_client *other = open_client();
    for (int i = 0; i < 2; i++) {
        const uint32_t fate = EXPECT(DKC_OK, wait_for(other, dkc_resolve(other, ids[i], NULL, 0)))->fate;
        CHECK(fate == DKC_FATE_APPLIED || fate == DKC_FATE_NOT_APPLIED);
        CHECK(count_of(client, i == 0 ? "a" : "b") == (fate == DKC_FATE_APPLIED ? 2 : 1));
    }
    close(set);
    dkc_close(other);
    dkc_close(client);
}

void test_faults(void) {
    RUN(increments_count_once_while_leaders_are_killed);
    RUN(an_idle_client_finds_broken_connections_without_an_error);
    RUN(a_write_without_a_reply_is_unknown_until_it_is_resolved);
}
