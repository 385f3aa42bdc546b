//go:build unix

package sqltest

import (
	"bufio"
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

func TestShopHasTheHandlerOfTheREADME(t *testing.T) {
	handler := regexp.MustCompile(`(?m)^func shipOrder\((?s:.*?)^}`)
	readme, err := os.ReadFile("../../../README.md")
	require.NoError(t, err)
	shop, err := os.ReadFile("shop/main.go")
	require.NoError(t, err)
	require.Equal(t, string(handler.Find(readme)), string(handler.Find(shop)))
}

// Two processes serve the README's handler. Each commit takes 20 ms, and 40 % of the clients hang up.
func TestHangUpsLoseNoUpdate(t *testing.T) {
	if testing.Short() {
		t.Skip("a long test")
	}
	const orders, clients, requests = 8, 12, 3000
	run(t, "postgres", postgres, func(e *env) {
		schema := e.slowShop(orders)
		program := filepath.Join(e.TempDir(), "shop")
		output, err := exec.CommandContext(e.Context(), "go", "build", "-o", program, "./shop").CombinedOutput()
		require.NoError(e, err, "%s", output)
		redis := redistest.Start(e.T)
		first, stopFirst := e.startShop(program, redis.Addr(), schema)
		second, stopSecond := e.startShop(program, redis.Addr(), schema)

		web := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: clients}}
		var served atomic.Int64
		var wg sync.WaitGroup
		for client := range clients {
			wg.Go(func() { // ends with its last request
				random := rand.New(rand.NewPCG(1, uint64(client)))
				for range requests / clients {
					patience := limit
					if random.Float64() < 0.4 {
						patience = time.Duration(random.Int64N(int64(60 * time.Millisecond)))
					}
					ctx, hangUp := context.WithTimeout(e.Context(), patience)
					url := fmt.Sprint([]string{first, second}[random.IntN(2)], "/orders/", 1+random.IntN(orders))
					if post(ctx, web, url) == nil {
						served.Add(1)
					}
					hangUp()
				}
			})
		}
		wg.Wait()
		web.CloseIdleConnections()
		stopFirst()
		stopSecond()

		// This waits for the commits that are still in flight.
		e.exec("DO $$ BEGIN LOCK TABLE " + schema + ".parcels; END $$")
		committed := e.int("SELECT COUNT(*) FROM " + schema + ".parcels")
		counted := e.int("SELECT SUM(parcels) FROM " + schema + ".orders")
		e.Logf("%d requests: %d served, %d committed, %d updates lost", requests, served.Load(), committed, committed-counted)
		require.Greater(e, committed, served.Load(), "no client has hung up during a write")
		require.Equal(e, committed, counted)
	})
}

// slowShop creates the shop's tables, and returns their schema. Like a commit that waits for its disk, theirs cannot be canceled.
func (e *env) slowShop(orders int) (schema string) {
	schema = "shop" + e.suffix
	e.exec("CREATE SCHEMA " + schema)
	e.exec(fmt.Sprintf("CREATE TABLE %s.orders AS SELECT n::text AS id, 0 AS parcels FROM generate_series(1, %d) n", schema, orders))
	e.exec("CREATE TABLE " + schema + ".parcels (order_id TEXT)")
	e.exec(`CREATE FUNCTION ` + schema + `.slow() RETURNS trigger LANGUAGE plpgsql AS $$
		DECLARE
			done timestamptz := clock_timestamp() + interval '20 ms';
		BEGIN
			WHILE clock_timestamp() < done LOOP
				BEGIN
					PERFORM pg_sleep_until(done);
				EXCEPTION WHEN query_canceled THEN
				END;
			END LOOP;
			RETURN NULL;
		END $$`)
	e.exec("CREATE CONSTRAINT TRIGGER slow AFTER INSERT ON " + schema + ".parcels INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION " + schema + ".slow()")
	return schema
}

// startShop starts one process of the shop, and returns its URL. stop waits until its handlers have returned.
func (e *env) startShop(program, redisAddr, schema string) (url string, stop func()) {
	cmd := exec.CommandContext(e.Context(), program, redisAddr, e.dsn+" search_path="+schema)
	cmd.Stderr = os.Stderr
	input, err := cmd.StdinPipe()
	require.NoError(e, err)
	output, err := cmd.StdoutPipe()
	require.NoError(e, err)
	require.NoError(e, cmd.Start())
	url, err = bufio.NewReader(output).ReadString('\n')
	require.NoError(e, err)
	return strings.TrimSpace(url), func() {
		require.NoError(e, input.Close())
		require.NoError(e, cmd.Wait())
	}
}
