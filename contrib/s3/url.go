package s3

import (
	"cmp"
	"fmt"
	"net"
	"net/url"
	"os"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/s3utils"

	"example.com/kvstore"
)

// Open gives the bucket of a URL such as s3://BUCKET/PREFIX?endpoint=https://HOST:PORT&region=REGION. It sends no
// request, and fails only with kvstore.ErrInvalid.
//
// The endpoint defaults to $AWS_ENDPOINT_URL or Amazon's. Without a scheme it has TLS, unless it is on loopback. The
// region defaults to the one in the name of Amazon's endpoint, $AWS_REGION or $AWS_DEFAULT_REGION. Without any, Amazon is
// asked for it, and other servers get us-east-1. Amazon's dual-stack hosts are used only if the endpoint is one, or
// $AWS_USE_DUALSTACK_ENDPOINT is true.
//
// The credentials are the first of these that is there. No metadata service is asked; for that, use New.
//   - $AWS_ACCESS_KEY_ID, $AWS_SECRET_ACCESS_KEY and, if there is one, $AWS_SESSION_TOKEN.
//   - The role $AWS_ROLE_ARN, by the token in $AWS_WEB_IDENTITY_TOKEN_FILE. It is assumed, and renewed in time, at
//     $AWS_ENDPOINT_URL_STS, or else at the token service of Amazon or of the other server. $AWS_ROLE_SESSION_NAME
//     names the session.
//   - The profile $AWS_PROFILE or "default" of the file $AWS_SHARED_CREDENTIALS_FILE or ~/.aws/credentials. The file
//     is read again when it changes.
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
	endpoint, err := parseEndpoint(cmp.Or(query.Get("endpoint"), os.Getenv("AWS_ENDPOINT_URL"), "s3.amazonaws.com"))
	if err != nil {
		return nil, err
	}
	region := cmp.Or(query.Get("region"), s3utils.GetRegionFromURL(*endpoint), os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION"))
	creds, err := findCredentials(tokenService(endpoint, region))
	if err != nil {
		return nil, err
	}
	if !s3utils.IsAmazonEndpoint(*endpoint) {
		region = cmp.Or(region, "us-east-1")
	}
	client, err := minio.New(endpoint.Host, &minio.Options{
		Creds: creds, Secure: endpoint.Scheme == "https", Region: region,
		MaxRetries: 1, // the archive repeats its requests itself
	})
	if err != nil {
		return nil, invalidf("the endpoint of the bucket: %v", err)
	}
	// The client's default is dual-stack hosts, which private networks may not reach.
	client.SetS3EnableDualstack(strings.Contains(endpoint.Host, ".dualstack.") || os.Getenv("AWS_USE_DUALSTACK_ENDPOINT") == "true")
	return New(client, u.Host, u.Path), nil
}

// parseEndpoint gives a URL of only a scheme and a host.
func parseEndpoint(text string) (*url.URL, error) {
	if !strings.Contains(text, "://") {
		text = "//" + text
	}
	u, err := url.Parse(text)
	if err != nil || u.Host == "" || u.User != nil || strings.Trim(u.Path, "/") != "" || u.Scheme != "" && u.Scheme != "http" && u.Scheme != "https" {
		return nil, invalidf("write the endpoint of the bucket as https://HOST:PORT")
	}
	scheme := "https"
	if u.Hostname() == "localhost" || net.ParseIP(u.Hostname()).IsLoopback() {
		scheme = "http"
	}
	return &url.URL{Scheme: cmp.Or(u.Scheme, scheme), Host: u.Host}, nil
}

// tokenService is where roles are assumed for an endpoint. Other servers than Amazon's have that service at their own address.
func tokenService(endpoint *url.URL, region string) string {
	for _, domain := range []string{".amazonaws.com", ".amazonaws.com.cn"} {
		if strings.HasSuffix(endpoint.Hostname(), domain) {
			return "sts." + cmp.Or(region, "us-east-1") + domain
		}
	}
	return endpoint.String()
}

func invalidf(format string, a ...any) error {
	return fmt.Errorf("%w: %s", kvstore.ErrInvalid, fmt.Sprintf(format, a...))
}
