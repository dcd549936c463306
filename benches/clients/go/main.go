// The Go program of "cargo xtask clients --bench", which describes its arguments and its output.
// It uses the native client, or go-redis if it is built with the tag "redis".
package main

import (
	"fmt"
	"log"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
)

const keyCount = 1024

// client has the two kinds of requests that are measured.
type client struct {
	increment func(key string) error
	batch     func(keys []string) error
}

func main() {
	if len(os.Args) != 5 {
		log.Fatal("usage: client_cpu CLIENT HOST:PORT BATCH REQUESTS")
	}
	goroutines := 1
	if os.Args[1] == "dkc-goroutines" {
		goroutines = 256
	}
	batch, err := strconv.Atoi(os.Args[3])
	check(err)
	requests, err := strconv.Atoi(os.Args[4])
	check(err)
	keys := make([]string, keyCount)
	for i := range keys {
		keys[i] = fmt.Sprintf("bench:%010d", i)
	}
	c := connect(os.Args[2])
	request := func(number int) error {
		if batch == 1 {
			return c.increment(keys[number%keyCount])
		}
		return c.batch(keys[:batch])
	}
	send(requests/10+1, goroutines, request)
	start := cpuNanos()
	send(requests, goroutines, request)
	fmt.Println(cpuNanos() - start)
}

func send(requests, goroutines int, request func(number int) error) {
	var sent atomic.Int64
	var senders sync.WaitGroup
	for i := 0; i < goroutines; i++ {
		senders.Add(1)
		go func() {
			defer senders.Done()
			for number := int(sent.Add(1)); number <= requests; number = int(sent.Add(1)) {
				check(request(number))
			}
		}()
	}
	senders.Wait()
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
