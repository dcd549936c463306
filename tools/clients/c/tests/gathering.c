/* DKC_MORE and DKC_MORE_PER_CONNECTION: when gathered requests are sent, and with how many system calls. */

#include "harness.h"

#include <poll.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#define MORE REQUEST(.flags = DKC_MORE)

/* With DKC_MORE, the library sends at LIMIT requests. A client may have several connections, each with its own sends. */
enum { LIMIT = 32, GATHERED = 30, SENDS_MAX = 12, ROUNDS_MAX = 100 };

static int sends;

/* This replaces the function of the C library, also for libdkc. */
ssize_t send(int file, const void *bytes, size_t length, int flags) {
    sends++;
    return sendto(file, bytes, length, flags, NULL, 0);
}

/* Gives the client a connection and a session, so that it can send at once. */
static dkc_client *connected(dkc_client *client) {
    CALL(DKC_OK, dkc_increment(client, keys("a", (int64_t[]){0}), NULL, 0));
    return client;
}

static void gather(dkc_client *client) {
    sends = 0;
    for (uint64_t tag = 0; tag < GATHERED; tag++) CHECK(dkc_increment(client, keys("a", NULL), MORE, tag) == DKC_OK);
    CHECK(sends == 0 && dkc_pending(client) == GATHERED);
}

/* Returns when the count has this value. The alarm of the test bounds the wait. */
static void await_count(dkc_client *observer, int64_t count) {
    while (count_of(observer, "a") != count) continue;
}

static void take_all(dkc_client *client) {
    while (dkc_pending(client) > 0) EXPECT(DKC_OK, dkc_next(client, -1));
}

static void a_request_without_the_flag_leaves_at_once(void) {
    dkc_client *client = connected(open_client()), *observer = open_client();
    CHECK(dkc_increment(client, keys("a", NULL), NULL, 0) == DKC_OK);
    await_count(observer, 1);
    dkc_close(observer);
    dkc_close(client);
}

/* All requests are for one key. Once the client has connected to its leader, they share a connection. */
static void gathered_requests_of_a_connection_need_one_send(void) {
    dkc_client *client = connected(open_client());
    int rounds = 0;
    do {
        CHECK(rounds++ < ROUNDS_MAX);
        gather(client);
        take_all(client);
    } while (sends != 1);
    dkc_close(client);
}

/* Submits requests with these flags until the library sends them. Returns their number. */
static int gathered_at_most(dkc_client *client, uint32_t flags) {
    int count = 0;
    for (sends = 0; sends == 0; count++) {
        const char letter[] = {(char)('a' + count % 26), 0};
        CHECK(dkc_increment(client, keys(letter, NULL), REQUEST(.flags = flags), 0) == DKC_OK);
    }
    take_all(client);
    return count;
}

static void only_the_limit_per_connection_grows_with_the_connections(void) {
    dkc_client *client = connected(open_client());
    /* The client connects to further leaders after some requests for them. */
    for (int rounds = 0; gathered_at_most(client, DKC_MORE_PER_CONNECTION) == LIMIT; rounds++) CHECK(rounds < ROUNDS_MAX);
    CHECK(gathered_at_most(client, DKC_MORE) == LIMIT);
    const int count = gathered_at_most(client, DKC_MORE | DKC_MORE_PER_CONNECTION);
    CHECK(count > LIMIT && count % LIMIT == 0);
    dkc_close(client);
}

static void end_with_a_request(dkc_client *client) { CHECK(dkc_get(client, keys("a", NULL), NULL, 0) == DKC_OK); }

static void end_with_a_lookup(dkc_client *client) {
    CHECK(dkc_get(client, keys("a", NULL), REQUEST(.namespace_name = test_name()), 0) == DKC_OK);
}

static void end_with_an_invalid_batch(dkc_client *client) { CHECK(dkc_get(client, NULL, MORE, 0) == DKC_USAGE); }

static void end_with_an_invalid_struct(dkc_client *client) {
    CHECK(dkc_get(client, keys("a", NULL), &(dkc_request){.size = 1}, 0) == DKC_USAGE);
}

