package s3fence_test

import (
	"context"
	"fmt"
	"net/http/httptest"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/fencing/s3fence"
)

// openStock returns the objects in the bucket "stock".
func openStock(ctx context.Context, client *s3.Client) (*s3fence.Bucket, error) {
	stock, err := s3fence.New(client, "stock")
	if err != nil {
		return nil, err
	}
	// With any store but S3 itself: check that it enforces conditions. The object stays.
	if err := stock.Verify(ctx, "fencing-test"); err != nil {
		return nil, err // s3fence.ErrUnconditional: it would let stale writes through
	}
	return stock, nil
}

// An object in S3 that refuses the writes of whoever has lost the lock.
func Example() {
	server := httptest.NewServer(gofakes3.New(s3mem.New()).Server()) // in a program: S3
	defer server.Close()
	client := s3.New(s3.Options{
		BaseEndpoint: aws.String(server.URL), Region: "us-east-1", UsePathStyle: true, HTTPClient: server.Client(),
		Credentials: credentials.NewStaticCredentialsProvider("id", "secret", ""),
	})
	ctx := context.Background()
	if _, err := client.CreateBucket(ctx, &s3.CreateBucketInput{Bucket: aws.String("stock")}); err != nil {
		fmt.Println(err)
		return
	}
	stock, err := openStock(ctx, client)
	if err != nil {
		fmt.Println(err)
		return
	}
	four := func([]byte) ([]byte, error) { return []byte("4"), nil }
	fmt.Println(fencing.Write(ctx, stock, "shoe", 8, four)) // the tokens are those of locks
	fmt.Println(fencing.Write(ctx, stock, "shoe", 7, four))
	// Output:
	// <nil>
	// fencing: stale token 7 for "shoe", which has seen 8
}
