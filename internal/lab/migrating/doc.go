// Package migrating runs the code of docs/migrating.md beside the libraries that it replaces.
package migrating
