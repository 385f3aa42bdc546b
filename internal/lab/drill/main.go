//go:build unix

// Command drill shows how often locks fail under faults. It starts real Redis servers and real
// processes that compete for locks and write under them, and breaks the network, the processes,
// the servers and their clocks. What happened is recorded and judged afterwards. At the end it prints
// one table, and exits with 1 if anything was broken that the library promises.
//
//	go run ./internal/lab/drill          # under a minute
//	go run ./internal/lab/drill -full    # under fifteen
//
// It needs redis-server on the PATH. Clocks of servers are set only where there is a C compiler.
// The same for etcd and ZooKeeper is in the folder consensus.
package main

import "github.com/holdfast-go/holdfast/internal/lab/drill/internal/drill"

func main() { drill.Main() }
