// Command consensus waits for a lock on etcd or ZooKeeper, prints its token, and holds it until stdin ends or the lock is lost.
// Its arguments are the store, its address, and the kind of lock, which is also the key.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/store/etcd"
	"github.com/holdfast-go/holdfast/store/zookeeper"
)

func main() {
	locker, err := open(os.Args[1], os.Args[2:3], holdfast.WithHolder("old"), holdfast.WithFencing(),
		holdfast.WithTTL(20*time.Second), holdfast.WithRenewEvery(200*time.Millisecond))
	if err != nil {
		log.Fatal(err)
	}
	defer locker.Close()
	kinds := map[string][]holdfast.Option{"shared": {holdfast.Shared()}, "limit": {holdfast.WithLimit(2)}}
	lock, err := locker.Acquire(context.Background(), os.Args[3], kinds[os.Args[3]]...)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(int64(lock.Token()))
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		_ = lock.Release()
	}()
	<-lock.Context().Done()
}

func open(store string, addrs []string, opts ...holdfast.Option) (*holdfast.Locker, error) {
	if store == "zookeeper" {
		return zookeeper.New(addrs, opts...)
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: addrs})
	if err != nil {
		return nil, err
	}
	return etcd.New(client, opts...)
}
