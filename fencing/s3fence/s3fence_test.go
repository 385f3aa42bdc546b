package s3fence

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/fencing/internal/fencetest"
	"github.com/holdfast-go/holdfast/internal/leaktest"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

const bucket = "bucket"

// roundTrip is a transport.
type roundTrip func(r *http.Request) (*http.Response, error)

func (f roundTrip) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// store starts a server that speaks S3, and returns a Bucket on it and its client. through, if
// not nil, stands between the two.
func store(t *testing.T, through func(r *http.Request, next http.RoundTripper) (*http.Response, error)) (*Bucket, *s3.Client) {
	t.Helper()
	server := httptest.NewServer(gofakes3.New(s3mem.New()).Server())
	t.Cleanup(server.Close)
	transport := server.Client().Transport
	next := transport
	if through != nil {
		transport = roundTrip(func(r *http.Request) (*http.Response, error) { return through(r, next) })
	}
	client := newClient(server.URL, transport)
	_, err := client.CreateBucket(t.Context(), &s3.CreateBucketInput{Bucket: aws.String(bucket)})
	require.NoError(t, err)
	b, err := New(client, bucket)
	require.NoError(t, err)
	return b, client
}

func newClient(url string, transport http.RoundTripper) *s3.Client {
	return s3.New(s3.Options{
		BaseEndpoint: aws.String(url), Region: "us-east-1", UsePathStyle: true,
		Credentials: credentials.NewStaticCredentialsProvider("id", "secret", ""),
		HTTPClient:  &http.Client{Transport: transport},
	})
}

func refusal(r *http.Request, status int, code, message string) *http.Response {
	body := "<Error><Code>" + code + "</Code><Message>" + message + "</Message></Error>"
	return &http.Response{StatusCode: status, Body: io.NopCloser(strings.NewReader(body)), Header: http.Header{}, Request: r}
}

func TestBucket(t *testing.T) {
	b, _ := store(t, nil)
	fencetest.Versioned(t, func() fencing.Versioned { return b }, "a b", "ä/ö", "x?y#z%2F", "dir/file.txt")
}

// A write whose answer was lost, and which the client has sent again, is made once.
func TestLostAnswer(t *testing.T) {
	var lose atomic.Int64
	b, _ := store(t, func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
		resp, err := next.RoundTrip(r)
		if err == nil && r.Method == http.MethodPut && lose.Add(-1) >= 0 {
			_, _ = io.Copy(io.Discard, resp.Body)
			_ = resp.Body.Close()
			return nil, io.ErrUnexpectedEOF
		}
		return resp, err
	})
	for range 3 {
		lose.Store(1)
		require.NoError(t, fencing.Write(t.Context(), b, "log", 1, fencetest.Append("x")))
		require.LessOrEqual(t, lose.Load(), int64(0))
	}
	fencetest.RequireData(t, b, "log", "xxx")
}

// Where writes meet, S3 may answer 409.
func TestConflictOfWrites(t *testing.T) {
	var meets atomic.Int64
	b, _ := store(t, func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
		if r.Method != http.MethodPut || meets.Add(-1) < 0 {
			return next.RoundTrip(r)
		}
		return refusal(r, http.StatusConflict, "ConditionalRequestConflict", "met"), nil
	})
	meets.Store(1)
	require.ErrorIs(t, b.WriteIf(t.Context(), "o", fencing.Object{}), fencing.ErrConflict)
	meets.Store(2)
	require.NoError(t, fencing.Write(t.Context(), b, "o", 1, fencetest.Set("data")))
}

// What a bucket answers with otherwise is neither stale nor a conflict.
func TestErrors(t *testing.T) {
	_, err := New(nil, bucket)
	require.Error(t, err)
	_, err = New((*s3.Client)(nil), bucket)
	require.Error(t, err)
	b, client := store(t, nil)
	_, err = New(client, "")
	require.Error(t, err)
	_, err = client.PutObject(t.Context(), &s3.PutObjectInput{
		Bucket: aws.String(bucket), Key: aws.String("foreign"), Body: strings.NewReader("no object"),
	})
	require.NoError(t, err)
	_, err = b.Read(t.Context(), "foreign")
	require.ErrorIs(t, err, fencing.ErrFormat)
	require.ErrorIs(t, fencing.Write(t.Context(), b, "foreign", 1, fencetest.Set("x")), fencing.ErrFormat)

	nowhere, err := New(client, "nowhere")
	require.NoError(t, err)
	for _, err := range []error{
		fencing.Enter(t.Context(), nowhere, "o", 1),
		nowhere.WriteIf(t.Context(), "o", fencing.Object{Version: `"x"`}),
		nowhere.Verify(t.Context(), "o"),
	} {
		require.ErrorContains(t, err, "NoSuchBucket")
		require.NotErrorIs(t, err, fencing.ErrConflict)
	}
	require.ErrorIs(t, b.WriteIf(t.Context(), "none", fencing.Object{Version: `"d41d8cd98f00b204e9800998ecf8427e"`}),
		fencing.ErrConflict, "it was deleted")
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = b.Read(ctx, "o")
	require.ErrorIs(t, err, context.Canceled)
	require.ErrorIs(t, b.WriteIf(ctx, "o", fencing.Object{}), context.Canceled)
}

// The error of a store that refuses the SDK's checksum names the option that helps.
func TestChecksumRefused(t *testing.T) {
	for code, message := range map[string]string{
		"XAmzContentSHA256Mismatch": "", "InvalidArgument": "Unsupported header 'x-amz-checksum-crc32'",
	} {
		b, client := store(t, func(r *http.Request, next http.RoundTripper) (*http.Response, error) {
			if r.Header.Get("X-Amz-Checksum-Crc32") != "" {
				return refusal(r, http.StatusBadRequest, code, message), nil
			}
			return next.RoundTrip(r)
		})
		write := func(when aws.RequestChecksumCalculation) error {
			b.api = s3.New(client.Options(), func(o *s3.Options) { o.RequestChecksumCalculation = when })
			return fencing.Enter(t.Context(), b, "o", 1)
		}
		require.ErrorContains(t, write(aws.RequestChecksumCalculationWhenSupported), "RequestChecksumCalculationWhenRequired")
		require.NoError(t, write(aws.RequestChecksumCalculationWhenRequired))
	}
}
