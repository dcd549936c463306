/* The C program of `cargo xtask clients --bench`, which describes its arguments and its output. */

#define _POSIX_C_SOURCE 200809L

#include <dkc.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

enum { KEYS = 1024, KEY_BYTES = 16 };

static char keys[KEYS][KEY_BYTES + 1];

static void check(const dkc_result *result) {
    if (result == NULL || result->status != DKC_OK) {
        fprintf(stderr, "%s\n", result ? result->text : "interrupted");
        exit(1);
    }
}

/* Packs the keys for each request, as the other languages have to. */
static void send_batch(dkc_client *client, uint32_t count) {
    static char packed[KEYS * KEY_BYTES];
    static uint32_t ends[KEYS];
    static int64_t deltas[KEYS];
    uint32_t end = 0;
    for (uint32_t i = 0; i < count; i++) {
        memcpy(packed + end, keys[i], KEY_BYTES);
        ends[i] = end += KEY_BYTES;
        deltas[i] = 1;
    }
    dkc_batch batch = {.size = sizeof batch, .count = count, .keys = packed, .ends = ends, .deltas = deltas};
    check(dkc_increment(client, &batch, NULL, 0) == DKC_OK ? dkc_next(client, -1) : dkc_error(client));
}

static void send_all(dkc_client *client, uint32_t batch, long requests) {
    for (long number = 0; number < requests; number++) {
        int64_t count;
        if (batch > 1) {
            send_batch(client, batch);
        } else if (dkc_add(client, keys[number % KEYS], KEY_BYTES, 1, &count) != DKC_OK) {
            check(dkc_error(client));
        }
    }
}

static long long cpu_nanos(void) {
    struct timespec time;
    clock_gettime(CLOCK_PROCESS_CPUTIME_ID, &time);
    return time.tv_sec * 1000000000LL + time.tv_nsec;
}

int main(int argc, char **argv) {
    int batch = argc == 5 ? atoi(argv[3]) : 0;
    if (batch < 1 || batch > KEYS) {
        fprintf(stderr, "usage: client_cpu dkc HOST:PORT BATCH REQUESTS\n");
        return 2;
    }
    long requests = atol(argv[4]);
    for (int i = 0; i < KEYS; i++) {
        snprintf(keys[i], sizeof keys[i], "bench:%010d", i);
    }
    dkc_options options = {.size = sizeof options, .endpoints = argv[2]};
    dkc_client *client;
    if (dkc_open(&options, &client) != DKC_OK) {
        check(dkc_error(client));
    }
    send_all(client, (uint32_t)batch, requests / 10 + 1);
    long long start = cpu_nanos();
    send_all(client, (uint32_t)batch, requests);
    printf("%lld\n", cpu_nanos() - start);
    dkc_close(client);
    return 0;
}
