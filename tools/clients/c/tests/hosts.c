/* What programs do around a client: they fork, use threads and event loops, and get signals. */

#include "harness.h"

#include <dirent.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/timerfd.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { CHILDREN = 8, CHILD_INCREMENTS = 1000, IN_FLIGHT = 50, PARENTS_TAG = 77 };

/* Increments the key "a" from an event loop. */
static void count_in_loop(dkc_client *client, int total) {
    const int set = watch(client);
    bool is_draining = true;
    for (int submitted = 0, counted = 0; counted < total; counted++) {
        for (; submitted < total && submitted < counted + IN_FLIGHT; submitted++) {
            CHECK(dkc_increment(client, keys("a", NULL), NULL, 0) == DKC_OK);
        }
        EXPECT(DKC_OK, next_event(client, set, &is_draining));
    }
    close(set);
}

static void run_child(dkc_client *client) {
    alarm(300);
    for (int inherited = 0; inherited < 2; inherited++) {
        const dkc_result *result = EXPECT(DKC_UNKNOWN, dkc_next(client, 0));
        CHECK(result->tag == PARENTS_TAG && result->request_id == NULL);
    }
    count_in_loop(client, CHILD_INCREMENTS);
    dkc_close(client);
    _exit(0);
}

static void forked_children_count_and_the_parent_goes_on(void) {
    dkc_client *client = open_client();
    const dkc_request in = {.size = sizeof in, .namespace_name = test_name()};
    CALL(DKC_OK, dkc_create_namespace(client, 0, 0, &in, 0));
    const int set = watch(client);
    count_in_loop(client, 100);
    CHECK(dkc_increment(client, keys("b", NULL), NULL, PARENTS_TAG) == DKC_OK);
    /* This one still waits for the lookup of its namespace. */
    CHECK(dkc_increment(client, keys("b", NULL), &in, PARENTS_TAG) == DKC_OK);
    for (int child = 0; child <= CHILDREN; child++) {
        const pid_t id = fork();
        CHECK(id >= 0);
        if (id == 0 && child < CHILDREN) run_child(client);
        if (id == 0) {
            dkc_close(client);
            _exit(0);
        }
    }
    for (int child = 0, status; child <= CHILDREN; child++) CHECK(wait(&status) > 0 && status == 0);

    bool is_draining = false;
    for (int pending = 0; pending < 2; pending++) CHECK(EXPECT(DKC_OK, next_event(client, set, &is_draining))->counts[0] == 1);
    count_in_loop(client, 100);
    CHECK(count_of(client, "a") == CHILDREN * CHILD_INCREMENTS + 200 && count_of(client, "b") == 1);
    CHECK(CALL(DKC_OK, dkc_get(client, keys("b", NULL), &in, 0))->counts[0] == 1);
    close(set);
    dkc_close(client);
}

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

static void *submit_one(void *client) {
    pthread_mutex_lock(&lock);
    CHECK(dkc_increment(client, keys("a", NULL), NULL, 0) == DKC_OK);
    pthread_mutex_unlock(&lock);
    return NULL;
}

static void a_thread_that_waits_is_woken_for_the_requests_of_others(void) {
    dkc_client *client = open_client();
    struct pollfd file = {.fd = dkc_fd(client), .events = POLLIN};
    pthread_t threads[8];
    for (int i = 0; i < 8; i++) CHECK(pthread_create(&threads[i], NULL, submit_one, client) == 0);
    for (int counted = 0; counted < 8;) {
        CHECK(poll(&file, 1, -1) == 1);
        pthread_mutex_lock(&lock);
        for (const dkc_result *result; (result = dkc_next(client, 0)) != NULL; counted++) EXPECT(DKC_OK, result);
        pthread_mutex_unlock(&lock);
    }
    for (int i = 0; i < 8; i++) CHECK(pthread_join(threads[i], NULL) == 0);
    CHECK(count_of(client, "a") == 8);
    dkc_close(client);
}

static void the_largest_batches_pass_through_an_event_loop(void) {
    enum { COUNT = DKC_BATCH_BYTES_MAX / (DKC_KEY_BYTES_MAX + DKC_KEY_OVERHEAD_BYTES), BATCHES = 12 };
    static char bytes[(COUNT + 1) * DKC_KEY_BYTES_MAX];
    static uint32_t ends[COUNT + 1];
    for (uint32_t i = 0; i <= COUNT; i++) ends[i] = (i + 1) * DKC_KEY_BYTES_MAX;
    dkc_client *client = open_client();
    const int set = watch(client);
    CALL(DKC_REFUSED, dkc_get(client, &(dkc_batch){sizeof(dkc_batch), COUNT + 1, bytes, ends, NULL}, NULL, 0));
    for (int i = 0; i < BATCHES; i++) {
        const dkc_request *request = REQUEST(.flags = i % 2 == 1 ? DKC_MORE : 0);
        CHECK(dkc_get(client, &(dkc_batch){sizeof(dkc_batch), COUNT, bytes, ends, NULL}, request, 0) == DKC_OK);
    }
    bool is_draining = false;
    for (int i = 0; i < BATCHES; i++) CHECK(EXPECT(DKC_OK, next_event(client, set, &is_draining))->count == COUNT);
    close(set);
    dkc_close(client);
}

