//go:build redis

package main

import (
	"time"

	redis "gopkg.in/redis.v5"
)

func connect(endpoint string) client {
	pool := redis.NewClient(&redis.Options{Addr: endpoint, ReadTimeout: 15 * time.Second})
	return client{
		increment: func(key string) error { return pool.IncrBy(key, 1).Err() },
		batch: func(keys []string) error {
			pipeline := pool.Pipeline()
			defer pipeline.Close()
			for _, key := range keys {
				pipeline.IncrBy(key, 1)
			}
			_, err := pipeline.Exec()
			return err
		},
	}
}
