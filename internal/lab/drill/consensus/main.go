//go:build unix

// Command consensus is the drill for locks on etcd and ZooKeeper: three members each, which lose nothing
// that a majority has. So it is a broken promise whenever two believe to hold a lock.
//
//	go run ./internal/lab/drill/consensus               # some minutes
//	go run ./internal/lab/drill/consensus -run etcd/    # without Java and ZooKeeper
//
// etcd runs inside processes of this program; ZooKeeper has to be installed. Faults of clocks are left out:
// leases of both run on clocks that nobody can set.
package main

import "github.com/holdfast-go/holdfast/internal/lab/drill/internal/drill"

func main() { drill.Main(onEtcd, onZooKeeper) }