static void a_result_that_is_ready_is_announced_despite_other_calls(void) {
    dkc_client *client = open_client();
    CHECK(count_of(client, "a") == 0);
    struct pollfd file = {.fd = dkc_fd(client), .events = POLLIN};
    control("pause");
    CHECK(dkc_get(client, keys("a", NULL), NULL, 5) == DKC_OK && dkc_cancel(client, 5) == 1);
    CHECK(poll(&file, 1, -1) == 1 && dkc_get(client, NULL, NULL, 6) == DKC_USAGE && poll(&file, 1, -1) == 1);
    CHECK(EXPECT(DKC_UNREACHABLE, dkc_next(client, 0))->tag == 5);
    control("resume");
    dkc_close(client);
}

static void on_signal(int number) { (void)number; }

static void a_signal_ends_a_wait_and_the_request_goes_on(void) {
    dkc_client *client = open_client();
    control("pause");
    /* The timer repeats, because a signal may come before the wait. */
    CHECK(sigaction(SIGUSR1, &(struct sigaction){.sa_handler = on_signal, .sa_flags = SA_RESTART}, NULL) == 0);
    timer_t timer;
    CHECK(timer_create(CLOCK_MONOTONIC, &(struct sigevent){.sigev_notify = SIGEV_SIGNAL, .sigev_signo = SIGUSR1}, &timer) == 0);
    CHECK(timer_settime(timer, 0, &(struct itimerspec){{0, 20000000}, {0, 20000000}}, NULL) == 0);
    CHECK(dkc_increment(client, keys("a", NULL), NULL, 0) == DKC_OK);
    CHECK(dkc_next(client, -1) == NULL && dkc_pending(client) == 1);
    CHECK(timer_delete(timer) == 0 && dkc_next(client, 1000) == NULL);
    control("resume");
    CHECK(EXPECT(DKC_OK, dkc_next(client, -1))->counts[0] == 1);
    dkc_close(client);
}

/* The library relies on its timer, so to replace that is a way to make it panic. */
static void an_internal_error_ends_the_client_and_not_the_process(void) {
    dkc_client *client = open_client();
    CHECK(dkc_fd(client) >= 0);
    for (int file = 0; file < 256; file++) {
        struct itimerspec time;
        if (timerfd_gettime(file, &time) == 0) CHECK(dup2(STDIN_FILENO, file) == file);
    }
    CHECK(dkc_increment(client, keys("a", NULL), NULL, 3) == DKC_OK);
    CHECK(EXPECT(DKC_UNKNOWN, dkc_next(client, -1))->tag == 3 && dkc_pending(client) == 0);
    CALL(DKC_FAILED, dkc_increment(client, keys("a", NULL), NULL, 4));
    dkc_close(client);
}

static int open_files(void) {
    int count = 0;
    DIR *folder = opendir("/proc/self/fd");
    CHECK(folder != NULL);
    while (readdir(folder) != NULL) count++;
    closedir(folder);
    return count;
}

static void a_closed_client_leaves_no_descriptor(void) {
    const int before = open_files();
    dkc_client *client = open_client();
    count_in_loop(client, 10);
    CHECK(dkc_increment(client, keys("a", NULL), NULL, 0) == DKC_OK && open_files() > before);
    dkc_close(client);
    CHECK(open_files() == before);
}

static bool counts_at_exit;

static void *count_with_a_new_client(void *unused) {
    dkc_client *client = open_client();
    CALL(DKC_OK, dkc_increment(client, keys("a", NULL), NULL, 0));
    dkc_close(client);
    return unused;
}

/* If the library is linked statically, this runs after its destructors. */
__attribute__((destructor(101))) static void count_at_exit(void) {
    pthread_t thread;
    if (!counts_at_exit) return;
    CHECK(pthread_create(&thread, NULL, count_with_a_new_client, NULL) == 0 && pthread_join(thread, NULL) == 0);
    _exit(0);
}

/* By then the TLS library's random number generator aborts any thread that uses it. So this also shows that no handshake
 * takes the generator's locks, which a forked child could inherit. */
static void a_thread_connects_while_the_program_exits(void) {
    fflush(NULL);
    const pid_t child = fork();
    CHECK(child >= 0);
    if (child == 0) {
        alarm(300);
        counts_at_exit = true;
        exit(1);
    }
    int status;
    CHECK(waitpid(child, &status, 0) == child && status == 0);
    dkc_client *client = open_client();
    CHECK(count_of(client, "a") == 1);
    dkc_close(client);
}

void test_hosts(void) {
    RUN(forked_children_count_and_the_parent_goes_on);
    RUN(a_thread_connects_while_the_program_exits);
    RUN(a_thread_that_waits_is_woken_for_the_requests_of_others);
    RUN(the_largest_batches_pass_through_an_event_loop);
    RUN(a_result_that_is_ready_is_announced_despite_other_calls);
    RUN(a_signal_ends_a_wait_and_the_request_goes_on);
    RUN(an_internal_error_ends_the_client_and_not_the_process);
    RUN(a_closed_client_leaves_no_descriptor);
}
