package s3

import (
	"cmp"
	"fmt"
	"net"
	"net/url"
	"os"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/s3utils"

	"example.com/kvstore"
)

// Open gives the bucket of a URL such as s3://BUCKET/PREFIX?endpoint=https://HOST:PORT&region=REGION. It sends no
// request, and fails only with kvstore.ErrInvalid.
//
// The endpoint defaults to $AWS_ENDPOINT_URL or Amazon's. Without a scheme it has TLS, unless it is on loopback. The
// region defaults to $AWS_REGION or us-east-1. The credentials are $AWS_ACCESS_KEY_ID, $AWS_SECRET_ACCESS_KEY and, if
// there is one, $AWS_SESSION_TOKEN; for others use New.
func Open(address string) (*Bucket, error) {
	u, err := url.Parse(address)
	if err != nil || u.Scheme != "s3" || u.User != nil || u.Port() != "" || u.Fragment != "" || s3utils.CheckValidBucketName(u.Host) != nil {
		return nil, invalidf("write a bucket as s3://BUCKET/PREFIX?endpoint=https://HOST:PORT, without credentials")
	}
	query, err := url.ParseQuery(u.RawQuery)
	if err != nil {
		return nil, invalidf("the parameters of the bucket: %v", err)
	}
	for name := range query {
		if name != "endpoint" && name != "region" || query.Get(name) == "" { // else a mistake would send the data to Amazon
			return nil, invalidf("the parameter %q of the bucket is empty or unknown; there are endpoint and region", name)
		}
	}
	host, secure, err := parseEndpoint(cmp.Or(query.Get("endpoint"), os.Getenv("AWS_ENDPOINT_URL"), "s3.amazonaws.com"))
	if err != nil {
		return nil, err
	}
	id, secret := strings.TrimSpace(os.Getenv("AWS_ACCESS_KEY_ID")), strings.TrimSpace(os.Getenv("AWS_SECRET_ACCESS_KEY"))
	if id == "" || secret == "" {
		return nil, invalidf("the bucket needs credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
	}
	client, err := minio.New(host, &minio.Options{
		Creds:  credentials.NewStaticV4(id, secret, os.Getenv("AWS_SESSION_TOKEN")),
		Secure: secure, Region: cmp.Or(query.Get("region"), os.Getenv("AWS_REGION"), "us-east-1"),
		MaxRetries: 1, // the archive repeats its requests itself
	})
	if err != nil {
		return nil, invalidf("the endpoint of the bucket: %v", err)
	}
	return New(client, u.Host, u.Path), nil
}

func parseEndpoint(text string) (host string, secure bool, err error) {
	if !strings.Contains(text, "://") {
		text = "//" + text
	}
	u, err := url.Parse(text)
	if err != nil || u.Host == "" || u.User != nil || strings.Trim(u.Path, "/") != "" || u.Scheme != "" && u.Scheme != "http" && u.Scheme != "https" {
		return "", false, invalidf("write the endpoint of the bucket as https://HOST:PORT")
	}
	local := u.Hostname() == "localhost" || net.ParseIP(u.Hostname()).IsLoopback()
	return u.Host, u.Scheme == "https" || u.Scheme == "" && !local, nil
}

func invalidf(format string, a ...any) error {
	return fmt.Errorf("%w: %s", kvstore.ErrInvalid, fmt.Sprintf(format, a...))
}
