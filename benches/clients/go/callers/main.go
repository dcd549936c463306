// Many goroutines that share a client, for "cargo xtask clients --bench", which describes the
// arguments and the output.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"dkc.invalid/dkc"
)

const keyCount = 1024

var (
	prefixes = map[string]string{"event": "bench", "throttle": "limit"}
	idTTL    = dkc.IDTTL(time.Minute)
	bucket   = dkc.Bucket{Rate: 1, Per: time.Second, Burst: 1_000_000}
)

func main() {
	if len(os.Args) != 6 || prefixes[os.Args[1]] == "" {
		log.Fatal("usage: callers event|throttle HOST:PORT CALLERS CALLS RUN")
	}
	kind, run := os.Args[1], os.Args[5]
	callers, err := strconv.Atoi(os.Args[3])
	check(err)
	calls, err := strconv.Atoi(os.Args[4])
	check(err)
	keys := make([]string, keyCount)
	for i := range keys {
		keys[i] = fmt.Sprintf("%s:%010d", prefixes[kind], i)
	}

	client, err := dkc.Open(dkc.Options{Endpoints: []string{os.Args[2]}})
	check(err)
	ctx := context.Background()
	call := func(number int) {
		key := keys[number%keyCount]
		if kind == "event" {
			_, _, err := client.IncrementOnce(ctx, key, 1, run+":"+strconv.Itoa(number), idTTL)
			check(err)
			return
		}
		decision, err := client.Throttle(ctx, key, bucket, 1)
		check(err)
		if !decision.Allowed {
			log.Fatal("a bucket is empty")
		}
	}
	warmUp := calls/10 + 1
	callAll(callers, 0, warmUp, call)

	start, cpuStart := time.Now(), cpuNanos()
	callAll(callers, warmUp, warmUp+calls, call)
	fmt.Println(time.Since(start).Nanoseconds(), cpuNanos()-cpuStart)
	check(client.Close())
}

// callAll lets each goroutine take the next number when its call has ended.
func callAll(callers, from, to int, call func(number int)) {
	var taken atomic.Int64
	next := func() int { return from + int(taken.Add(1)) - 1 }
	var running sync.WaitGroup
	for i := 0; i < callers; i++ {
		running.Add(1)
		go func() {
			defer running.Done()
			for number := next(); number < to; number = next() {
				call(number)
			}
		}()
	}
	running.Wait()
}

func cpuNanos() int64 {
	var usage syscall.Rusage
	check(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return usage.Utime.Nano() + usage.Stime.Nano()
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