/* The observer sees the increments although the client gets no further call. */
static void a_submit_that_lacks_the_flag_or_is_refused_sends_all(void) {
    void (*const endings[])(dkc_client *) = {end_with_a_request, end_with_a_lookup, end_with_an_invalid_batch,
                                             end_with_an_invalid_struct};
    dkc_client *observer = open_client();
    EXPECT(DKC_OK, wait_for(observer, dkc_create_namespace(observer, 0, 0, REQUEST(.namespace_name = test_name()), 0)));
    for (int i = 0; i < 4; i++) {
        dkc_client *client = connected(open_client());
        gather(client);
        endings[i](client);
        CHECK(sends >= 1 && sends <= SENDS_MAX);
        await_count(observer, (i + 1) * GATHERED);
        take_all(client);
        dkc_close(client);
    }
    dkc_close(observer);
}

static void backpressure_sends_all(void) {
    dkc_options options = test_options();
    options.requests_max = GATHERED;
    dkc_client *client = connected(open_with(options));
    gather(client);
    CHECK(dkc_increment(client, keys("a", NULL), MORE, 0) == DKC_FULL && sends >= 1 && sends <= SENDS_MAX);
    take_all(client);
    dkc_close(client);
}

static void next_add_and_close_send_all(void) {
    dkc_client *client = connected(open_client()), *observer = open_client();
    gather(client);
    dkc_next(client, 0);
    await_count(observer, GATHERED);
    take_all(client);

    gather(client);
    const dkc_batch *other = keys("b", NULL);
    CHECK(dkc_add(client, other->keys, other->ends[0], 1, NULL) == DKC_OK);
    await_count(observer, 2 * GATHERED);
    take_all(client);

    /* A server may drop the requests of a closed connection, so only the sending is certain. */
    gather(client);
    CHECK(dkc_cancel(client, 0) == 1 && sends == 0);
    dkc_close(client);
    CHECK(sends >= 1);
    dkc_close(observer);
}

static void each_kind_of_request_is_gathered_and_has_its_own_result(void) {
    dkc_client *client = connected(open_client());
    const dkc_request *in = REQUEST(.flags = DKC_MORE, .namespace_name = test_name());
    CALL(DKC_OK, dkc_create_namespace(client, 3600, 2, in, 0));
    CALL(DKC_OK, dkc_increment(client, keys("a", NULL), in, 0));
    const dkc_event_ids ids = {sizeof ids, 0, "x", (uint32_t[]){1}};
    const dkc_bucket bucket = {sizeof bucket, 0, 1, 1000, 5};

    enum { OUT_OF_BOUNDS = 1 };
    sends = 0;
    CHECK(dkc_increment(client, keys("a", NULL), REQUEST(.flags = DKC_MORE | DKC_MAXIMUM), OUT_OF_BOUNDS) == DKC_OK);
    CHECK(dkc_increment_once(client, keys("b", NULL), &ids, MORE, 2) == DKC_OK);
    CHECK(dkc_throttle(client, keys("c", NULL), &bucket, MORE, 3) == DKC_OK);
    CHECK(dkc_set(client, keys("d", (int64_t[]){7}), MORE, 4) == DKC_OK);
    CHECK(dkc_expire(client, keys("e", NULL), MORE, 5) == DKC_OK);
    CHECK(dkc_delete(client, keys("f", NULL), MORE, 6) == DKC_OK);
    CHECK(dkc_get(client, keys("a", NULL), in, 7) == DKC_OK);
    CHECK(dkc_top(client, 1, in, 8) == DKC_OK);
    CHECK(dkc_top_of_periods(client, 1, 2, in, 9) == DKC_OK);
    CHECK(dkc_rank(client, "a", 1, in, 10) == DKC_OK);
    CHECK(dkc_list(client, "", 0, NULL, in, 11) == DKC_OK);
    CHECK(dkc_list_namespaces(client, MORE, 12) == DKC_OK);
    CHECK(dkc_create_namespace(client, 3600, 2, in, 13) == DKC_OK);
    CHECK(sends == 0);

    /* These may begin with a lookup, which is sent at once. */
    CHECK(dkc_series(client, "a", 1, 2, in, 14) == DKC_OK);
    CHECK(dkc_set_namespace(client, 2, REQUEST(.flags = DKC_MORE, .namespace_name = "missing"), 15) == DKC_OK);

    unsigned seen = 0;
    while (dkc_pending(client) > 0) {
        const dkc_result *result = dkc_next(client, -1);
        EXPECT(result->tag == OUT_OF_BOUNDS || result->tag == 15 ? DKC_REFUSED : DKC_OK, result);
        seen |= 1u << result->tag;
    }
    CHECK(seen == 0xfffe && count_of(client, "b") == 1 && count_of(client, "d") == 7);
    CALL(DKC_OK, dkc_clear_namespace(client, in, 0));
    CALL(DKC_OK, dkc_drop_namespace(client, in, 0));
    dkc_close(client);
}

