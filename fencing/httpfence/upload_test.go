package httpfence_test

import (
	"bytes"
	"mime/multipart"
	"net/http"
	"net/http/httptest"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/fencing/httpfence"
)

func TestTemporaryFilesOfAnUpload(t *testing.T) {
	for name, c := range map[string]struct {
		parsedOutside, panics bool
		filesLeft             int
	}{
		"are removed":                  {},
		"are removed after a panic":    {panics: true},
		"stay for an outer middleware": {parsedOutside: true, filesLeft: 1},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			t.Setenv("TMPDIR", dir)
			t.Setenv("TMP", dir) // on Windows
			expectFiles := func(n int) {
				files, err := os.ReadDir(dir)
				require.NoError(t, err)
				require.Len(t, files, n)
			}

			var body bytes.Buffer
			form := multipart.NewWriter(&body)
			file, err := form.CreateFormFile("report", "report.csv")
			require.NoError(t, err)
			_, err = file.Write(make([]byte, 100<<10))
			require.NoError(t, err)
			require.NoError(t, form.Close())
			request := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/", &body)
			request.Header.Set("Content-Type", form.FormDataContentType())
			request.Header.Set(httpfence.Header, "1")
			if c.parsedOutside {
				require.NoError(t, request.ParseMultipartForm(1))
			}

			gate, err := fencing.NewGate()
			require.NoError(t, err)
			fence := httpfence.Middleware(gate, func(*http.Request) (string, bool) { return "report", true })
			handler := fence(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				require.NoError(t, r.ParseMultipartForm(1))
				expectFiles(1)
				w.WriteHeader(http.StatusCreated)
				if c.panics {
					panic(http.ErrAbortHandler)
				}
			}))
			reply := httptest.NewRecorder()
			serve := func() { handler.ServeHTTP(reply, request) }
			if c.panics {
				require.Panics(t, serve)
			} else {
				serve()
			}
			require.Equal(t, http.StatusCreated, reply.Code)
			expectFiles(c.filesLeft)
		})
	}
}
