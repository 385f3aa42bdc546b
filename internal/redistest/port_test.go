package redistest

import (
	"regexp"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
)

// Neither an outgoing connection nor another test may take the port of a Cluster's bus, even while the node is down.
func TestBusPortIsReserved(t *testing.T) {
	t.Parallel()
	for name, node := range map[string]*Server{
		"of a ClusterSet":    startNode(t, nil),
		"configured by hand": Start(t, WithConfig("cluster-enabled", "yes")),
	} {
		match := regexp.MustCompile(`@(\d+)`).FindStringSubmatch(value(t, node.Admin().ClusterNodes(t.Context())))
		require.NotNil(t, match, name)
		busPort, err := strconv.Atoi(match[1])
		require.NoError(t, err, name)

		node.Kill()
		require.Less(t, busPort, firstPort+portCount, name)
		require.False(t, reserve(t, busPort), name)
	}
}
