//go:build !redis

package main

import (
	"context"

	"dkc.invalid/dkc"
)

func connect(endpoint string) client {
	native, err := dkc.Open(dkc.Options{Endpoints: []string{endpoint}})
	check(err)
	ctx := context.Background()
	return client{
		increment: func(key string) error {
			_, err := native.Increment(ctx, key, 1)
			return err
		},
		batch: func(keys []string) error {
			increments := make([]dkc.Increment, len(keys))
			for i, key := range keys {
				increments[i] = dkc.Increment{Key: key, Delta: 1}
			}
			_, err := native.IncrementMany(ctx, increments)
			return err
		},
	}
}
