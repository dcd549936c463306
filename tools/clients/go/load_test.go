package dkc

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"testing"
)

// The load ends only after the goroutines, and they only after it has counted. So the test ends only if neither starves.
func TestGoroutinesOfOneClientAndABulkLoadBothProgress(t *testing.T) {
	const goroutines, increments, distinct = 256, 4, 5000
	client, prefix := open(t, plain(t)), unique()
	load := exec.Command(variable(t, "DKC_TEST_CLI"), "count", "--timeout", "60")
	load.Stderr = os.Stderr
	pipe := must(load.StdinPipe())
	check(t, load.Start())

	var isOver atomic.Bool
	passes := make(chan int64)
	go func() {
		lines, count := bufio.NewWriter(pipe), int64(0)
		for ; !isOver.Load(); count++ {
			for key := 0; key < distinct; key++ {
				fmt.Fprintf(lines, "%s:bulk:%d\n", prefix, key)
			}
		}
		lines.Flush()
		pipe.Close()
		passes <- count
	}()
	counted := func(key string) int64 { return must(client.GetMany(background, []string{key})).Entries[0].Count }
	lastKey := fmt.Sprintf("%s:bulk:%d", prefix, distinct-1)
	eventually(t, "the load began", func() bool { return counted(lastKey) > 0 })

	var callers sync.WaitGroup
	var calls atomic.Int64
	var hasLoadCounted atomic.Bool
	for i := 0; i < goroutines; i++ {
		callers.Add(1)
		go func() {
			defer callers.Done()
			for n := 0; n < increments || !hasLoadCounted.Load(); n++ {
				if _, err := client.Increment(background, prefix, 1); err != nil {
					t.Error(err)
					return
				}
				calls.Add(1)
			}
		}()
	}
	eventually(t, "the goroutines began", func() bool { return calls.Load() >= goroutines })
	before := counted(lastKey)
	eventually(t, "the load counted beside them", func() bool { return counted(lastKey) > before })
	hasLoadCounted.Store(true)
	callers.Wait()

	isOver.Store(true)
	sent := <-passes
	check(t, load.Wait())
	equal(t, counted(prefix), calls.Load())
	equal(t, counted(lastKey), sent)
}
