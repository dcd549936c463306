/* What the tests share. `cargo xtask clients c` starts the clusters, and runs the tests. */

#ifndef HARNESS_H
#define HARNESS_H

#include <dkc.h>
#include <stdbool.h>

#define CHECK(condition) ((condition) ? (void)0 : fail(__FILE__, __LINE__, #condition, NULL))
/* Returns the result if it has this status. */
#define EXPECT(status, result) expect(__FILE__, __LINE__, status, result)
/* Submits a request with the client `client`, waits for it, and expects a status. */
#define CALL(status, submit) EXPECT(status, wait_for(client, submit))
#define REQUEST(...) (&(dkc_request){.size = sizeof(dkc_request), __VA_ARGS__})
#define NUMBERS(...) ((int64_t[]){__VA_ARGS__})
#define IDS(text, ...) (&(dkc_event_ids){sizeof(dkc_event_ids), 0, text, (uint32_t[]){__VA_ARGS__}})
#define HAS(column, type, ...) (memcmp(column, (type[]){__VA_ARGS__}, sizeof((type[]){__VA_ARGS__})) == 0)
#define RUN(test) (announce(#test), test())

/* Whether the tests run against the secure cluster. */
extern bool is_secure;

void fail(const char *file, int line, const char *what, const dkc_result *result) __attribute__((noreturn));
const dkc_result *expect(const char *file, int line, int32_t status, const dkc_result *result);
void announce(const char *test);
const char *variable(const char *name);

/* The options for the cluster, with a timeout that a loaded machine does not reach. */
dkc_options test_options(void);
dkc_client *open_with(dkc_options options);
dkc_client *open_client(void);

/* A batch with a key for each letter. A letter means the same key within a test, and another one in each other test.
 * The batch is valid until the next call. */
const dkc_batch *keys(const char *letters, const int64_t *deltas);
/* A name that belongs to the test. */
const char *test_name(void);
const dkc_result *wait_for(dkc_client *client, int32_t submitted);
int64_t count_of(dkc_client *client, const char *letter);

/* An edge-triggered epoll set with the client's descriptor. It hangs if the library misses a wake-up. */
int watch(dkc_client *client);
/* The next result. Calls the client only when the set has announced work, or after another result. */
const dkc_result *next_event(dkc_client *client, int set, bool *is_draining);

/* Sends a command such as "kill-leader" for the cluster, and returns the connection. */
int begin_control(const char *command);
/* Waits until the command is done. */
void end_control(int connection);
void control(const char *command);

void test_requests(void);
void test_metering(void);
void test_gathering(void);
void test_hosts(void);
void test_faults(void);

#endif
