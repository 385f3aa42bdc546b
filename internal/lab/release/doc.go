// Package release tests the scripts of internal/release, on a small repository with another module path.
package release
