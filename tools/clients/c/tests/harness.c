/* Usage: PROGRAM plain|tls [requests] [metering] [gathering] [hosts] [faults] */

#include "harness.h"

#include <arpa/inet.h>
#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

enum { LETTERS_MAX = 26, NAME_BYTES = 32, TEST_SECONDS_MAX = 300 };

bool is_secure;
static char name[NAME_BYTES];

void fail(const char *file, int line, const char *what, const dkc_result *result) {
    fprintf(stderr, "%s:%d: failed: %s\n", file, line, what);
    if (result != NULL) fprintf(stderr, "status %d, code %u: %s\n", result->status, result->code, result->text);
    _exit(1);
}

const dkc_result *expect(const char *file, int line, int32_t status, const dkc_result *result) {
    if (result == NULL || result->status != status) fail(file, line, "the expected status", result);
    CHECK(result->size == sizeof *result && (result->text[0] == 0) == (status == DKC_OK));
    return result;
}

void announce(const char *test) {
    static int number;
    snprintf(name, sizeof name, "c-%d-%d", (int)getpid(), ++number);
    printf("%s: %s\n", is_secure ? "tls" : "plain", test);
    fflush(stdout);
    alarm(TEST_SECONDS_MAX);
}

const char *test_name(void) { return name; }

const char *variable(const char *variable_name) {
    const char *value = getenv(variable_name);
    if (value == NULL) fail(__FILE__, __LINE__, variable_name, NULL);
    return value;
}

dkc_options test_options(void) {
    dkc_options options = {.size = sizeof options, .timeout_us = 120000000};
    options.endpoints = variable(is_secure ? "DKC_TEST_TLS_ENDPOINTS" : "DKC_ENDPOINTS");
    options.credentials = is_secure ? variable("DKC_TEST_TLS_CREDENTIALS") : NULL;
    return options;
}

dkc_client *open_with(dkc_options options) {
    dkc_client *client;
    if (dkc_open(&options, &client) != DKC_OK) fail(__FILE__, __LINE__, "dkc_open", dkc_error(client));
    return client;
}

dkc_client *open_client(void) { return open_with(test_options()); }

const dkc_batch *keys(const char *letters, const int64_t *deltas) {
    static char bytes[LETTERS_MAX * (NAME_BYTES + 2)];
    static uint32_t ends[LETTERS_MAX];
    static dkc_batch batch;
    uint32_t count = 0;
    for (uint32_t end = 0; letters[count] != 0; ends[count++] = end) {
        CHECK(count < LETTERS_MAX);
        end += (uint32_t)snprintf(bytes + end, sizeof bytes - end, "%s:%c", name, letters[count]);
    }
    batch = (dkc_batch){sizeof batch, count, bytes, ends, deltas};
    return &batch;
}

const dkc_result *wait_for(dkc_client *client, int32_t submitted) {
    if (submitted == DKC_OK) return dkc_next(client, -1);
    CHECK(dkc_error(client)->status == submitted);
    return dkc_error(client);
}

int64_t count_of(dkc_client *client, const char *letter) {
    return CALL(DKC_OK, dkc_get(client, keys(letter, NULL), NULL, 0))->counts[0];
}

int watch(dkc_client *client) {
    struct epoll_event event = {.events = EPOLLIN | EPOLLET};
    const int set = epoll_create1(0);
    CHECK(epoll_ctl(set, EPOLL_CTL_ADD, dkc_fd(client), &event) == 0);
    return set;
}

const dkc_result *next_event(dkc_client *client, int set, bool *is_draining) {
    for (;;) {
        struct epoll_event event;
        if (!*is_draining) CHECK(epoll_wait(set, &event, 1, -1) == 1 || errno == EINTR);
        const dkc_result *result = dkc_next(client, 0);
        *is_draining = result != NULL;
        if (result != NULL) return result;
    }
}

int begin_control(const char *command) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    address.sin_port = htons((uint16_t)atoi(strchr(variable("DKC_TEST_CONTROL"), ':') + 1));
    const int connection = socket(AF_INET, SOCK_STREAM, 0);
    CHECK(connect(connection, (struct sockaddr *)&address, sizeof address) == 0);
    CHECK(dprintf(connection, "%s %s\n", command, is_secure ? "tls" : "plain") > 0);
    return connection;
}

void end_control(int connection) {
    char reply[1024] = {0};
    CHECK(recv(connection, reply, sizeof reply - 1, MSG_WAITALL) > 0);
    if (strcmp(reply, "ok\n") != 0) fail(__FILE__, __LINE__, reply, NULL);
    close(connection);
}

void control(const char *command) { end_control(begin_control(command)); }

int main(int count, char **arguments) {
    CHECK(count > 2);
    is_secure = strcmp(arguments[1], "tls") == 0;
    /* If the library raised it, the tests would die. */
    signal(SIGPIPE, SIG_DFL);
    for (int i = 2; i < count; i++) {
        if (strcmp(arguments[i], "requests") == 0) test_requests();
        else if (strcmp(arguments[i], "metering") == 0) test_metering();
        else if (strcmp(arguments[i], "gathering") == 0) test_gathering();
        else if (strcmp(arguments[i], "hosts") == 0) test_hosts();
        else if (strcmp(arguments[i], "faults") == 0) test_faults();
        else fail(__FILE__, __LINE__, arguments[i], NULL);
    }
    return 0;
}
