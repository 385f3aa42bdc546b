package once

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestCheckedServers(t *testing.T) {
	var c checkedServers
	start := time.Now()
	require.False(t, c.contains("a", start))
	c.add("a", start)
	c.add("", start)
	require.True(t, c.contains("a", start.Add(policyValidity-1)))
	require.False(t, c.contains("b", start))
	require.False(t, c.contains("", start), "an unknown server is always checked")

	later := start.Add(policyValidity)
	require.False(t, c.contains("a", later))
	c.add("a", start)
	require.False(t, c.contains("a", later), "a late reply says nothing about the present")
}