static void requests_that_wait_for_a_lookup_are_sent_after_it(void) {
    dkc_client *client = connected(open_client());
    const dkc_request *in = REQUEST(.flags = DKC_MORE, .namespace_name = test_name());
    CALL(DKC_OK, dkc_create_namespace(client, 0, 0, in, 0));
    for (int i = 0; i < GATHERED; i++) CHECK(dkc_increment(client, keys("a", NULL), in, 0) == DKC_OK);
    take_all(client);
    CHECK(CALL(DKC_OK, dkc_get(client, keys("a", NULL), in, 0))->counts[0] == GATHERED);
    dkc_close(client);
}

static void a_cancelled_request_is_never_sent(void) {
    dkc_client *client = connected(open_client());
    gather(client);
    CHECK(dkc_cancel(client, 7) == 1 && EXPECT(DKC_UNREACHABLE, dkc_next(client, 0))->tag == 7);
    take_all(client);
    CHECK(count_of(client, "a") == GATHERED - 1);
    dkc_close(client);
}

static void each_request_has_its_own_timeout(void) {
    dkc_client *client = connected(open_client());
    control("pause");
    CHECK(dkc_increment(client, keys("a", NULL), MORE, 1) == DKC_OK);
    CHECK(dkc_get(client, keys("a", NULL), REQUEST(.flags = DKC_MORE, .timeout_us = 1000), 2) == DKC_OK);
    CHECK(EXPECT(DKC_UNREACHABLE, dkc_next(client, -1))->tag == 2);
    control("resume");
    CHECK(EXPECT(DKC_OK, dkc_next(client, -1))->tag == 1);
    dkc_close(client);
}

/* Nothing is in flight, so only the gathered requests can make the descriptor readable. */
static void the_descriptor_announces_gathered_requests(void) {
    dkc_client *client = connected(open_client());
    /* The first ones are gathered before the descriptor exists. */
    gather(client);
    const int set = watch(client);
    for (int round = 0; round < 3; round++) {
        struct pollfd file = {.fd = dkc_fd(client), .events = POLLIN};
        CHECK(poll(&file, 1, -1) == 1 && sends == 0);
        bool is_draining = false;
        for (int i = 0; i < GATHERED; i++) EXPECT(DKC_OK, next_event(client, set, &is_draining));
        CHECK(dkc_next(client, 0) == NULL);
        gather(client);
    }
    close(set);
    dkc_close(client);
}

static void only_the_parent_sends_what_was_gathered_before_a_fork(void) {
    dkc_client *client = connected(open_client());
    gather(client);
    for (int takes_results = 0, status; takes_results < 2; takes_results++) {
        const pid_t id = fork();
        CHECK(id >= 0);
        if (id == 0) {
            for (int i = 0; takes_results && i < GATHERED; i++) EXPECT(DKC_UNKNOWN, dkc_next(client, 0));
            dkc_close(client);
            _exit(sends != 0);
        }
        CHECK(wait(&status) == id && status == 0);
    }
    take_all(client);
    CHECK(count_of(client, "a") == GATHERED);
    dkc_close(client);
}

void test_gathering(void) {
    RUN(a_request_without_the_flag_leaves_at_once);
    RUN(gathered_requests_of_a_connection_need_one_send);
    RUN(only_the_limit_per_connection_grows_with_the_connections);
    RUN(a_submit_that_lacks_the_flag_or_is_refused_sends_all);
    RUN(backpressure_sends_all);
    RUN(next_add_and_close_send_all);
    RUN(each_kind_of_request_is_gathered_and_has_its_own_result);
    RUN(requests_that_wait_for_a_lookup_are_sent_after_it);
    RUN(a_cancelled_request_is_never_sent);
    RUN(each_request_has_its_own_timeout);
    RUN(the_descriptor_announces_gathered_requests);
    RUN(only_the_parent_sends_what_was_gathered_before_a_fork);
}
