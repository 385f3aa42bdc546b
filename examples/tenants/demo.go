package main

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/redis/go-redis/v9"
)

// demo is a backend with made-up videos. It notes in Redis which are done, so that all replicas see that. Five minutes later they
// are pending again.
type demo struct{ client *redis.Client }

var demoVideos = map[string]int{"acme": 12, "globex": 2, "initech": 1} // by tenant

func (demo) Tenants(context.Context) (tenants []string, _ error) {
	for tenant := range demoVideos {
		tenants = append(tenants, tenant)
	}
	return tenants, nil
}

func (d demo) Pending(ctx context.Context) (pending []video, _ error) {
	for tenant, count := range demoVideos {
		for n := range count {
			v := video{tenant, fmt.Sprint(tenant, "-", n)}
			done, err := d.isDone(ctx, v)
			if err != nil {
				return nil, err
			}
			if !done {
				pending = append(pending, v)
			}
		}
	}
	return pending, nil
}

func (d demo) isDone(ctx context.Context, v video) (bool, error) {
	n, err := d.client.Exists(ctx, "tenants-demo:"+v.id).Result()
	return n > 0, err
}

func (d demo) Transcode(ctx context.Context, v video) error {
	if done, err := d.isDone(ctx, v); done || err != nil {
		return err
	}
	log.Print("transcoding ", v.id)
	select {
	case <-time.After(5 * time.Second):
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	log.Print("finished ", v.id)
	return d.client.Set(ctx, "tenants-demo:"+v.id, "done", 5*time.Minute).Err()
}

func (demo) Invoice(_ context.Context, tenant string, due time.Time) error {
	log.Printf("billing %s for %v", tenant, due.UTC().AddDate(0, -1, 0).Month())
	return nil
}
