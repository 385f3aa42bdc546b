package goredis

// DiscardMetrics is for recorders that implement only some methods.
type DiscardMetrics = discardMetrics
