// Package sqltest tests package sqlfence on real databases: PostgreSQL and MariaDB, which
// it starts itself, and SQLite. It is here so that the library does not depend on the drivers.
package sqltest
