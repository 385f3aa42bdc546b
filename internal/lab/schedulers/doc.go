// Package schedulers runs the recipes of docs/ticks.md with the schedulers that they are for.
package schedulers
