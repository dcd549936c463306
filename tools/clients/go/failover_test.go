package dkc

import (
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
)

func TestIncrementsCountOnceWhileLeadersAreKilled(t *testing.T) {
	increment := func(client *Client, key string, _ int) (int64, error) { return client.Increment(background, key, 1) }
	t.Run("plain", func(t *testing.T) { countWhileLeadersAreKilled(t, "plain", plain(t), increment) })
	t.Run("tls", func(t *testing.T) { countWhileLeadersAreKilled(t, "tls", secure(t), increment) })
}

func TestSharedEventsCountOnceWhileLeadersAreKilled(t *testing.T) {
	countWhileLeadersAreKilled(t, "tls", sharingEvents(secure(t)), func(client *Client, key string, n int) (int64, error) {
		count, isNew, err := client.IncrementOnce(background, key, 1, strconv.Itoa(n))
		if err == nil && !isNew {
			err = fmt.Errorf("event %d was sent once, but is not new", n)
		}
		return count, err
	})
}

// incrementer makes call number n, which adds 1 to a key. It returns the new count.
type incrementer func(client *Client, key string, n int) (int64, error)

func countWhileLeadersAreKilled(t *testing.T, cluster string, options Options, increment incrementer) {
	const kills, goroutines = 2, 500
	total := must(strconv.Atoi(variable(t, "DKC_TEST_INCREMENTS")))
	client, prefix := open(t, options), unique()
	keys := make([]string, 100)
	for i := range keys {
		keys[i] = fmt.Sprint(prefix, ":", i)
	}
	// Increment n adds 1 to key n % len(keys), and stores the count that it gets here.
	counts := make([]int64, total)
	for kill := 0; kill < kills; kill++ {
		first, end := kill*total/kills, (kill+1)*total/kills
		var next atomic.Int64
		next.Store(int64(first))
		started, killed := make(chan struct{}), make(chan struct{})
		var callers sync.WaitGroup
		for i := 0; i < goroutines; i++ {
			callers.Add(1)
			go func() {
				defer callers.Done()
				for n := int(next.Add(1) - 1); n < end; n = int(next.Add(1) - 1) {
					if n == first+(end-first)/10 {
						close(started)
					} else if n > end-(end-first)/10 {
						<-killed // So the leader is killed before the load ends.
					}
					var err error
					if counts[n], err = increment(client, keys[n%len(keys)], n); err != nil {
						t.Error(err)
					}
				}
			}()
		}
		<-started
		control(t, "kill-leader "+cluster)
		close(killed)
		callers.Wait()
		control(t, "restart "+cluster)
	}

	entries, sum := must(client.GetMany(background, keys)).Entries, int64(0)
	for _, entry := range entries {
		sum += entry.Count
	}
	equal(t, sum, int64(total))
	seen := map[[2]int64]bool{}
	for n, count := range counts {
		key := n % len(keys)
		pair := [2]int64{int64(key), count}
		if count < 1 || count > entries[key].Count || seen[pair] {
			t.Fatalf("increment %d got the count %d, which is out of range or was given twice", n, count)
		}
		seen[pair] = true
	}
	t.Logf("%d increments, %d kills, the sum is %d", total, kills, sum)
}
